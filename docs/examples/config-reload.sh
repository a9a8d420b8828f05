#!/bin/bash
# Shares a configuration file between machines.
#
#   config-reload.sh edit FILE FILTER...      passes FILE through FILTER; no concurrent edit is lost
#   config-reload.sh follow FILE COMMAND...   runs COMMAND now, and after each change of FILE
set -euo pipefail
usage='usage: config-reload.sh edit|follow FILE COMMAND...'
file=${2:?$usage}

edit() {
    scratch=$(mktemp "$file.XXXXXX")
    chmod --reference="$file" "$scratch"
    while true; do
        # The version must be read before the content.
        version=$(getfattr --absolute-names --only-values -n ministry.version "$file")
        "$@" <"$file" >"$scratch"
        if error=$(LC_ALL=C setfattr -n ministry.replace -v "$version ${file##*/}" "$scratch" 2>&1); then
            return
        elif [[ $error != *'Operation canceled' ]]; then
            echo "$error" >&2
            exit 1
        fi
    done
}

follow() {
    scratch=$(mktemp -d)
    # The cursor is taken before the first load, so no change is missed.
    ministryctl watch "$file" --cursor "$scratch/cursor" --count 0
    while true; do
        "$@"
        ministryctl watch "$file" --cursor "$scratch/cursor" --count 1 >/dev/null
    done
}

scratch=
trap 'rm -rf "$scratch"' EXIT
case $1 in
    edit) edit "${@:3}" ;;
    follow) follow "${@:3}" ;;
    *) echo "$usage" >&2; exit 2 ;;
esac
