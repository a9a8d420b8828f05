# Shared by the scripts of the peers. The benchmark calls them in its network namespace:
#
#   PEER serve ADDRESS FOLDER         starts the servers, creates FOLDER/ready, and stays. It is the first
#                                     process of a PID namespace, so that all servers end with it.
#   PEER mount ADDRESS FOLDER PATH    becomes a client in the foreground
# shellcheck shell=bash
set -euo pipefail

action="${1:?serve or mount}"
export address="${2:?the address of the servers}" folder="${3:?the folder of the servers}"

# Repeats a command until its output has so many lines with a text. The benchmark has the deadline.
await() { # count, text, command
    until (($("${@:3}" | grep -cF "$2") >= $1)); do sleep 0.2; done
}

main() {
    if [[ $action == mount ]]; then
        client "${4:?the mount point}"
    elif (($$ != 1)); then
        echo "use tests/bench/run --peers" >&2
        exit 2
    fi
    # Some paths of the servers cannot be set.
    for fixed in /run /var/log /var/lib; do mount -t tmpfs tmpfs "$fixed"; done
    cd "$folder"
    servers
    touch ready
    wait
}
