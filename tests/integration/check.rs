//! `ministryctl check` finds each kind of damage. The simulation shows that it raises no false alarm.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::ops::ControlFlow;
use std::os::unix::fs::{MetadataExt, symlink};

use ministry_storage::RocksKv;
use ministry_tests::{Cluster, Plan, Program, tree, wait};
use ministry_types::kv::{Batch, Kv, KvRead};
use serde_json::Value;

use crate::MINUTE;

// Tags of stored records.
const INODE: u8 = 0x10;
const CONTENT: u8 = 0x11;
const ENTRY: u8 = 0x12;
const BACKLINK: u8 = 0x13;

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

fn state(cluster: &Cluster, node: usize) -> RocksKv {
    RocksKv::open(&cluster.data(node).join("state")).unwrap()
}

/// Returns the records of both ministries.
fn records(state: &RocksKv) -> Records {
    let mut found = Records::new();
    let mut visit = |key: &[u8], value: &[u8]| {
        found.insert(key.to_vec(), value.to_vec());
        ControlFlow::Continue(())
    };
    state.scan(&1u64.to_be_bytes(), &3u64.to_be_bytes(), &mut visit).unwrap();
    found
}

fn select(records: &Records, tag: u8, inode: u64) -> Records {
    let mut found = records.clone();
    found.retain(|key, _| key[8] == tag && key[9..].starts_with(&inode.to_be_bytes()));
    found
}

/// Returns the output, and the kind and inode of each defect.
fn check(cluster: &Cluster, arguments: &[&str], code: i32) -> (Value, BTreeSet<(String, u64)>) {
    let ended = cluster.ctl(&["--json", "check"]).args(arguments).run();
    assert_eq!(ended.status.code(), Some(code), "{ended}");
    let out: Value = serde_json::from_str(&ended.out).unwrap();
    let defect =
        |of: &Value| (of["kind"].as_str().unwrap().to_owned(), of["inode"].as_u64().unwrap());
    let defects = out["damage"].as_array().unwrap().iter().map(defect).collect();
    (out, defects)
}

/// Makes all changes durable, and lets the clerks apply them.
fn settle(cluster: &Cluster) {
    cluster.plain_ctl().arg("sync").arg(cluster.mount(0)).ok();
    cluster.wait_until_healthy();
    cluster.wait_until_applied();
}

const TREE: &str = "
    mkdir -p bad good/deep outer/inner emptied one two renamed
    for name in bad/dangling bad/unlinked bad/sound short garbled emptied/nameless one/twice renamed/before \
        far/remote far/fine; do echo text >$name; done
    for name in missing purged truncated replica good/large; do head -c 9000 /dev/urandom >$name; done
    ln one/twice two/; mv far/remote bad/; mv far/fine good/deep/";

/// Damages the state of a stopped node, partly with `old` records as after a revival.
fn plant(state: &RocksKv, old: &Records, inode: impl Fn(&str) -> u64) {
    let (now, mut batch) = (records(state), Batch::default());
    let removed = [
        (INODE, "bad/dangling"),
        (INODE, "bad/remote"),
        (BACKLINK, "bad/unlinked"),
        (CONTENT, "short"),
        (ENTRY, "emptied"),
        (ENTRY, "two"),
    ];
    for (tag, name) in removed {
        select(&now, tag, inode(name)).into_keys().for_each(|key| batch.delete(key));
    }
    let restored = [
        (INODE, inode("truncated")),
        (INODE, inode("purged")),
        (BACKLINK, inode("purged")),
        (ENTRY, 1),
        (INODE, inode("outer/inner")),
        (ENTRY, inode("outer")),
    ];
    for (key, value) in restored.into_iter().flat_map(|(tag, of)| select(old, tag, of)) {
        batch.put(key, value);
    }
    select(&now, INODE, inode("garbled")).into_keys().for_each(|key| batch.put(key, vec![0xff]));
    for (key, mut entry) in select(&now, ENTRY, inode("renamed")) {
        // The first letter, after the format and the length.
        entry[2] ^= 1;
        batch.put(key, entry);
    }
    state.write(batch).and_then(|()| state.flush()).unwrap();
}

const PLANTED: [(&str, &str); 20] = [
    ("dangling_name", "bad/dangling"),
    ("dangling_name", "bad/remote"),
    ("missing_backlink", "bad/unlinked"),
    ("wrong_count", "bad/unlinked"),
    ("bad_record", "short"),
    ("bad_record", "garbled"),
    ("bad_record", "renamed/before"),
    ("unreachable", "emptied/nameless"),
    ("wrong_count", "emptied"),
    ("stale_backlink", "one/twice"),
    ("wrong_count", "two"),
    ("data_missing", "missing"),
    ("data_purged", "purged"),
    ("data_truncated", "truncated"),
    ("loop", "outer"),
    ("missing_backlink", "outer"),
    ("missing_backlink", "outer/inner"),
    ("wrong_count", "outer"),
    ("wrong_count", "outer/inner"),
    ("wrong_count", ""),
];

#[test]
fn each_kind_of_damage_is_found_and_the_advice_works() {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let top = cluster.mount(0).to_owned();
    cluster.add_ministries(&["far"]);
    Program::script(TREE).dir(&top).ok();
    let number = |name| fs::metadata(top.join(name)).unwrap().ino();
    let inodes = BTreeMap::from(PLANTED.map(|(_, name)| (name, number(name))));
    let (replica, renamed) = (number("replica"), number("renamed"));
    let defects = |planted: &[(&str, &str)]| {
        BTreeSet::from_iter(planted.iter().map(|(kind, name)| ((*kind).to_owned(), inodes[name])))
    };
    settle(&cluster);
    assert_eq!(check(&cluster, &[], 0).0["objects"], 5);

    let cut =
        cluster.objects_of(replica).into_iter().find(|at| at.starts_with(cluster.data(2))).unwrap();
    let content = fs::read(&cut).unwrap();
    fs::write(&cut, "").unwrap();
    let (out, found) = check(&cluster, &[], 1);
    assert_eq!(found, [("replica_missing".to_owned(), replica)].into());
    assert_eq!(out["damage"][0]["detail"], format!("at node {}", &cluster.id(2)[..8]));
    fs::write(&cut, content).unwrap();

    cluster.stop_node(2);
    let old = records(&state(&cluster, 2));
    cluster.start_all();
    cluster.wait_until_healthy();

    let changes = "rm purged; echo new >truncated; mv outer/inner .; mv outer inner/";
    Program::script(changes).dir(&top).ok();
    cluster.wait_until_purged(inodes["purged"], MINUTE);
    settle(&cluster);
    (0..3).for_each(|node| cluster.stop_node(node));
    let inode = |name: &str| if name == "renamed" { renamed } else { inodes[name] };
    (0..3).for_each(|node| plant(&state(&cluster, node), &old, inode));
    for data in cluster.objects_of(inodes["missing"]) {
        fs::remove_file(data.with_extension("sum")).and(fs::remove_file(data)).unwrap();
    }
    cluster.start_all();
    assert_eq!(check(&cluster, &[], 1).1, defects(&PLANTED));
    let (out, found) = check(&cluster, &["/bad"], 1);
    assert_eq!(found, defects(&PLANTED[..3]), "a walk follows no damaged name");
    assert_eq!(out["damage"][1]["path"], "/bad/remote");
    assert_eq!(check(&cluster, &[top.join("good").to_str().unwrap()], 0).0["inodes"], 4);
    let page = cluster.ctl(&["check", "--limit", "3"]).fails().out;
    assert!(page.contains("dangling_name (2)") && page.contains("not listed"), "{page}");

    let fresh = cluster.add_mount();
    let advice =
        "rm missing purged truncated; cp -a bad copy || true; cat copy/sound copy/unlinked";
    assert_eq!(Program::script(advice).dir(cluster.mount(fresh)).ok(), "text\ntext\n");
    cluster.ctl(&["rm", "--fs-path", "/bad"]).ok();
    cluster.plain_ctl().arg("sync").arg(cluster.mount(fresh)).ok();
    assert_eq!(check(&cluster, &[], 1).1, defects(&[&PLANTED[3..11], &PLANTED[14..]].concat()));
}

#[test]
fn all_is_counted_once_and_what_does_not_answer_is_reported() {
    const FILES: u64 = 2_100;
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let wide = cluster.mount(0).join("wide");
    fs::create_dir(&wide).unwrap();
    // More than a page.
    (0..FILES).for_each(|name| symlink("target", wide.join(name.to_string())).unwrap());
    File::create(wide.join("sparse")).unwrap().set_len(1 << 40).unwrap();
    fs::write(wide.join("large"), tree::bytes(1, 300_000)).unwrap();
    settle(&cluster);
    for (path, inodes) in [("/", FILES + 4), ("/wide", FILES + 3), ("/wide/large", 1)] {
        let (out, _) = check(&cluster, &[path], 0);
        assert_eq!([&out["inodes"], &out["names"]], [inodes, inodes - 1], "{out}");
    }
    assert!(cluster.ctl(&["check", "/nothing"]).fails().err.contains("/nothing"));
    (1..3).for_each(|node| cluster.kill_node(node));
    wait::until_true(MINUTE, "the last node leads no ministry", || {
        cluster.metric(0, r#"ministry_raft_is_leader{group="1"}"#) == 0.0
    });
    let (out, _) = check(&cluster, &["--timeout", "1s"], 5);
    assert_eq!(out["unchecked"][0], "ministry 1 does not answer");
}
