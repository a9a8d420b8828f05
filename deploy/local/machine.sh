# What a build needs to know of this machine: its user, its memory and its packages.
# shellcheck shell=bash

# Through `sudo`, the user who has typed it builds, with their Rust and their cache. So no file of root gets into their home.
# Root builds a checkout of its own by itself.
MINISTRY_USER="" MINISTRY_HOME="${HOME:-/nonexistent}"
if ((EUID == 0)) && [[ "${SUDO_USER:-root}" != root && ! -O "$MINISTRY_ROOT" ]] && getent passwd "$SUDO_USER" >/dev/null; then
    MINISTRY_USER="$SUDO_USER" MINISTRY_HOME="$(getent passwd "$SUDO_USER" | cut -d : -f 6)"
fi
if [[ -x "$MINISTRY_HOME/.cargo/bin/cargo" ]] && { [[ -n "$MINISTRY_USER" ]] || ! command -v cargo >/dev/null; }; then
    export PATH="$MINISTRY_HOME/.cargo/bin:$PATH" RUSTUP_HOME="${RUSTUP_HOME:-$MINISTRY_HOME/.rustup}"
fi

ministry_as_user() { # command
    if [[ -z "$MINISTRY_USER" ]]; then
        command "$@"
    else
        HOME="$MINISTRY_HOME" USER="$MINISTRY_USER" LOGNAME="$MINISTRY_USER" \
            setpriv --reuid "$MINISTRY_USER" --regid "$(id -g "$MINISTRY_USER")" --init-groups "$@"
    fi
}

ministry_complain() { # words
    echo "${PROGRAM:-$0}: $*" >&2
    return 1
}

# Prints how many compilers fit into the cores and into the free memory, also that of a container.
ministry_jobs() { # MiB of one
    local free group limit jobs
    free="$(awk '$1 == "MemAvailable:" { print int($2 / 1024) }' /proc/meminfo)"
    group="/sys/fs/cgroup$(sed -n 's/^0:://p' /proc/self/cgroup)"
    while [[ "$group" == /sys/fs/cgroup* ]]; do
        limit="$(cat "$group/memory.max" "$group/memory/memory.limit_in_bytes" 2>/dev/null)" || true
        if [[ "$limit" =~ ^[0-9]+$ ]] && ((limit >> 20 < free)); then free=$((limit >> 20)); fi
        group="${group%/*}"
    done
    jobs=$((free / $1 < $(nproc) ? free / $1 : $(nproc)))
    [[ ! "${CARGO_BUILD_JOBS:-}" =~ ^[1-9][0-9]*$ ]] || jobs="$CARGO_BUILD_JOBS"
    echo $((jobs < 1 ? 1 : jobs))
}

# Prints the user's flags for C++, and those that RocksDB's crate derives from the processor that Rust compiles for.
ministry_cxx_flags() {
    local features=()
    if [[ "${RUSTFLAGS:-}" == *target-* && "$(uname -m)" == x86_64 ]]; then
        mapfile -t features < <(xargs rustc --print cfg <<<"$RUSTFLAGS" \
            | sed -nE 's/^target_feature="(sse4\.[12]|avx2|lzcnt|bmi|pclmul)(1|qdq)?"/-m\1/p')
    fi
    echo "${features[*]} ${CXXFLAGS:-}"
}

# A need is a Debian package, or PACKAGE:SIGN. The sign is a program or a pattern of files that shows it on any Linux.
ministry_has() { # need
    local sign="${1#*:}"
    PATH="$PATH:/usr/sbin:/sbin" command -v "$sign" >/dev/null \
        || { [[ "$sign" == /* ]] && (shopt -s extglob && compgen -G "$sign" >/dev/null); } \
        || [[ "$(dpkg-query -W -f '${db:Status-Abbrev}' "${1%%:*}" 2>/dev/null)" == "ii "* ]]
}

# Installs what is missing. Without apt, or without a way to become root, it fails and names the packages.
ministry_require() { # needs
    local need missing=() root=()
    for need in "$@"; do
        ministry_has "$need" || missing+=("${need%%:*}")
    done
    if ((${#missing[@]} == 0)); then
        return 0
    elif ! command -v apt-get >/dev/null; then
        ministry_complain "install these packages first; they have these names on Debian: ${missing[*]}"
        return
    elif ((EUID != 0)); then
        root=(sudo)
        if ! sudo -n true 2>/dev/null && ! { [[ -t 0 ]] && sudo -v -p "password of %u, to install ${missing[*]}: " 2>/dev/null; }; then
            ministry_complain "packages are missing; as root, run: apt-get install ${missing[*]}"
            return
        fi
    fi
    echo "installing: ${missing[*]}" >&2
    # RUNLEVEL keeps the installed servers from starting.
    "${root[@]}" apt-get update -qq >&2 && "${root[@]}" env RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive \
        apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
}
