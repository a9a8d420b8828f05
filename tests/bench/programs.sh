# The programs of `tests/bench/run --programs`. Each has three functions, which run in one new folder: NAME_prepare, the
# timed NAME_run, and NAME_check. $LOCAL is an empty folder on the local disk. $SCALE is 10, or 1 for small sizes.
# shellcheck shell=bash

PATH+="$(printf :%s /usr/lib/postgresql/*/bin)"

random() { head -c "$1" /dev/urandom; }
small_files() { # folder, number of its subfolders with 100 files
    for number in $(seq "$2"); do
        mkdir -p "$1/$number"
        random 150000 | base64 | split -b 2027 - "$1/$number/"
    done
}

delete_prepare() {
    sqlite3 base "create table t as with recursive n(x) as (select 1 union all select x + 1 from n where x < 6000 * $SCALE)
        select x, randomblob(50) b from n; create index i on t(b)"
}
delete_run() { sqlite3 base 'delete from t where x % 3 = 0'; }
delete_check() { [[ "$(sqlite3 base 'pragma integrity_check; select count(*) from t' | xargs)" == "ok $((4000 * SCALE))" ]]; }

update_prepare() { delete_prepare; }
update_run() { sqlite3 base 'pragma journal_mode = wal; update t set b = randomblob(60) where x % 3 = 0; vacuum'; }
update_check() { [[ "$(sqlite3 base 'pragma integrity_check; select sum(length(b) = 60) from t' | xargs)" == "ok $((2000 * SCALE))" ]]; }

with_postgres() (
    export PGDATA=data PGHOST="$LOCAL" PGDATABASE=postgres
    pg_ctl start -l "$LOCAL/log" -o "-k '$LOCAL' -h ''"
    trap 'pg_ctl stop' EXIT
    "$@"
)
pgbench_prepare() { initdb --no-sync data; with_postgres pgbench -iq -s 2; }
pgbench_run() { with_postgres pgbench -n -c 4 -t $((50 * SCALE)); }
pgbench_check() { with_postgres psql -Atc 'select count(*) from pgbench_history' | grep -x $((200 * SCALE)); }

qcow2_prepare() { qemu-img create -f qcow2 image 1G; }
qcow2_run() {
    qemu-img bench -w -c $((500 * SCALE)) -d 8 -s 4k -S 20k --flush-interval 200 --pattern 7 image
    qemu-img bench -c $((500 * SCALE)) -d 8 -s 4k -S 20k image
}
qcow2_check() { qemu-img check image; qemu-io -c 'read -P 7 2000k 4k' image; }

lmdb_prepare() { random $((2 * 57 * 1000 * SCALE)) | base64 >"$LOCAL/pairs"; }
lmdb_run() {
    { printf '%s\n' VERSION=3 format=print mapsize=1073741824 HEADER=END; sed 's/^/ /' "$LOCAL/pairs"; echo DATA=END; } | mdb_load .
}
lmdb_check() { mdb_stat . | grep "Entries: $((1000 * SCALE))$"; }

git_prepare() {
    git init
    small_files . "$SCALE"
    git add .
    git -c gc.auto=0 -c user.name=Tester -c user.email=tester@example.org commit -qm first
}
git_run() { git gc; }
git_check() { git fsck; }

sort_prepare() { random $((3 * SCALE))M | base64 >lines; }
sort_run() { sort -S 2M -T . -o sorted lines; }
sort_check() { sort -T "$LOCAL" lines | cmp sorted; }

link_prepare() { cp "$(gcc -print-file-name=libc.a)" .; gcc -c -x c -o main.o - <<<'int main(void) { return 0; }'; }
link_run() { for _ in $(seq "$SCALE"); do gcc -static -L . main.o; done; }
link_check() { ./a.out; }

zip_prepare() { small_files tree "$SCALE"; }
zip_run() { zip -qr tree.zip tree; }
zip_check() { unzip -q -d "$LOCAL" tree.zip; diff -r tree "$LOCAL/tree"; }

pip_prepare() { cp /usr/share/python-wheels/{pip,setuptools}-*.whl "$LOCAL"; }
pip_run() { python3 "$(echo "$LOCAL"/pip-*.whl)/pip" install --no-index --ignore-installed --prefix . "$LOCAL"/*.whl; }
pip_check() { PYTHONPATH="$(find . -name '*-packages')" python3 -S -m pip --version; }

rsync_prepare() {
    random $((6 * SCALE))M | tee "$LOCAL/file" >file
    for place in $(seq 0 15 $((1500 * SCALE))); do
        dd if=/dev/urandom of="$LOCAL/file" bs=4k seek="$place" count=1 conv=notrunc status=none
    done
}
rsync_run() { rsync --inplace --no-whole-file --ignore-times "$LOCAL/file" file; }
rsync_check() { cmp "$LOCAL/file" file; }

# Small reads after much reading.
tar_prepare() {
    small_files "$LOCAL/tree" $((2 * SCALE))
    for number in {1..6}; do
        random 100k >"$LOCAL/tree/sparse-$number"
        truncate -s $((5 * SCALE))MB "$LOCAL/tree/sparse-$number"
    done
    tar -Scf "$LOCAL/tree.tar" -C "$LOCAL/tree" .
    rsync -aS "$LOCAL/tree/" first
    cp -a first second
    mkdir third
    tar -Sc -C first . | tar -x -C third
    find . -type f -exec cat {} + >/dev/null
}
tar_run() { tar -df "$LOCAL/tree.tar" -C first; }
# On bindfs, the unpacked files can have other times.
tar_check() { diff -r "$LOCAL/tree" third; }
