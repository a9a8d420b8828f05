//! Snapshots on real mounts, with the commands and the usual tools.

use std::fs;

use ministry_tests::{Cluster, Plan, Program, cluster, tree, wait};

use crate::MINUTE;

const HELPERS: &str = r#"
    exec 3>&2; BASH_XTRACEFD=3; set -x
    ctl() { "$CTL" "$@"; }
    same() { differences=$(rsync -aHAXcni -@-1 --delete --exclude /.ministry-mirror "$1/" "$2/"); test -z "$differences"; }
"#;

/// Runs a script with the mount `$A`, in the scratch folder.
fn shell(cluster: &Cluster, script: &str) -> String {
    let script =
        Program::script(&format!("{HELPERS}{script}")).dir(&cluster.scratch()).within(3 * MINUTE);
    let script = script
        .env("CTL", cluster::binaries().join("ministryctl"))
        .env("MINISTRY_ADMIN", cluster.top().join("admin"));
    script.env("A", cluster.mount(0)).env("TOP", cluster.top()).ok()
}

/// Gives `/team` the snapshot `one`, which equals the folder `old`. Then changes it until it equals `new`.
fn changed_team() -> Cluster {
    let cluster = Cluster::with(Plan { nodes: 3, mounts: 2, ..Plan::default() });
    let script = r#"
        mkdir -p old/deep/er old/gone
        cd old
        seq 300000 > deep/large
        seq 100000 | tee cut gone/file > still
        ln deep/large deep/er/twice
        echo small > small
        truncate -s 70M holes; echo end >> holes
        mkfifo fifo
        ln -s nowhere "$(printf 'odd\033\377')"
        setfacl -m u:77:rw deep/large
        setfattr -n user.colour -v red deep holes
        chown 5:6 deep/er
        cd ..
        cp -a old "$A/team"
        ctl ministry split /team/deep --wait
        ctl snapshot create /team one
        cd "$TOP/mounts/1/team"
        echo ruined | dd of=deep/large bs=4096 seek=9 conv=notrunc
        echo filled | dd of=holes bs=4096 seek=9 conv=notrunc
        truncate -s 5000 cut
        seq 100000 > small
        setfattr -x user.colour deep
        rm -r gone
        mv deep/er moved
        echo added > added
        cd -
        cp -a "$A/team" new"#;
    shell(&cluster, script);
    cluster
}

#[test]
fn the_usual_tools_read_a_snapshot_and_nothing_changes_it() {
    let mut cluster = changed_team();
    cluster.add_mount_with("snapshot=one,subdir=/team/deep");
    cluster.add_limited_mount(&["--path", "/team"]);
    let script = r#"
        one=$A/team/.snapshots/one
        test "$(ls "$A/team/.snapshots")" = one
        diff -r --no-dereference -x fifo old "$one"
        cp -a "$one" copied; same old copied
        test "$(stat -c %b copied/holes)" -lt 100
        mkdir unpacked; tar -C "$one" -S --format posix --acls --xattrs -c . | tar -C unpacked --acls --xattrs -x; same old unpacked
        rsync -aHAXS -@-1 "$TOP/mounts/3/.snapshots/one/" synced; same old synced
        same old/deep "$TOP/mounts/2"
        fails_with differ cmp "$one/deep/large" "$A/team/deep/large"
        for change in touch rm 'chmod 0' 'truncate -s 0' 'setfattr -n user.x'; do fails_with Read-only $change "$one/still"; done
        fails_with Read-only mkdir "$A/team/.snapshots/two"
        test "$( (find "$A"; du -a "$A") | grep -c snapshots)" = 0
        fails_with "is empty" ctl snapshot create /team ''
        fails_with "contains '/'" ctl snapshot create /team a/b
        fails_with "more than 255" ctl snapshot create /team "$(printf %256s x)"
        fails_with "no snapshot 'none'" ctl snapshot delete /team none
        fails_with "at least" ctl snapshot schedule /team --every 1h --keep 0
        ctl snapshot pin /team one; fails_with pinned ctl snapshot delete /team one; ctl snapshot unpin /team one
        seq 9 | dd of="$TOP/mounts/3/still" conv=notrunc,fsync
        find "$A/team" -mindepth 1 -delete
        ctl snapshot delete /team one --dry-run
        same old "$TOP/mounts/1/team/.snapshots/one"
        ctl check
        ctl snapshot delete /team one
        test ! -e "$one""#;
    shell(&cluster, script);
    wait::until_true(MINUTE, "all space is back", || cluster.objects().is_empty());
}

#[test]
fn a_snapshot_is_compared_restored_and_cloned() {
    ministry_tests::needs::root();
    let cluster = changed_team();
    let lines =
        shell(&cluster, "ctl snapshot diff /team one | cut -d '(' -f 1 | LC_ALL=C sort | xargs");
    let expected = "added /team/added changed /team changed /team/cut changed /team/deep changed /team/deep/large \
        changed /team/holes changed /team/moved/twice changed /team/small removed /team/gone removed /team/gone/file \
        renamed /team/deep/er -> /team/moved\n";
    assert_eq!(lines, expected);
    // Two files of 588,895 bytes are cut or removed.
    wait::until_true(MINUTE, "the cut is saved", || {
        let kept =
            cluster.json(&["snapshot", "du", "/team"])["snapshots"][0]["kept_bytes"].as_u64();
        (1_170_000..1_250_000).contains(&kept.unwrap())
    });
    let script = r#"
        fails_with snapshots ctl volume remove /team
        ctl snapshot restore /team one --dry-run | grep -x 'removed /team/added'
        fails_with '/team/cut is open or locked' flock "$A/team/cut" "$CTL" snapshot restore /team one
        same new "$A/team"
        ctl snapshot restore /team one; same old "$A/team"
        ctl snapshot restore /team "$(ls "$A/team/.snapshots" | grep before-restore)"; same new "$A/team"
        ctl snapshot restore /team/cut one --identity "$TOP/clients/client-0"
        cmp old/cut "$A/team/cut"; cmp new/cut "$A"/team/cut.before-restore-*
        ctl snapshot restore /team/gone/file one; same old/gone "$A/team/gone"
        ctl snapshot clone /team one /trial; same old "$A/trial"
        fails_with exists ctl snapshot clone /team one /trial
        ctl snapshot create /trial first; rm -r "$A/trial"
        ctl snapshot restore /trial first; same old "$A/trial"
        ctl trash set /team --keep 1d; rm "$A/team/still"; echo again > "$A/team/still""#;
    shell(&cluster, script);
    let history = cluster.json(&["snapshot", "history", "/team/still"]);
    let versions = history["versions"].as_array().unwrap().iter();
    let versions = Vec::from_iter(
        versions.map(|of| (of["place"].as_str().unwrap(), of["size_bytes"].as_u64().unwrap())),
    );
    assert_eq!(versions, [("snapshot", 588_895), ("trash", 588_895), ("live", 6)]);
}

#[test]
fn a_mirror_follows_snapshots_and_a_rescue_gives_both_states() {
    let mut cluster = changed_team();
    let script = r#"
        "$CTL" mirror :/team :/backup --snapshots --follow & follower=$!
        until test -e "$A/backup/.snapshots/one"; do kill -0 $follower; sleep 0.1; done
        ctl snapshot schedule /team --every 365d --keep 1
        until test -e "$A"/backup/.snapshots/auto-*; do kill -0 $follower; sleep 0.1; done
        kill $follower; wait $follower
        same old "$A/backup/.snapshots/one"
        same new "$A"/backup/.snapshots/auto-*"#;
    shell(&cluster, script);
    let id = cluster.json(&["snapshot", "list", "/team"])["snapshots"][0]["id"].to_string();
    cluster.kill_all(true);
    let rescue = cluster
        .plain_ctl()
        .dir(&cluster.scratch())
        .args(["rescue", "--from"])
        .args([0, 2].map(|node| cluster.data(node)));
    assert!(
        rescue
            .clone()
            .args(["--to", "then", "--snapshot", "one"])
            .fails()
            .err
            .contains("2 snapshots have the name")
    );
    rescue.clone().args(["--to", "then", "--snapshot", &id]).ok();
    rescue.args(["--to", "now"]).ok();
    Program::script(&format!("{HELPERS} same old then; same new now/team"))
        .dir(&cluster.scratch())
        .ok();
}

#[test]
fn deleting_the_oldest_snapshot_frees_a_full_disk() {
    let cluster = Cluster::with(Plan { nodes: 3, disk_bytes: Some(256 << 20), ..Plan::default() });
    fs::write(cluster.scratch().join("bytes"), tree::bytes(1, 80 << 20)).unwrap();
    let script = r#"
        overwrite() { dd if="$1" of="$A/file" bs=1M count=80 conv=notrunc,fsync; }
        overwrite /dev/urandom; ctl snapshot create :/ one
        overwrite bytes; ctl snapshot create :/ two
        fails_with 'No space' overwrite /dev/urandom
        until ctl doctor | grep 'snapshots fill'; do sleep 0.5; done
        ctl snapshot delete :/ one
        until overwrite /dev/urandom; do sleep 0.5; done
        cmp bytes "$A/.snapshots/two/file""#;
    shell(&cluster, script);
}

#[test]
fn a_snapshot_beyond_the_limit_is_refused() {
    let script = r#"
        mkdir "$A/inner"; echo good > "$A/inner/file"
        for number in $(seq 128); do ctl snapshot create /inner "$number"; done
        fails_with 'in 128 snapshots' ctl snapshot create /inner last
        fails_with '/inner are in 128 snapshots' ctl snapshot create :/ last
        echo bad > "$A/inner/file"; ctl snapshot restore /inner/file 1
        test "$(cat "$A"/inner/file* | xargs)" = 'good bad'
        test "$(ls "$A/inner/.snapshots" | wc -l)" = 128"#;
    shell(&Cluster::light(1), script);
}

#[test]
fn a_removed_volume_keeps_its_snapshots_and_returns_with_its_settings() {
    let script = r#"
        cd "$A"; mkdir team ended clock; echo precious > team/file
        ctl quota set /team --bytes 5M
        # A snapshot in the middle of the removal would rightly lack the file.
        while (( $(date +%-S) > 45 )); do sleep 1; done
        for volume in team ended clock; do ctl snapshot schedule /$volume --every 1m --keep 1; done
        newest() { until ls $1/.snapshots | grep auto; do sleep 0.2; done; }
        newest ended; newest team; rm -r team ended
        first=$(newest clock); while test "$(newest clock)" = "$first"; do sleep 1; done
        ctl doctor | grep 'schedule of /team takes no snapshots'
        ctl snapshot schedule /ended --off
        ctl snapshot restore /team "$(ctl snapshot history /team/file | grep -o 'auto-[^ ]*')"
        grep precious "team/.snapshots/$(newest team)/file"
        fails_with quota dd if=/dev/urandom of=team/large bs=1M count=6 conv=fsync
        ctl snapshot list | grep -o '^schedule of [^:]*' >&4"#;
    let schedules = shell(&Cluster::light(1), &format!("exec 4>&1 >&2\n{script}"));
    assert_eq!(schedules, "schedule of /clock\nschedule of /team\n");
}

#[test]
fn a_restore_that_would_do_harm_is_refused() {
    let script = r#"
        backup=$PWD/backup; mkdir -p "$A"/homes/{ann,bob}; cd "$A/homes"
        for name in ann bob; do echo $name > $name/file; ctl volume create /homes/$name; done
        echo good | tee db > db-wal
        ctl snapshot create /homes one
        swap() { mv ann other; mv bob ann; mv other bob; }
        swap
        fails_with 'move it back' ctl snapshot restore /homes one
        fails_with 'move it back' ctl snapshot restore /homes/ann one
        grep ann bob/file; swap
        echo later > ann/file; ctl snapshot create /homes/ann one
        fails_with 'several snapshots' ctl snapshot restore /homes/ann/file one
        ctl snapshot restore /homes/ann/file "$(ctl snapshot history /homes/ann/file | grep -om1 'one/[0-9]*')"
        grep ann ann/file
        fails_with 'live path' ctl snapshot history .snapshots/one/db
        echo bad > db; rm db-wal; mkfifo fifo
        fails_with 'db-wal belongs' ctl snapshot restore /homes/db one
        fails_with 'db is open' ctl snapshot restore /homes one 7<db
        ctl snapshot restore /homes one
        ctl mirror :/homes "$backup" --snapshots; grep good "$backup/db""#;
    shell(&Cluster::light(1), script);
}
