//! The trash, through failovers, a split and a merge.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use ministry_tests::upheaval::{self, Stage};
use ministry_tests::{Cluster, Plan, Program, sizes, tree, wait};

const PURGED: Duration = Duration::from_secs(30);

/// Runs a script with the mounts `$A` and `$B`, in the scratch folder.
fn shell(cluster: &Cluster, script: &str) -> String {
    let script = Program::script(script).dir(&cluster.scratch()).within(Duration::from_secs(600));
    script.env("A", cluster.mount(0)).env("B", cluster.mount(1)).ok()
}

fn trash(cluster: &Cluster, words: &str) -> Program {
    cluster.ctl(&["trash"]).args(words.split(' ')).within(Duration::from_secs(600))
}

fn assert_fails(command: Program, why: &str) {
    let ended = command.fails();
    let text = format!("{}{}", ended.out, ended.err);
    assert!(text.contains(why), "{}: {text}", command.line());
}

fn names(cluster: &Cluster, path: &str) -> u64 {
    cluster.json(&["trash", "list", path])["names"].as_u64().unwrap()
}

fn restore_and_compare(cluster: &Cluster, path: &str) {
    trash(cluster, &format!("restore {path} --since 1h")).ok();
    let compare =
        r#"for mount in "$A" "$B"; do rsync -aHAXcni -@-1 --delete team/ "$mount/team/"; done"#;
    assert_eq!(shell(cluster, compare), "");
    assert!(fs::metadata(cluster.mount(1).join("team/tree/holes")).unwrap().blocks() < 64);
    assert_eq!(names(cluster, "/"), 0);
}

#[test]
fn removed_trees_come_back_from_the_trash_unchanged() {
    ministry_tests::needs::root();
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 2, ..Plan::default() });
    let files = sizes::size("MINISTRY_FILES", 30, 5000) as usize;
    fs::create_dir_all(cluster.scratch().join("team/tree")).unwrap();
    tree::make(&cluster.scratch().join("team/tree/many"), files, 1);
    let script = r#"
        cd team/tree
        mkdir -p deep/er empty
        seq 30000 > deep/large
        ln deep/large deep/er/inside
        echo shared > deep/linked
        ln deep/linked ../outside
        truncate -s 2M holes
        echo end >> holes
        mkfifo fifo
        ln -s nowhere "$(printf 'odd\033\377')"
        setfacl -m u:77:rw deep/large
        setfacl -d -m g:78:rx deep
        setfattr -n user.colour -v red deep holes
        chown 5:6 deep/er
        touch -d 2001-01-01 . .. deep
        touch -d 2037-01-01 deep/er
        rsync -aHAXS -@-1 ../ "$A/team/""#;
    shell(&cluster, script);
    trash(&cluster, "set /team --keep 7d").ok();
    let remove = |cluster: &Cluster| drop(shell(cluster, r#"rm -r "$A/team/tree""#));
    remove(&cluster);
    let count = shell(&cluster, "find team/tree -printf .").len() as u64;
    assert_eq!(names(&cluster, "/team"), count);
    assert!(!trash(&cluster, "list /team --limit 100000").ok().contains('\x1b'));
    upheaval::pass_with(&mut cluster, "/team", |cluster, stage| {
        if matches!(stage, Stage::Split) {
            restore_and_compare(cluster, "/team/tree");
            remove(cluster);
        }
    });
    cluster.ctl(&["check"]).ok();
    restore_and_compare(&cluster, "/team");
    cluster.ctl(&["rm", "/team"]).ok();
    restore_and_compare(&cluster, "/team");
    check_open_and_replaced_files(&cluster);
    check_bad_input(&cluster);
    check_purge_and_expiry(&cluster);
    cluster.ctl(&["check"]).ok();
}

fn check_open_and_replaced_files(cluster: &Cluster) {
    let [here, there] = [0, 1].map(|mount| cluster.mount(mount).join("team/new"));
    fs::create_dir(&here).unwrap();
    let mut open = File::create(here.join("open")).unwrap();
    fs::write(here.join("staged"), tree::bytes(2, 20_000)).unwrap();
    for name in ["open", "staged"] {
        fs::remove_file(here.join(name)).unwrap();
    }
    open.write_all(b"removed, ").unwrap();
    trash(cluster, "restore /team/new").ok();
    open.write_all(b"restored").unwrap();
    open.sync_all().unwrap();
    assert_eq!(fs::read_to_string(there.join("open")).unwrap(), "removed, restored");
    assert!(fs::read(there.join("staged")).unwrap() == tree::bytes(2, 20_000));

    shell(
        cluster,
        r#"cd "$A/team/new"; for text in 1 2 3; do echo $text > tmp; mv tmp notes; done"#,
    );
    assert_fails(trash(cluster, "restore /team/new/notes"), "the name exists");
    let oldest = &cluster.json(&["trash", "list", "/team/new/notes"])["entries"][1]["inode"];
    trash(cluster, &format!("restore /team/new/notes --inode {oldest} --to /team")).ok();
    assert_eq!(shell(cluster, r#"cat "$B/team/notes" "$B/team/new/notes""#), "1\n3\n");
}

fn check_bad_input(cluster: &Cluster) {
    for (words, why) in [
        ("set /team --keep 7", "unit"),
        ("set /team --keep 9999d", "1s to 3660d"),
        ("set /team/outside --keep 1d", "only a directory"),
        ("restore /team/new/notes --since 1ms", "--since or --inode excludes it"),
        ("restore /team/never", "not in the trash"),
        ("restore /team/outside", "not in the trash"),
        ("restore /team/new/notes --to /", "another volume"),
        ("restore /team/new/notes --to /team/outside", "only a directory"),
        ("purge /team/../team", "without '..'"),
    ] {
        assert_fails(trash(cluster, words), why);
    }
    let client = cluster.new_client("purger");
    assert_fails(trash(cluster, "purge /team --identity").arg(client), "only operators");
    assert_eq!(names(cluster, "/team"), 1);
}

fn check_purge_and_expiry(cluster: &Cluster) {
    let [purged, expired] = ["team/tree/deep/large", "team/tree/holes"]
        .map(|path| fs::metadata(cluster.mount(0).join(path)).unwrap().ino());
    shell(cluster, r#"rm -r "$B/team/tree/deep""#);
    trash(cluster, "set /team --keep 1s").ok();
    assert!([purged, expired].iter().all(|inode| !cluster.objects_of(*inode).is_empty()));
    shell(cluster, r#"rm "$B/team/tree/holes""#);
    trash(cluster, "purge /team/tree/deep").ok();
    [purged, expired].into_iter().for_each(|inode| cluster.wait_until_purged(inode, PURGED));
    assert_eq!(names(cluster, "/"), 1);
    assert_eq!(shell(cluster, r#"cat "$A/team/outside""#), "shared\n");
    let minister = cluster.minister(1);
    wait::until_true(PURGED, "the metric counts the names that are left", || {
        cluster.metric(minister, r#"ministry_minister_trash_names{ministry="1"}"#) == 1.0
    });
}
