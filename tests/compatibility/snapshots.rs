//! The snapshots in the data folders, with their versions and shadows.

use std::fs;
use std::path::Path;
use std::time::Duration;

use ministry_tests::{Cluster, wait};
use ministry_types::InodeId;

use crate::folders::{CONTENTS, run};
use crate::script;

/// The folder with the listing of each volume at the time of each snapshot.
pub const RECORDS: &str = "snapshots";
/// The volume that is added before each fixture is packed. They are in different pools.
const VOLUMES: [(&str, &str); 2] = [("stopped", "past"), ("killed", "part/past")];
/// The snapshots that stay, the oldest first. One node misses the last.
const NAMES: [&str; 3] = ["pinned", "second", "late"];
/// A snapshot shows other inode numbers and access times.
const ATTRIBUTES: &str = "
    find . -print0 | sort -z | xargs -0 stat -c '%n %f %u:%g %h %s %t:%T %.9Y %.9Z'
    find . -print0 | sort -z | xargs -0 getfattr -h -d -m - -e hex";
/// Each round saves blocks that the earlier ones have not.
const CHANGES: &str = r#"
    at() { echo "round $ROUND" | dd of="$1" bs=1M seek="$2" oflag=seek_bytes conv=notrunc status=none; }
    at chunked $((ROUND * 20000))
    at chunked 100
    at punched $((ROUND * 4096))
    at tree/small-9 "$ROUND"
    truncate -s $((50000 - ROUND * 7000)) shortened
    fallocate --punch-hole --offset $((200000 + ROUND * 9000)) --length 9000 chunked
    seq $((ROUND * 3000)) >"new-$ROUND"
    seq $((ROUND * 2000)) >rewritten
    rm -f "new-$((ROUND - 1))"
    setfattr -n user.round -v "$ROUND" chunked tree
    mv tree/deep* "tree/deep-$ROUND"
    sync chunked punched shortened rewritten tree/small-9 "new-$ROUND" tree ."#;

fn volumes_of(fixture: &str) -> impl DoubleEndedIterator<Item = (&'static str, &'static str)> {
    VOLUMES.into_iter().take(1 + VOLUMES.iter().position(|(name, _)| *name == fixture).unwrap())
}

fn change(cluster: &Cluster, volume: &str, round: u32) {
    let folder = cluster.mount(0).join(volume);
    script::on_mount(cluster, CHANGES).env("ROUND", round.to_string()).dir(&folder).ok();
}

fn take(cluster: &Cluster, (fixture, volume): (&str, &str), name: &str) {
    let name = format!("{fixture}-{name}");
    for (kind, script) in [("attributes", ATTRIBUTES), ("contents", CONTENTS)] {
        let listing = run(&cluster.mount(0).join(volume), script);
        fs::write(cluster.top().join(RECORDS).join(format!("{name}.{kind}")), listing).unwrap();
    }
    cluster.ctl(&["snapshot", "create", &format!(":/{volume}"), &name]).ok();
}

/// Deletes a snapshot, and waits until a shadow of it is gone.
fn delete(cluster: &Cluster, volume: &str, name: &str) {
    let before = shadows(cluster);
    cluster.ctl(&["snapshot", "delete", &format!(":/{volume}"), name]).ok();
    wait::until_true(Duration::from_secs(60), "a shadow is pruned", || shadows(cluster) < before);
}

fn shadows(cluster: &Cluster) -> usize {
    let is_shadow = |object: &Path| {
        let name = object.file_name().unwrap().to_str().unwrap();
        InodeId(u64::from_str_radix(&name[..16], 16).unwrap()).is_shadow()
    };
    cluster.objects().iter().filter(|object| is_shadow(object)).count()
}

/// Adds a volume with snapshots, while all nodes run.
pub fn fill(cluster: &Cluster, fixture: &str) {
    let own @ (_, volume) = volumes_of(fixture).next_back().unwrap();
    let place = format!(":/{volume}");
    fs::create_dir_all(cluster.top().join(RECORDS)).unwrap();
    fs::create_dir(cluster.mount(0).join(volume)).unwrap();
    run(&cluster.mount(0).join(volume), include_str!("folders.sh"));
    for (round, name) in (1..).zip([NAMES[0], "deleted", NAMES[1]]) {
        take(cluster, own, name);
        change(cluster, volume, round);
    }
    cluster.ctl(&["snapshot", "pin", &place, &format!("{fixture}-pinned")]).ok();
    delete(cluster, volume, &format!("{fixture}-deleted"));
    cluster.ctl(&["snapshot", "schedule", &place, "--every", "365d", "--keep", "7"]).ok();
}

/// Adds the snapshot and the shadows that one node misses.
pub fn fill_late(cluster: &Cluster, fixture: &str) {
    let own = volumes_of(fixture).next_back().unwrap();
    take(cluster, own, NAMES[2]);
    change(cluster, own.1, 4);
}

fn assert_listing(cluster: &Cluster, folder: &Path, file: &str, script: &str) {
    let listing = (&*format!("{RECORDS}/{file}"), script);
    crate::folders::assert_listing(cluster, folder, listing);
}

/// Reads a snapshot of each volume out of the folders, while no node runs.
pub fn check_rescue(cluster: &Cluster, fixture: &str) {
    for (fixture, _) in volumes_of(fixture) {
        let name = format!("{fixture}-pinned");
        let target = cluster.scratch().join(&name);
        let rescue = cluster.ministryd(&["rescue", "--snapshot", &name, "--to"]).arg(&target);
        rescue.arg("--from").args([cluster.data(2), cluster.data(0)]).ok();
        assert_listing(cluster, &target, &format!("{name}.contents"), CONTENTS);
    }
}

fn assert_kept(cluster: &Cluster, volume: &str, name: &str) {
    let folder = cluster.mount(0).join(volume).join(".snapshots").join(name);
    for (kind, script) in [("attributes", ATTRIBUTES), ("contents", CONTENTS)] {
        assert_listing(cluster, &folder, &format!("{name}.{kind}"), script);
    }
}

/// Reads all snapshots.
pub fn assert_all_kept(cluster: &Cluster, fixture: &str) {
    for (fixture, volume) in volumes_of(fixture) {
        NAMES.iter().for_each(|name| assert_kept(cluster, volume, &format!("{fixture}-{name}")));
    }
}

/// Reads all snapshots, also after new changes and a deletion. Leaves the same contents.
pub fn check(cluster: &Cluster, fixture: &str) {
    for (fixture, volume) in volumes_of(fixture) {
        let (top, place) = (cluster.mount(0).join(volume), format!(":/{volume}"));
        let names = NAMES.map(|name| format!("{fixture}-{name}"));
        // Into the shadow that the release has begun, before a cache has its blocks.
        let overwrite = r#"cp chunked "$TOP/was"
            for source in /dev/zero "$TOP/was"; do
                dd if="$source" of=chunked bs=4k count=70 conv=notrunc,fsync status=none
            done"#;
        script::on_mount(cluster, overwrite).dir(&top).ok();
        assert_kept(cluster, volume, &names[2]);
        assert_kept(cluster, volume, &names[1]);
        // The oldest one then gets the blocks that it has shared with this one.
        delete(cluster, volume, &names[1]);
        assert_kept(cluster, volume, &names[0]);
        let refused = cluster.ctl(&["snapshot", "delete", &place, &names[0]]).fails();
        assert!(refused.err.contains("is pinned"), "{refused}");
        let schedules = &cluster.json(&["snapshot", "list", &place])["schedules"];
        assert_eq!(schedules[0]["keep"], 7, "{schedules}");
    }
}
