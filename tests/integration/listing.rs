//! Listings of very large directories: each name once, in constant memory, during other changes.
//!
//! `MINISTRY_ENTRIES` sets the number of entries.

use std::collections::HashSet;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Instant;

use futures::StreamExt;
use ministry_client::{Client, NewObject};
use ministry_tests::library::connect;
use ministry_tests::sizes::size;
use ministry_tests::{Cluster, Plan, Program};
use ministry_types::{Caller, InodeId};

use crate::{MINUTE, text};

/// Number of parallel creations.
const CALLERS: usize = 128;
/// Maximum growth in memory of a mount and a minister during a listing, whatever its size.
const GROWTH_MAX: u64 = 48 << 20;
/// Maximum memory of a mount that has cached all it can.
const MOUNT_BYTES_MAX: u64 = 300 << 20;
/// Maximum memory of the minister for each lease.
const LEASE_BYTES_MAX: u64 = 500;

fn entries() -> usize {
    size("MINISTRY_ENTRIES", 15_000, 1_000_000) as usize
}

/// Creates files `PREFIX0`, `PREFIX1`, ... with many parallel callers.
async fn make(client: &Client, directory: InodeId, prefix: &str, count: usize) {
    let one = |number: usize| async move {
        let name = format!("{prefix}{number}");
        let new = NewObject::file(0o644);
        client.create(&Caller::root(), directory, name.as_bytes(), new).await.unwrap();
    };
    futures::stream::iter((0..count).map(one)).buffer_unordered(CALLERS).collect::<()>().await;
}

/// Creates and removes names until `stop` is set. Returns their number.
async fn churn(client: &Client, directory: InodeId, stop: &AtomicBool) -> usize {
    let rounds = AtomicUsize::new(0);
    let one = |caller: usize| {
        let rounds = &rounds;
        async move {
            while !stop.load(Ordering::Relaxed) {
                let number = rounds.fetch_add(1, Ordering::Relaxed);
                let name = format!("comes-and-goes-{caller}-{number}");
                let new = NewObject::file(0o644);
                let root = Caller::root();
                client.create(&root, directory, name.as_bytes(), new).await.unwrap();
                client.unlink(&root, directory, name.as_bytes()).await.unwrap();
            }
        }
    };
    futures::future::join_all((0..4).map(one)).await;
    rounds.into_inner()
}

/// Lists through the mount. Each name must occur once, and all permanent ones must occur.
fn check_listing(folder: &Path, staying: usize) {
    let mut seen: HashSet<Vec<u8>> = HashSet::new();
    let mut stayed = 0;
    for entry in std::fs::read_dir(folder).unwrap() {
        let name = entry.unwrap().file_name().into_encoded_bytes();
        stayed += usize::from(name.starts_with(b"stays-"));
        let shown = String::from_utf8_lossy(&name).into_owned();
        assert!(seen.insert(name), "{shown} was listed twice");
    }
    assert_eq!(stayed, staying, "names that stayed");
}

fn timed(what: &str, work: impl FnOnce()) {
    let began = Instant::now();
    work();
    println!("{what}: {:.2} s", began.elapsed().as_secs_f64());
}

#[test]
fn a_large_directory_is_listed_whole_in_constant_memory_while_it_changes() {
    // Each further thread takes memory.
    let mut cluster = Cluster::with(Plan { threads: None, ..Plan::default() });
    let folder = cluster.mount(0).join("large");
    std::fs::create_dir(&folder).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = runtime.block_on(connect(&cluster, "library"));
    let directory = runtime.block_on(client.resolve(&Caller::root(), b"/large")).unwrap().inode;
    let count = entries();
    timed("creating", || runtime.block_on(make(&client, directory, "stays-", count)));
    let minister = cluster.minister(1);
    let mount_before = cluster.mount_process(0).memory();
    let minister_before = cluster.running(minister).memory();
    timed("listing", || check_listing(&folder, count));
    timed("ls -f", || {
        let list = format!("ls -f {} | wc -l", text(&folder));
        let out = Program::script(&list).within(5 * MINUTE).ok();
        assert_eq!(out.trim(), (count + 2).to_string());
    });
    let mount_grown = cluster.mount_process(0).memory().saturating_sub(mount_before);
    let minister_grown = cluster.running(minister).memory().saturating_sub(minister_before);
    println!("grown by KiB: mount {}, minister {}", mount_grown >> 10, minister_grown >> 10);
    assert!(mount_grown < GROWTH_MAX, "the mount grew by {mount_grown} bytes");
    assert!(minister_grown < GROWTH_MAX, "the minister grew by {minister_grown} bytes");
    timed("stat of each", || {
        std::fs::read_dir(&folder)
            .unwrap()
            .for_each(|entry| _ = entry.unwrap().metadata().unwrap());
    });
    let leases = cluster.metric(minister, "ministry_minister_leased_inodes");
    let minister_grown = cluster.running(minister).memory().saturating_sub(minister_before);
    let mount = cluster.mount_process(0).memory();
    println!(
        "the mount has {} MiB; the minister grew by {} KiB, with {leases} leases",
        mount >> 20,
        minister_grown >> 10
    );
    assert!(mount < MOUNT_BYTES_MAX, "the mount has {mount} bytes");
    let gated = cluster.add_mount_with("kernel_cache=full");
    for (place, entry) in std::fs::read_dir(cluster.mount(gated).join("large")).unwrap().enumerate()
    {
        let path = entry.unwrap().path();
        assert!(path.is_file());
        // Each of these costs a round trip.
        assert!(place % 16 != 0 || !path.with_extension("absent").exists());
    }
    let mount = cluster.mount_process(gated).memory();
    println!("the mount with gates has {} MiB", mount >> 20);
    assert!(mount < MOUNT_BYTES_MAX, "the mount with gates has {mount} bytes");
    cluster.unmount_last();
    assert!(minister_grown < GROWTH_MAX + leases as u64 * LEASE_BYTES_MAX);
    // Names are created and removed meanwhile; permanent names must still be listed once.
    let stop = Arc::new(AtomicBool::new(false));
    let churner = runtime.spawn({
        let (client, stop) = (client.clone(), Arc::clone(&stop));
        async move { churn(&client, directory, &stop).await }
    });
    for _ in 0..3 {
        timed("listing while it changes", || check_listing(&folder, count));
    }
    stop.store(true, Ordering::Relaxed);
    let rounds = runtime.block_on(churner).unwrap();
    assert!(rounds > 10, "nothing changed meanwhile: {rounds}");
    println!("{rounds} names came and went");
    runtime.block_on(client.shutdown()).ok();
    cluster.assert_all_run();
}
