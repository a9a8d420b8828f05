//! `ministryctl ls`, `cat`, `get` and `put`.

use ministry_tests::ports::Ports;
use ministry_tests::{Cluster, Program, cluster, needs, sandbox};

use crate::MINUTE;

const PRELUDE: &str = r#"
    set -x; umask 022; PATH="$bin:$PATH"
    is() { [ "$1" = "$2" ]; }
    put() { ministryctl put "$@"; }; get() { ministryctl get "$@"; }
    list() { ministryctl ls "$@" | xargs -d '\n'; }; show() { ministryctl cat "$@"; }
"#;

fn script(text: &str) -> Program {
    Program::script(&format!("{PRELUDE}{text}")).env("bin", cluster::binaries()).within(3 * MINUTE)
}

fn in_cluster(mounts: usize, text: &str) {
    let cluster = Cluster::light(mounts);
    let script = script(text).dir(&cluster.scratch()).env("m", cluster.top().join("mounts/0"));
    script.env("MINISTRY_ADMIN", cluster.top().join("admin")).ok();
}

const WITHOUT_FUSE: &str = r#"
    unset XDG_STATE_HOME; export HOME=$PWD
    trap 'ministryctl local down --wipe' EXIT
    if [ -n "$is_isolated" ]; then
        mount -t tmpfs none /dev; mknod -m 666 /dev/null c 1 3; mknod /dev/urandom c 1 9
        fails_with --no-mount ministryctl local up --port $port
        fails_with --no-mount "$top/deploy/local/up" --port $port
        [ ! -e .local ]; [ ! -e .cache/ministry/build ]
    fi
    export MINISTRY_IDENTITY=$PWD/of-another-cluster
    ministryctl local up --no-mount --nodes 3 --port $port > summary
    eval "$(grep -o 'export .*' summary)"; eval "$(sed -n 's/^  try *//p' summary)"

    cp -r "$top/docs" tree; mkdir -p tree/{empty,.ministry-mirror,closed}; head -c 9000000 /dev/urandom > tree/large
    echo x > tree/$'two\nlines \xff'; : > tree/nothing; ln -s nowhere tree/link; echo x > tree/closed/file
    truncate -s 10G sparse; echo end >> sparse; chmod -R go-w tree; chmod 700 tree/large; chmod 500 tree/closed
    put -r tree sparse :/
    ministryctl local down; ministryctl --json local up --no-mount | grep '"mount": null'
    get -r :/tree copy --json | grep "\"files\": $(find tree -not -type d -printf x | wc -c),"
    diff -r --no-dereference tree copy
    facts() { find "$1" -printf '%P %y %m %T@\n' | sort; }; is "$(facts tree)" "$(facts copy)"
    chmod 700 {tree,copy}/closed
    get :/sparse holes; is "$(tail -c 4 holes) $(stat -c %s holes)" 'end 10737418244'; (($(stat -c %b holes) < 1000))
    show :/tree/large | cmp - tree/large; is "$(show :/tree/large | head -c 1 | wc -c)" 1
    is "$(list)" 'os-release sparse tree'
    is "$(ministryctl ls -r :/tree | wc -l)" "$(find tree -mindepth 1 -printf x | wc -c)"
    ministryctl ls -l :/tree | grep -E '^lrwxrwxrwx .* link -> nowhere$'
    ministryctl ls --json :/tree/large | grep -E '"path":"/tree/large","type":"file",.*"mode":"0700",.*"bytes":9000000'
"#;

#[test]
fn a_tree_is_put_and_got_without_fuse() {
    let (home, ports) = (sandbox::folder(), Ports::reserve());
    let script = script(WITHOUT_FUSE).dir(home.path()).env("top", ministry_tests::root());
    let script = script.env("port", ports.base().to_string()).env("is_isolated", "");
    if needs::is_root() { script.isolated().env("is_isolated", "yes") } else { script }.ok();
}

#[test]
fn arguments_mean_the_same_as_for_cp_and_wrong_ones_change_nothing() {
    let story = r#"
        mkdir d e; echo 1 > d/a; echo 2 > e/a; echo 3 > f
        put -r d :/x; put -r d/ :/x; put -r e/. :/x; put f :/x/g
        is "$(list -r) $(show :/x/a :/x/d/a :/x/g | xargs)" 'x x/a x/d x/d/a x/g 2 1 3'
        fails_with 'give -r' put f d :/
        fails_with 'missing' put f missing :/
        fails_with 'no such directory' put f :/new/
        fails_with 'no such directory' put f d/a :/x/g
        fails_with 'earlier source' put d/a e/a :/
        fails_with 'must be a local path' put :/x/g f
        fails_with 'not inside' put f "$PWD"
        fails_with 'is not replaced' put -r d :/x/g
        fails_with 'neither a regular file' get :/x/g /dev/null
        fails_with 'no regular file' show :/x
        is "$(fails show :/missing :/x/g)" 3
        fails_with '"exit_code":1' ministryctl --json ls :/missing
        fails_with 'no size' put /proc/version :/
        mkdir .snapshots; fails_with reserved put -r .snapshots :/
        echo kept > log; fails get :/x/g /dev/fd/1 >> log; is "$(< log)" kept
        ln -s log g; fails_with 'is not replaced' get :/x/g .
        is "$(list -r)" 'x x/a x/d x/d/a x/g'
        mkfifo d/fifo; fails_with '1 path was left out' put -r d :/y; is "$(list :/y)" a
        mkdir -p out/x; ln -s ../../e out/x/d; fails_with 'is not replaced' get -r :/x out; is "$(< e/a)" 2"#;
    in_cluster(0, story);
}

#[test]
fn put_publishes_a_file_whole_or_not_at_all() {
    let story = r#"
        mkdir d; echo old > d/f; put -r d :/; head -c 40M /dev/urandom > new
        for signal in INT KILL; do
            ministryctl put new :/d/f &
            # It has read a part of the file.
            until (($(awk '$1 == "rchar:" { print $2 }' /proc/$!/io) > 4000000)); do :; done
            kill -$signal $!; fails wait $!
            is "$(show :/d/f) $(list :/d)" 'old f'
        done
        mkdir many; for name in {a..t}; do head -c 200K new > many/$name; done
        put -r many :/; ministryctl quota set :/many --bytes 6M; put -r many :/; is "$(list :/many)" "$(echo {a..t})"
        ministryctl quota set :/d --bytes 1M
        fails_with quota put new :/d/f; is "$(show :/d/f) $(list :/d)" 'old f'"#;
    in_cluster(0, story);
}

#[test]
fn a_copy_opens_no_file_to_further_users_and_does_not_copy_itself() {
    needs::root();
    let story = r#"
        rights() { getfacl -np "$1" | sed 1d; getfattr --only-values -n user.tag "$1"; }
        echo new > new; put new :/
        for old in old "$m/old"; do
            echo old > "$old"; chown 7:8 "$old"; chmod 600 "$old"; setfacl -m u:9:rw "$old"; setfattr -n user.tag -v 1 "$old"
        done
        before=$(rights old); put new "$m/old"; get :/new old
        for old in old "$m/old"; do is "$(< "$old") $(rights "$old")" "new $before"; done
        put old :/plain; get :/old plain; is "$(stat -c %a plain "$m/plain" | xargs)" '600 600'
        echo x > denied; setfacl -m u:9:- denied; put denied :/; is "$(stat -c %a "$m/denied")" 600
        mkdir -m 555 closed; mkdir -m 2770 team "$m/team"; setfacl -d -m g::-,o::-,u:9:rwx team "$m/team"
        put -r closed :/; put -r new closed :/team; get -r :/new :/closed team
        is "$(stat -c %a {.,"$m"}/team/{new,closed} | xargs)" '640 2550 640 2550'
        head -c 2M /dev/urandom > twice; put twice :/
        (ulimit -f 8192; show :/twice >> "$m/twice"); cat twice twice | cmp - "$m/twice"
        mkdir "$m/d"; fails_with overlap put -r "$m/d" :/d/inner
        fails_with 'target of this copy' put -r "${m%/*}" :/all"#;
    in_cluster(1, story);
}
