# Installs what the tests need, if it is missing. Needs MINISTRY_ROOT, and `set -e`: a tool that
# cannot be installed ends the run.
# shellcheck shell=bash

# shellcheck source=deploy/local/build-env.sh
source "$MINISTRY_ROOT/deploy/local/build-env.sh"
# shellcheck source=deploy/local/tools.sh
source "$MINISTRY_ROOT/deploy/local/tools.sh"
PATH="$TOOLS/bin:$PATH"

install_packages() {
    local package missing
    read -r -a missing <<<"$(ministry_packages_missing)"
    for package in git sqlite3 rsync make gcc tar attr acl strace fuse3 postgresql fio stress-ng faketime \
        iproute2 e2fsprogs xfsprogs btrfs-progs chromium python3 python3-venv shellcheck xz-utils procps; do
        if [[ "$(dpkg-query -W -f '${db:Status-Abbrev}' "$package" 2>/dev/null)" != "ii "* ]] \
            && ! command -v "$package" >/dev/null 2>&1; then
            missing+=("$package")
        fi
    done
    if ((${#missing[@]})); then
        echo "installing: ${missing[*]}"
        apt-get update -qq
        # RUNLEVEL: prevents the start of installed servers.
        RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get install -y -qq "${missing[@]}" >/dev/null
    fi
}

# Only unpacks the server, because its package would start a service that listens on the network.
install_samba() {
    if [[ ! -x "$TOOLS/samba/usr/sbin/smbd" ]] || ! command -v smbtorture >/dev/null; then
        apt-get update -qq
        DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-remove --no-install-recommends \
            samba-common-bin samba-vfs-modules smbclient samba-testsuite libcups2 >/dev/null
        mkdir -p "$TOOLS/samba"
        (cd "$TOOLS/samba" && apt-get download -qq samba && dpkg-deb -x samba_*.deb . && rm samba_*.deb)
    fi
    export MINISTRY_SAMBA="$TOOLS/samba"
}

# Compiles in a temporary folder, because no other build can use these crates.
install_crate() { # name, version, optimization level
    if [[ ! -x "$TOOLS/bin/$1" ]]; then
        echo "installing $1 $2 into $TOOLS"
        env -u CARGO_TARGET_DIR CARGO_PROFILE_RELEASE_OPT_LEVEL="$3" CARGO_PROFILE_RELEASE_LTO=off \
            CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 CARGO_PROFILE_RELEASE_DEBUG=false \
            cargo install --quiet --locked --version "$2" --root "$TOOLS" "$1"
    fi
}

install_test_tools() {
    # This fails if nextest is missing, or older than .config/nextest.toml allows.
    cargo nextest show-config version >/dev/null 2>&1 || install_crate cargo-nextest 0.9.143 0
    install_crate fsx 0.3.2 2
    if ! unpack_prometheus; then
        apt-get update -qq
        unpack_prometheus
    fi
}

install_lint_tools() {
    install_crate cargo-deny 0.22.2 0
    if [[ ! -x "$TOOLS/bin/ruff" || ! -x "$TOOLS/bin/mypy" ]]; then
        echo "installing ruff and mypy into $TOOLS"
        python3 -m venv --clear "$TOOLS/python"
        "$TOOLS/python/bin/pip" install --quiet --disable-pip-version-check ruff==0.14.0 mypy==1.18.2
        ln -sf -t "$TOOLS/bin" "$TOOLS/python/bin/ruff" "$TOOLS/python/bin/mypy"
    fi
}
