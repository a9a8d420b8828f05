//! A file that outgrows its inode keeps its synced content when all disks lose power.

use std::fs::{self, File};
use std::io::Write;

use ministry_tests::loop_disk::LoopDisk;
use ministry_tests::{Cluster, Plan};

#[test]
fn synced_content_survives_the_move_out_of_the_inode() {
    let mut cluster =
        Cluster::with(Plan { nodes: 3, mounts: 2, loop_disks: true, ..Plan::default() });
    cluster.wait_until_healthy();
    let names = ["synced-here/file", "synced-there/file"];
    for (mount, name) in names.iter().enumerate() {
        let path = cluster.mount(0).join(name);
        fs::create_dir(path.parent().unwrap()).unwrap();
        let mut file = File::create(&path).unwrap();
        file.write_all(b"synced").unwrap();
        File::open(cluster.mount(mount).join(name)).unwrap().sync_all().unwrap();
        file.write_all(&[1; 10_000]).unwrap();
        // The log now says that the content is in a chunk.
        File::open(path.parent().unwrap()).unwrap().sync_all().unwrap();
    }
    cluster.disks().iter().for_each(LoopDisk::fail);
    cluster.kill_all(true);
    cluster.disks().iter().for_each(LoopDisk::recover);
    cluster.start_all();
    let mount = cluster.add_mount();
    for name in names {
        assert!(
            fs::read(cluster.mount(mount).join(name)).unwrap().starts_with(b"synced"),
            "{name}"
        );
    }
}
