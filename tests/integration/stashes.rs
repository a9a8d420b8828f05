//! `ministryctl stash`, with a mount as the other side.

use std::fs;

use ministry_tests::{Cluster, Plan, wait};

use crate::MINUTE;
use crate::story::story;

const RULES: &str = r#"
    sync() { ministryctl stash sync s "$@"; }
    mkdir -p m/t/d s/e; echo 1 > m/t/d/f; echo 2 > s/e/g; echo 3 | tee m/t/both s/both; ln -s ../x s/link; echo 4 > $'s/odd\n\xff'
    head -c 5M /dev/urandom > m/t/large; chown 7:8 m/t/large; setfacl -m u:9:r m/t/large m/t/d; setfattr -n user.x -v y m/t/large
    fails_with 'ministryctl trash set' ministryctl stash create :/t s; [ ! -e s/.ministry-stash ]
    ministryctl trash set :/t --keep 1d; ministryctl stash create :/t s --exclude '*.aux'; same s m/t
    sync; says '"read_bytes": 0' sync --json

    attributes() { getfacl -n "$1" | tail -n +2; getfattr -d "$1" | tail -n +2; }; before=$(attributes m/t/large; attributes m/t/d)
    echo >> s/large; mv s/d s/moved; chmod 600 m/t/d/f; mv m/t/e/g m/t/g; rm s/both
    says 'large (changed)' ministryctl --address 127.0.0.1:1 stash status s
    says 'remove_in_cluster both' sync --dry-run; [ -e m/t/both ]
    says '"sent_bytes": 1048577' sync --json; same s m/t; [ ! -e m/t/both ]
    is "$(attributes m/t/large; attributes m/t/moved)" "$before"

    chmod 755 s/g; echo new > m/t/g; sync; is "$(stat -c %a s/g m/t/g | xargs) $(< s/g)" '755 755 new'
    echo mine > s/g; echo theirs > m/t/g; setfacl -m u:9:r m/t/g; rm -r s/moved; echo edit > m/t/moved/f
    fails_with '1 conflict copy remains' sync; same s m/t; is "$(cat s/g s/g.conflict-* s/moved/f | xargs)" 'theirs mine edit'
    says user:9:r getfacl -n m/t/g.conflict-*
    rm m/t/g.conflict-*; sync
    exec 3>> s/g; echo replaced > m/t/g; sync; echo late >&3; exec 3>&-
    fails sync; grep late m/t/g.conflict-*; rm s/g.conflict-*
    echo waits > s/g; exec 3< m/t/g; flock 3; fails_with 'has locked it' sync; exec 3<&-; sync; same s m/t

    mkdir m/t/team; setfacl -dm u:9:rwx,o::- m/t/team; echo secret > m/t/own; chmod 600 m/t/own; setfacl -m u:9:rw m/t/own; sync
    cp s/own s/copy; echo more >> s/own; mkdir s/team/d; touch s/team/f; sync; says '0 pulled, 0 pushed' sync
    is "$(stat -c %a m/t/{own,copy,team/d,team/f} | xargs)" '660 600 770 660'
    chmod g+r s/own; sync; is "$(getfacl -cn m/t/own | xargs)" 'user::rw- user:9:rw- group::r-- mask::rw- other::---'

    touch s/x.aux; mkfifo s/fifo; echo moved >> s/.ministry-stash/exclude; rm -r s/moved
    says 'skipped  fifo' sync; [ ! -e m/t/x.aux ]; rm s/{x.aux,fifo} s/.ministry-stash/exclude; sync; is "$(< s/moved/f)" edit
    ministryctl quota set :/t --bytes 8M; head -c 4M /dev/urandom > s/huge; echo fits > s/small
    fails_with 'quota' sync; is "$(< m/t/small)" fits; rm s/huge
    ministryctl quota set :/t/e --bytes 1M; mv s/large s/e/; fails_with 'seems to have moved' sync; [ -e m/t/large ]; mv s/e/large s/

    ministryctl stash create :/t p --pull-only --keep 1ms; echo local > p/small; rm p/large; echo next > m/t/g
    says '2 changes stay local' ministryctl stash sync p; is "$(cat p/g p/small m/t/small | xargs)" 'next local fits'; [ -e m/t/large ]
    grep -r waits p/.ministry-stash/kept; ministryctl stash forget p; [ ! -e p/.ministry-stash ]
"#;

/// None of these renames can be repeated in the cluster.
const UPLOADS: &str = r#"
    sync() { ministryctl stash sync n; }
    rights() { getfacl -np "m/n/$1" | tail -n +2; }
    mkdir -p m/n/{d,volume,removed}; echo 1 | tee m/n/{log,edited,far,gone,d/f,removed/f}; ministryctl quota set :/n/volume --bytes 1M
    chgrp -R 8 m/n/*; chmod -R o= m/n/*; chmod g+s m/n/d; setfacl -Rm u:9:rX m/n/*; setfacl -dm u:7:rx m/n/d
    ministryctl stash create :/n n --no-trash; file=$(rights log) directory=$(rights d)

    mv n/d n/d.old; mkdir n/d; mv n/log n/log.1; echo 2 > n/log; mv n/edited n/moved; echo 2 >> n/moved; mv n/far n/volume/
    rm -r m/n/removed; echo 2 >> n/removed/f; rm n/gone; echo unrelated > n/new; sync; same n m/n
    is "$(rights d.old)" "$directory"
    for name in d.old/f log.1 moved volume/far; do is "$name $(rights $name)" "$name $file"; done
    is "$(stat -c %g m/n/{removed,removed/f,new} | xargs)" '8 8 0'
    mv n/moved n/volume/; head -c 2M /dev/urandom >> n/volume/moved; fails_with 'seems to have moved' sync; [ -e m/n/moved ]
"#;

const GUARDS: &str = r#"
    sync() { ministryctl stash sync u "$@"; }
    mkdir -p m/t/u/many; touch m/t/u/many/{1..101} m/t/u/{a,b}; ministryctl stash create :/t/u u
    for folder in u u/inner . m/new; do fails_with overlaps ministryctl stash create :/t/u $folder; done
    fails_with 'No such file' ministryctl stash create :/missing new
    fails_with 'no pattern' ministryctl stash create :/t new --exclude '[a'; [ ! -e new ]
    git init -q repository; is "$(git --git-dir repository/.git --work-tree u status -s | xargs)" '?? a ?? b ?? many/'
    fails_with 'in use' flock u/.ministry-stash ministryctl stash sync u
    mv u away; mkdir u; fails_with 'is no stash' sync; mv -T away u
    chown 7 u/.ministry-stash; fails_with 'not a folder of this user' sync; chown 0 u/.ministry-stash
    mv m/t/u m/t/away; fails_with 'No such file' sync; mkdir m/t/u; fails_with 'was replaced' sync; mv -T m/t/away m/t/u
    sed -i 's/"cluster": "/&x/' u/.ministry-stash/pairing; fails_with 'another cluster' sync; sed -i 's/"cluster": "x/"cluster": "/' u/.ministry-stash/pairing
    mount -t tmpfs none u/many; says 'another file system' sync; umount u/many
    rm -r u/many; fails_with '--max-delete 101' sync; [ -e m/t/u/many/1 ]; sync --max-delete 101; [ ! -e m/t/u/many ]
    cp -a u backup; rm -r u backup/a; mv backup u; says 'copied or restored' sync; [ -e u/a ]
    rm u/a; echo damage | dd of=u/.ministry-stash/index bs=1 seek=9 conv=notrunc; says 'damaged' sync; [ -e u/a ]
    rm m/t/u/*; fails_with '--max-delete 2' sync; touch m/t/u/c; fails_with '--max-delete 2' sync; ministryctl stash forget u; is "$(ls -A u | xargs)" 'a b'; [ -e m/t/u/c ]
"#;

#[test]
fn a_stash_follows_its_rules_and_its_guards_remove_nothing() {
    ministry_tests::needs::root();
    let cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    story(&cluster, RULES).ok();
    story(&cluster, GUARDS).ok();
    story(&cluster, UPLOADS).ok();
}

/// Each edit adds a line, so a version is lost if its last line is. The mount replaces its files conditionally, because a
/// write to a file that a push has just replaced is left to the trash.
const EDITS: &str = r#"
    count=0; mkdir m/t; touch m/t/{1..3}; ministryctl trash set :/t --keep 1d
    follow() { ministryctl stash sync $1 --follow >> $1.log 2>&1 & echo $! > $1.pid; }
    for side in a b; do ministryctl stash create :/t $side; follow $side; done
    edit() {
        local file=$1/$((RANDOM % 3 + 1)) line=$1-$((++count))
        if [ $1 = m/t ]; then
            version=$(getfattr --only-values -n ministry.version $file) || return 0
            cat $file - <<< $line > m/t/.ministry-edit-test || return 0
            setfattr -n ministry.replace -v "$version ${file##*/}" m/t/.ministry-edit-test || { rm m/t/.ministry-edit-test; return; }
        else
            echo $line >> $file
        fi
        echo $line >> written
    }
    (until [ -e stop ]; do edit m/t; sleep 1; done) & writer=$!
    until [ -e stop ]; do
        edit a; edit b; sleep 1.$((RANDOM % 9))
        if ((count % 8 == 0)); then kill -9 "$(< a.pid)"; wait "$(< a.pid)" || true; follow a; echo >> kills; fi
    done
    wait $writer
    has_all() { [ -z "$(cat m/t/* | sort -u | comm -13 - <(sort written))" ]; }
    is_done() { same a m/t || return; same b m/t || return; has_all; }
    soon is_done > differences || { tail differences a.log b.log; false; }
    grep m/t written; ls m/t/*.conflict-*
    mkdir -p a/new/deep; echo last > a/new/deep/file; soon grep -s last b/new/deep/file; inode=$(stat -c %i m/t/new)
    echo more >> a/new/deep/file; sleep 1.2; mv a/new a/renamed; soon grep -s more b/renamed/deep/file
    is "$(stat -c %i m/t/renamed)" $inode; rm -r b/renamed; soon [ ! -e a/renamed ]
    for side in a b; do kill "$(< $side.pid)"; wait "$(< $side.pid)"; done
"#;

#[test]
fn two_stashes_and_a_mount_lose_no_version_through_kills_a_cut_link_and_a_failover() {
    let mut cluster = Cluster::with(Plan { nodes: 3, network: true, ..Plan::default() });
    let (edits, folder) = (story(&cluster, EDITS), cluster.scratch());
    let users = std::thread::spawn(move || edits.ok());
    let await_kill = || {
        let kills = || fs::read(folder.join("kills")).unwrap_or_default().len();
        let before = kills();
        wait::until_true(MINUTE, "a further kill", || kills() > before || users.is_finished());
    };
    await_kill();
    (0..3).for_each(|node| cluster.network().cut_from_clients(node));
    await_kill();
    cluster.network().heal();
    await_kill();
    cluster.kill_node(cluster.minister(1));
    await_kill();
    fs::write(folder.join("stop"), "").unwrap();
    users.join().unwrap();
}
