# shellcheck shell=bash
# Fills the working directory with every kind of object, attribute and file layout.

text() { seq -f "$1 %099g" "$2"; }
at() { dd of="$1" bs=1M seek="$2" iflag=fullblock oflag=seek_bytes conv=notrunc status=none; }

mkdir -p tree/deep/er empty
for number in $(seq 12); do
    text "small $number" "$number" >"tree/small-$number"
done
text staged 200 >tree/staged
mv tree/small-1 tree/deep/er/moved
rm tree/small-2
touch nothing 'näme with spaces'
ln tree/small-3 linked
ln -s tree/staged symlink
mkfifo fifo
mknod character c 1 3
mknod block b 240 9
python3 -c 'import os, stat; os.mknod("socket", stat.S_IFSOCK | 0o600)'

text chunks 3000 >chunked
text gone 3000 >removed
text cut 3000 >shortened
text holes 500 >punched
sync chunked removed shortened punched
rm removed
truncate -s 10000 shortened
text regrown 10 | at shortened 50000
fallocate --punch-hole --offset 6000 --length 20000 punched
fallocate --length 30000 reserved

chown 1234:5678 tree/small-4
chmod 6750 tree/small-4
chmod 1777 empty
touch -d @1000000000.123456789 tree/small-5
setfattr -n user.colour -v blue chunked tree
setfattr -n trusted.binary -v 0x00ff00 tree/small-6
setfattr -n security.capability -v 0x0100000200200000000000000000000000000000 tree/small-7
setfacl -m u:1234:rw,g:5678:r tree/small-8
setfacl -m u:1234:rx,d:g:5678:rwx tree/deep
text inherited 1 >tree/deep/inherited
