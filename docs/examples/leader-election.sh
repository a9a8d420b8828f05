#!/bin/bash
# Runs COMMAND on one machine at a time. Start it on each; the others wait.
#
#   leader-election.sh DIRECTORY COMMAND...
#
# DIRECTORY/leader names the leader. COMMAND gets the fencing token in MINISTRY_TOKEN.
# While a quota has no room for that file, all wait.
set -euo pipefail
directory=${1:?usage: leader-election.sh DIRECTORY COMMAND...}
shift

mkdir -p "$directory"
setfattr -n ministry.ephemeral -v 1 "$directory"
while true; do
    status=0
    ministryctl hold "$directory/leader" -- "$@" || status=$?
    case $status in
        75 | 3) sleep 1 ;; # The file was lost, or the cluster does not answer: stand again.
        *) exit "$status" ;;
    esac
done
