# Functions that deploy/local/up, down and load share.
# shellcheck shell=bash

STATE_DEFAULT="${XDG_STATE_HOME:-${HOME:-/nonexistent}/.local/state}/ministry-local"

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

node_folder() {
    printf '%s/nodes/%s' "$STATE" "$1"
}

# Prints the process id of node $1 if it is running.
node_pid() {
    running_pid "$STATE/run/node-$1.pid" "$(node_folder "$1")"
}

prometheus_pid() {
    running_pid "$STATE/run/prometheus.pid" "$STATE/prometheus/data"
}

# Prints the process id in file $1 if that process has the argument $2. The id may have been reused.
running_pid() {
    local pid file="$1" argument
    [[ -r "$file" ]] || return 1
    read -r pid <"$file" || return 1
    [[ "$pid" =~ ^[0-9]+$ && -r "/proc/$pid/cmdline" ]] || return 1
    while IFS= read -r -d '' argument; do
        if [[ "$argument" == "$2" ]]; then
            # A zombie has no command line, so this process is running.
            printf '%s' "$pid"
            return 0
        fi
    done <"/proc/$pid/cmdline"
    return 1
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

unmount_lazily() {
    if [[ "$EUID" -eq 0 ]]; then
        umount -l -- "$1" 2>/dev/null
    else
        fusermount3 -uz -- "$1" 2>/dev/null
    fi
}

# Allows only one up or down at a time per state folder. Background processes are started with 9>&-,
# so that the lock ends with this process.
lock_state() {
    exec 9>"$STATE/lock"
    flock -n 9 || refuse "another deploy/local/up or down is at work in $STATE: wait for it"
}

# Prints the flag for the state folder, unless it is the default.
state_flag() {
    [[ "$STATE" == "$STATE_DEFAULT" ]] || printf ' --state %q' "$STATE"
}
