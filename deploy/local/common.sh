# Functions that deploy/local/up, down and load share.
# shellcheck shell=bash

STATE_DEFAULT="${XDG_STATE_HOME:-${HOME:-/nonexistent}/.local/state}/ministry-local"
# The state folder of a user has this file if `sudo` has created the cluster. Only then does `sudo` wipe it.
SUDO_MARK="run/through-sudo"

BEGAN_US="${EPOCHREALTIME/[.,]/}"

# Prints a line of progress with the elapsed time.
say() {
    local passed=$(( ${EPOCHREALTIME/[.,]/} - BEGAN_US ))
    printf '[%3d.%02d s] %s\n' $(( passed / 1000000 )) $(( passed / 10000 % 100 )) "$*"
}

# Prints an error in one line and exits.
refuse() {
    printf '%s: %s\n' "$PROGRAM" "$*" >&2
    exit 1
}

usage_error() {
    printf '%s: %s; see %s --help\n' "$PROGRAM" "$*" "$PROGRAM" >&2
    exit 2
}

# Succeeds if a text is an integer from $2 to $3.
is_number() {
    [[ "$1" =~ ^[0-9]{1,9}$ ]] && (( 10#$1 >= $2 && 10#$1 <= $3 ))
}

# Prints an absolute path, which need not exist.
absolute() {
    realpath -m -- "$1"
}

# Prints the type of the file system mounted at $1, for example fuse.ministry, or nothing. Reads the
# kernel's table, because access to the path could hang if the mount does not answer.
mounted_kind() {
    local line wanted found kind=""
    wanted="$(absolute_of_mount "$1")"
    while IFS= read -r line; do
        found="${line#* * * * }"
        printf -v found '%b' "${found%% *}"
        if [[ "$found" == "$wanted" ]]; then
            kind="${line#* - }"
            kind="${kind%% *}"
        fi
    done </proc/self/mountinfo
    printf '%s' "$kind"
}

# As absolute, but does not access the mount point, because that fails on a dead mount.
absolute_of_mount() {
    local parent name
    parent="$(dirname -- "$1")"
    name="$(basename -- "$1")"
    printf '%s/%s' "$(realpath -m -- "$parent" | sed 's,^/$,,')" "$name"
}

# Prints the flag for the state folder, unless it is the default.
state_flag() {
    [[ "$STATE" == "$STATE_DEFAULT" ]] || printf ' --state %q' "$STATE"
}

# Prints a value that the last start has kept in the state folder.
setting() {
    sed -n "s/^$1=//p" "$STATE/settings" 2>/dev/null || true
}

# Succeeds if this folder has a ministryctl.
has_ministryctl() {
    [[ -n "$1" && -x "$1/ministryctl" ]]
}

# Succeeds if the cluster is that of the user who has typed `sudo` before this script. One that root has, or that is to be in a
# chosen place, stays root's.
is_for_sudo_user() {
    [[ -n "$MINISTRY_USER" && " ${SUDO_COMMAND:-} " == *[\ /]"${0##*/} "* && "$STATE" == "$STATE_DEFAULT" ]] \
        && [[ -z "${MOUNT:-}" && ! -O "$STATE/settings" ]]
}

# Builds ministryd and ministryctl, and names their folder in BUILT.
build_programs() {
    ministry_check_build || exit 1
    say "building; the first time, that takes minutes"
    BUILT="$MINISTRY_PROGRAMS/local"
    ministry_prepare_rocksdb
    ministry_build_programs "$BUILT" --config deploy/local/profile.toml || refuse "the build failed: see above"
    ministry_keep_recent "$MINISTRY_PROGRAMS"
    say "built"
}
