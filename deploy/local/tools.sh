# Programs that deploy/local/up and tests/run fetch.
# shellcheck shell=bash

# Tools that are installed once and kept.
TOOLS="${XDG_CACHE_HOME:-$HOME/.cache}/ministry/tools"

# Unpacks Prometheus and promtool from Debian's package, without installing the service.
unpack_prometheus() {
    if [[ ! -x "$TOOLS/bin/prometheus" ]]; then
        echo "unpacking Prometheus into $TOOLS"
        local folder status=0
        folder="$(mktemp -d)"
        (cd "$folder" && apt-get download -qq prometheus >/dev/null 2>&1 \
            && dpkg-deb -x prometheus_*.deb . \
            && install -D -t "$TOOLS/bin" usr/bin/promtool usr/bin/prometheus) || status=$?
        rm -rf "$folder"
        return "$status"
    fi
}
