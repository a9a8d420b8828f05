# Programs that deploy/local/up and tests/run fetch. Needs build-env.sh.
# shellcheck shell=bash

# Tools that are installed once and kept.
TOOLS="$MINISTRY_CACHE/tools"

# Unpacks Prometheus and promtool from Debian's package, without installing the service.
unpack_prometheus() {
    if [[ ! -x "$TOOLS/bin/prometheus" ]]; then
        echo "unpacking Prometheus into $TOOLS"
        local folder status=0
        folder="$(ministry_as_user mktemp -d)"
        (cd "$folder" && apt-get download -qq prometheus >/dev/null 2>&1 \
            && ministry_as_user dpkg-deb -x prometheus_*.deb . \
            && ministry_as_user install -D -t "$TOOLS/bin" usr/bin/promtool usr/bin/prometheus) || status=$?
        rm -rf "$folder"
        return "$status"
    fi
}
