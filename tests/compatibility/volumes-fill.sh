# shellcheck shell=bash
# Makes the directory $TEAM of the mount a volume that uses every feature. $TOP is the folder of the cluster.

mkdir -p "$TEAM"/{nested,far,locks,tree/deep}
seq 30000 >"$TEAM/kept"
seq 20000 >"$TEAM/removed"
seq 5 >"$TEAM/secret"
chmod 600 "$TEAM/secret"
touch "$TEAM"/{nested/inner,far/crossing,tree/deep/leaf,tree/twig}
sync "$TEAM"/{kept,removed,secret,nested/inner,far/crossing,tree/deep/leaf,tree/twig}
ministryctl volume create --fs-path "/$TEAM/nested"
ministryctl quota set "/$TEAM" --bytes 1M --files 100
ministryctl trash set "/$TEAM" --keep 3660d
records="$TOP/volumes/${TEAM//\//-}"
ministryctl watch --fs-path "/$TEAM" --cursor "$records.cursor" --count 0

# Transactions between two ministries. Each decides one.
ministryctl ministry split --fs-path "/$TEAM/far" --wait
mv "$TEAM/far/crossing" "$TEAM/crossed"
mv "$TEAM/crossed" "$TEAM/far/returned"
ministryctl ministry merge --fs-path "/$TEAM/far" --wait

setfattr -n ministry.ephemeral -v 1 "$TEAM/locks"
touch "$TEAM/locks/leader"
rm "$TEAM/locks/leader"
ministryctl rm "/$TEAM/tree"
ministryctl trash restore "/$TEAM/tree/twig"
seq 3 >>"$TEAM/kept"
rm "$TEAM/removed"
mkdir "$TEAM/last"
sync "$TEAM/kept" "$TEAM"

cp "$records.cursor" "$TOP/cursor"
until grep -qs "^created /$TEAM/last$" "$records.events"; do
    ministryctl watch --fs-path "/$TEAM" --cursor "$TOP/cursor" --wait 2s >>"$records.events"
done
