# shellcheck shell=bash
# Verifies what volumes-fill.sh has stored in $TEAM, and leaves the same contents.
# The cursor is at the end of the stored events.

records="$TOP/volumes/${TEAM//\//-}"

fails_with cross-device ln "$TEAM/kept" outside
fails_with cross-device ln "$TEAM/kept" "$TEAM/nested/linked"

ministryctl trash restore "/$TEAM/removed"
seq 20000 | cmp - "$TEAM/removed"
event="$(ministryctl watch --fs-path "/$TEAM" --cursor "$records.cursor" --count 1)"
test "$event" = "created /$TEAM/removed"

bytes="$(find "$TEAM" -type f -exec cat {} + | wc -c)"
inodes="$(find "$TEAM" -mindepth 1 | wc -l)"
test "$(getfattr --only-values -n ministry.rbytes "$TEAM")" = "$bytes"
test "$(stat -f -c '%c %d' "$TEAM")" = "100 $((100 - inodes))"
fails_with quota truncate -s "+$((1048576 - bytes + 1))" "$TEAM/removed"
truncate -s "+$((1048576 - bytes))" "$TEAM/removed"

rm "$TEAM/removed"
ministryctl trash list "/$TEAM/removed" | grep removed
ministryctl trash list "/$TEAM/tree" | grep deep/leaf
