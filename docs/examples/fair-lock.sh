#!/bin/bash
# Runs COMMAND under a lock that is granted in the order of arrival.
#
#   fair-lock.sh DIRECTORY COMMAND...
#
# Each caller holds a ticket, and waits until no ticket has a lower sequence.
set -euo pipefail

if [[ ${1:?usage: fair-lock.sh DIRECTORY COMMAND...} != --queued ]]; then
    mkdir -p "$1"
    setfattr -n ministry.ephemeral -v 1 "$1"
    exec ministryctl hold "$1/$(</proc/sys/kernel/random/uuid)" -- bash "$0" --queued "$@"
fi
directory=$2
shift 2

scratch=$(mktemp -d)
trap 'rm -r "$scratch"' EXIT
# The cursor is taken before the listing, so no removal is missed.
ministryctl watch "$directory" --cursor "$scratch/cursor" --count 0
while true; do
    ahead=0
    tickets=$(ls "$directory")
    for ticket in $tickets; do
        # A ticket that has just gone counts once more, and its event ends the wait.
        sequence=$(getfattr --only-values -n ministry.sequence "$directory/$ticket" 2>/dev/null) || sequence=0
        if ((sequence < MINISTRY_TOKEN)); then ahead=1; fi
    done
    ((ahead)) || break
    ministryctl watch "$directory" --cursor "$scratch/cursor" --count 1 >/dev/null
done
rm -r "$scratch"
exec "$@"
