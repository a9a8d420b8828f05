# Installs what the tests need, if it is missing. Needs MINISTRY_ROOT, and `set -e`: a tool that
# cannot be installed ends the run.
# shellcheck shell=bash

# shellcheck source=deploy/local/build-env.sh
source "$MINISTRY_ROOT/deploy/local/build-env.sh"
# shellcheck source=deploy/local/tools.sh
source "$MINISTRY_ROOT/deploy/local/tools.sh"
PATH="$TOOLS/bin:$PATH:/usr/sbin:/sbin"

install_first_tools() {
    ministry_require git sqlite3 attr:getfattr acl:setfacl fuse3:fusermount3 python3 procps:pgrep xz-utils:xz strace rsync faketime
    # Only tests that need root use these.
    ((EUID != 0)) || ministry_require 'postgresql:/usr/bin/initdb' iproute2:ip e2fsprogs:mkfs.ext4
}

# Only unpacks the server, because its package would start a service that listens on the network.
install_samba() {
    if [[ ! -x "$TOOLS/samba/usr/sbin/smbd" ]] || ! command -v smbtorture >/dev/null; then
        ministry_require samba-common-bin samba-vfs-modules smbclient samba-testsuite libcups2
        ministry_as_user mkdir -p "$TOOLS/samba"
        (cd "$TOOLS/samba" && apt-get download -qq samba && ministry_as_user dpkg-deb -x samba_*.deb . && rm samba_*.deb)
    fi
    export MINISTRY_SAMBA="$TOOLS/samba"
}

# Only unpacked too. The names of its libraries differ between releases.
install_ganesha() {
    export MINISTRY_GANESHA="$TOOLS/ganesha"
    local package libraries
    if ! LD_LIBRARY_PATH="$MINISTRY_GANESHA/usr/lib/ganesha" "$MINISTRY_GANESHA/usr/bin/ganesha.nfsd" -v &>/dev/null; then
        apt-cache show nfs-ganesha &>/dev/null || apt-get update -qq
        mapfile -t libraries < <(apt-cache depends nfs-ganesha | sed -n 's/^ *Depends: lib/lib/p')
        ministry_require "${libraries[@]}"
        ministry_as_user mkdir -p "$MINISTRY_GANESHA"
        for package in nfs-ganesha-vfs nfs-ganesha; do
            (cd "$MINISTRY_GANESHA" && apt-get download -qq "$package" && ministry_as_user dpkg-deb -x ./*.deb . && rm ./*.deb)
        done
    fi
}

# Compiles in a temporary folder, because no other build can use these crates.
install_crate() { # name, version, optimization level
    if [[ ! -x "$TOOLS/bin/$1" ]]; then
        echo "installing $1 $2 into $TOOLS"
        ministry_as_user env -u CARGO_TARGET_DIR CARGO_PROFILE_RELEASE_OPT_LEVEL="$3" CARGO_PROFILE_RELEASE_LTO=off \
            CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 CARGO_PROFILE_RELEASE_DEBUG=false \
            cargo install --quiet --locked --version "$2" --root "$TOOLS" "$1"
    fi
}

install_nextest() {
    # This fails if nextest is missing, or older than .config/nextest.toml allows.
    ministry_as_user cargo-nextest nextest show-config version >/dev/null 2>&1 || install_crate cargo-nextest 0.9.155 0
}

install_prometheus() {
    command -v promtool >/dev/null || unpack_prometheus || { apt-get update -qq && unpack_prometheus; } \
        || ministry_complain "install prometheus and promtool first"
}

install_further_tools() {
    install_first_tools
    ministry_require make fio stress-ng xfsprogs:mkfs.xfs btrfs-progs:mkfs.btrfs chromium restic systemd:systemctl
    ministry_require curl ceph-mon ceph-osd radosgw
    install_ganesha
    install_crate fsx 0.3.2 2
    install_prometheus
}

install_lint_tools() {
    ministry_require shellcheck 'python3-venv:/usr/lib64/python3*/ensurepip'
    install_prometheus
    install_crate cargo-deny 0.22.3 0
    if [[ ! -x "$TOOLS/bin/ruff" || ! -x "$TOOLS/bin/mypy" ]]; then
        echo "installing ruff and mypy into $TOOLS"
        ministry_as_user python3 -m venv --clear "$TOOLS/python"
        ministry_as_user "$TOOLS/python/bin/pip" install --quiet --disable-pip-version-check ruff==0.17.8 mypy==2.5.0
        ministry_as_user ln -sf -t "$TOOLS/bin" "$TOOLS/python/bin/ruff" "$TOOLS/python/bin/mypy"
    fi
}
