# A mount outlives its process on Linux 6.1. tests/install/guest runs this.
# shellcheck shell=bash

a_reload_keeps_open_files_and_locks() {
    local old
    old="$(ministryctl mount --worker /mnt/ministry)"
    exec 3>/mnt/ministry/file
    flock 3
    systemctl reload ministry-mount@mnt-ministry
    [[ "$(ministryctl mount --worker /mnt/ministry)" != "$old" ]]
    fails flock -n /mnt/other/file true
    echo hello >&3
    grep hello /mnt/other/file
    exec 3>&-
}

under_load() { # mode, count
    mkdir "/mnt/ministry/$1"
    unshare -m sh -ec "mount --bind /mnt/ministry/$1 /srv
        python3 /host/restarts.py $1 $2 /srv /mnt/other/$1 /mnt/ministry ministryctl"
}

check a_reload_keeps_open_files_and_locks
under_load upgrade 5
under_load kill 5
