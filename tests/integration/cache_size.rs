//! The data cache of a mount follows the available memory.

use std::fs::File;
use std::os::unix::fs::FileExt;

use ministry_tests::program::Program;
use ministry_tests::{Cluster, Plan, wait};

use crate::{MINUTE, text};

const MIB: u64 = 1 << 20;
/// More than the cache of a library client holds.
const SIZE: u64 = 80 * MIB;

/// Reads a file in calls that cross the buffers of the cache. Returns the bytes that storage has sent.
fn fetched(cluster: &Cluster, file: &File, content: &[u8]) -> u64 {
    let name = "ministry_storekeeper_bytes_total{direction=\"out\"}";
    let sent = || (0..cluster.nodes()).map(|node| cluster.metric(node, name) as u64).sum::<u64>();
    let (before, mut buffer) = (sent(), vec![0; 300_000]);
    for (number, part) in content.chunks(buffer.len()).enumerate() {
        let offset = (number * buffer.len()) as u64;
        let length = file.read_at(&mut buffer, offset).unwrap();
        assert!(buffer[..length] == *part, "other bytes at {offset}");
    }
    sent() - before
}

#[test]
fn a_large_file_is_fetched_once_and_its_memory_returns_when_others_need_it() {
    // Each further thread takes memory.
    let mut cluster = Cluster::with(Plan { nodes: 3, threads: None, ..Plan::default() });
    // Only the mount namespace of this test sees it.
    let path = cluster.top().join("meminfo");
    let meminfo = File::create(&path).unwrap();
    let set_available = |kib: u64| {
        let table = format!("MemTotal: 8000000 kB\nMemAvailable: {kib:8} kB\n");
        meminfo.write_all_at(table.as_bytes(), 0).unwrap();
    };
    set_available(7_000_000);
    Program::new("mount").args(["-n", "--bind", text(&path), "/proc/meminfo"]).ok();

    let written = File::create(cluster.mount(0).join("file")).unwrap();
    let mut content = vec![0; SIZE as usize];
    for end in (MIB..=SIZE).step_by(MIB as usize) {
        content[end as usize - 8..end as usize].copy_from_slice(&end.to_be_bytes());
        written.write_all_at(&end.to_be_bytes(), end - 8).unwrap();
    }
    written.sync_all().unwrap();
    drop(written);

    let mounts = [cluster.add_mount(), cluster.add_mount_with("cache_size=100M")];
    let files = mounts.map(|mount| File::open(cluster.mount(mount).join("file")).unwrap());
    for file in &files {
        assert!(fetched(&cluster, file, &content) >= SIZE);
        // The writer may have had its lease during the first reads.
        wait::until_true(MINUTE, "all is cached", || fetched(&cluster, file, &content) == 0);
    }
    let full = cluster.mount_process(mounts[0]).memory();
    set_available(1_000_000);
    wait::until_true(MINUTE, "the mount gives its memory back", || {
        cluster.mount_process(mounts[0]).memory() + 50 * MIB < full
    });
    assert!(fetched(&cluster, &files[0], &content) > SIZE / 2);
    assert_eq!(fetched(&cluster, &files[1], &content), 0, "a size that was set stays");
}
