//! Clusters with cold files: in an erasure code, which needs four nodes, and in a bucket.
//!
//! One node of each has stopped, and the others were killed. The fixture of the bucket also has its objects.

use std::fs;
use std::path::Path;

use ministry_tests::bucket::{BUCKET, Bucket, ENDPOINT};
use ministry_tests::tiers::{PATIENCE, fragments, status, tier};
use ministry_tests::{Cluster, Plan, wait};

use crate::certificates;
use crate::folders::{CONTENTS, assert_intact, assert_listing, isolate, run, start_stored};
use crate::release::Release;

/// Encrypted pieces do not compress, so segments and files are small. Only `whole` has more than one encrypted frame.
const SEGMENT_BYTES: u64 = 128 << 10;
/// The name of the tier, and of the folder with the objects of a bucket.
const TIER: &str = "archive";
const LIVE: (&str, &str) = ("contents.txt", CONTENTS);
const SNAPSHOT: (&str, &str) = ("snapshot.txt", CONTENTS);

const FILES: &str = "
    for name in whole thawed cut replaced removed; do seq -f \"$name %g\" 9000 >$name; done
    truncate -s 70000 whole; truncate -s 12000 thawed cut replaced removed
    seq 2000 | dd of=holes bs=4k seek=2 status=none
    seq 2000 | dd of=holes bs=4k seek=40 status=none
    sync * .";
/// Leaves garbage, because no snapshot has the file.
const BEFORE_SNAPSHOT: &str = "rm removed; sync .";
/// Leaves a retired record, a record with a cut, and records that only the snapshot reads.
const AFTER_SNAPSHOT: &str = "
    printf changed | dd of=thawed bs=1 seek=100 conv=notrunc status=none
    truncate -s 7000 cut; truncate -s 20000 cut
    echo new >replaced
    sync * .";
/// Changes cold bytes that the release has stored.
const CHANGES: &str = "
    printf again | dd of=whole bs=1 seek=35000 conv=notrunc status=none
    truncate -s 5000 cut
    echo more >>holes
    sync * .";

fn fill(cluster: &mut Cluster, place: &str) {
    let mount = cluster.mount(0).to_owned();
    tier(cluster, &format!("create {TIER} {place} --test-segment-bytes {SEGMENT_BYTES}")).ok();
    run(&mount, FILES);
    tier(cluster, &format!("set :/ {TIER} --after 0s --wait")).ok();
    assert_cold(cluster, &["whole", "thawed", "cut", "replaced", "removed", "holes"]);
    // From now on nothing cools by itself.
    tier(cluster, &format!("set :/ {TIER} --after 3660d")).ok();
    run(&mount, BEFORE_SNAPSHOT);
    wait::until_true(PATIENCE, "the tier has garbage", || {
        status(cluster)["garbage_bytes"].as_u64() > Some(0)
    });
    cluster.ctl(&["snapshot", "create", ":/", "cold"]).ok();
    fs::write(cluster.top().join(SNAPSHOT.0), run(&mount, CONTENTS)).unwrap();
    run(&mount, AFTER_SNAPSHOT);
    fs::write(cluster.top().join(LIVE.0), run(&mount, CONTENTS)).unwrap();
    cluster.unmount_last();
    cluster.stop_node(0);
    cluster.kill_all(true);
    certificates::save_authority(cluster);
}

fn pack(cluster: &Cluster, name: &str, further: &[&str]) {
    let members = ["nodes", "clients", "admin", certificates::AUTHORITY, LIVE.0, SNAPSHOT.0];
    Release::next().pack(name, cluster.top(), &[&members[..], further].concat());
}

fn assert_cold(cluster: &Cluster, names: &[&str]) {
    for name in names {
        let place = cluster.json(&["where", &format!(":/{name}")]);
        assert!(place["cold_bytes"][TIER].as_u64() > Some(0), "{place}");
    }
}

/// `keys` is the folder with the keys of the bucket.
fn check(cluster: &mut Cluster, nodes: usize, keys: &Path) {
    let rescued = cluster.scratch().join("rescued");
    let rescue = cluster.ministryd(&["rescue", "--tier-keys"]).arg(keys).arg("--to").arg(&rescued);
    rescue.arg("--from").args((0..nodes).map(|node| cluster.data(node))).ok();
    assert_listing(cluster, &rescued, LIVE);

    certificates::renew(cluster.top());
    (0..nodes).for_each(|node| cluster.set(node, "tier_keys", &format!("{keys:?}")));
    start_stored(cluster, nodes);
    cluster.add_mount_with("cache=none");
    let (mount, snapshot) = (cluster.mount(0).to_owned(), cluster.mount(0).join(".snapshots/cold"));
    assert_cold(cluster, &["whole", "cut", "holes"]);
    assert_listing(cluster, &mount, LIVE);
    assert_listing(cluster, &snapshot, SNAPSHOT);
    tier(cluster, &format!("check {TIER} --read")).ok();

    run(&mount, CHANGES);
    let expected = run(&rescued, &format!("{CHANGES}\n{CONTENTS}"));
    fs::write(cluster.top().join(LIVE.0), expected).unwrap();
    assert_listing(cluster, &mount, LIVE);
    assert_listing(cluster, &snapshot, SNAPSHOT);
}

#[test]
fn files_in_an_erasure_code_are_read_changed_and_decoded_from_their_parity() {
    isolate();
    for release in Release::since_level(4) {
        let mut cluster = Cluster::bare();
        release.unpack_into("coded", cluster.top());
        let keys = cluster.scratch();
        check(&mut cluster, 4, &keys);
        cluster.wait_until_healthy();
        assert_intact(&mut cluster);
        drop(cluster);

        // The first two fragments of each piece have its data.
        let cluster = Cluster::bare();
        release.unpack_into("coded", cluster.top());
        let remove = r"find nodes/*/chunks/fragments -type f -name '*.[01]' -print -delete";
        assert_ne!(run(cluster.top(), remove), "");
        let rescued = cluster.scratch().join("rescued");
        let rescue = cluster.ministryd(&["rescue", "--snapshot", "cold", "--to"]).arg(&rescued);
        rescue.arg("--from").args((0..4).map(|node| cluster.data(node))).ok();
        assert_listing(&cluster, &rescued, SNAPSHOT);
    }
}

#[test]
fn files_in_a_bucket_are_read_and_changed() {
    for release in Release::since_level(4) {
        let bucket = Bucket::start();
        let mut cluster = Cluster::bare();
        release.unpack_into("bucket", cluster.top());
        let objects = cluster.top().join(TIER);
        for key in run(&objects, r"find . -type f -printf '%P\n'").lines() {
            bucket.set(key, Some(&fs::read(objects.join(key)).unwrap()));
        }
        bucket.grant(TIER, "owner");
        check(&mut cluster, 3, &bucket.keys());
    }
}

#[test]
#[ignore = "for a new release"]
fn write_fixture() {
    isolate();
    let mut cluster = Cluster::with(Plan { nodes: 4, ..Plan::default() });
    fill(&mut cluster, "--code 2+2");
    assert!(!fragments(&cluster).is_empty());
    pack(&cluster, "coded", &[]);
    drop(cluster);

    let bucket = Bucket::start();
    bucket.grant(TIER, "owner");
    let mut cluster = bucket.cluster(Plan { nodes: 3, ..Plan::default() });
    fill(&mut cluster, &format!("--bucket s3://{BUCKET}/ministry --endpoint {ENDPOINT}"));
    for key in bucket.list("") {
        let file = cluster.top().join(TIER).join(&key);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(file, bucket.get(&key)).unwrap();
    }
    // The setting names a folder of this machine.
    run(cluster.top(), "sed -i /^tier_keys/d nodes/*/ministryd.toml");
    pack(&cluster, "bucket", &[TIER]);
}
