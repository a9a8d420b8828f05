//! Nodes on each tested file system, when it is full or has failed.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use ministry_storage::disk::usage_of;
use ministry_storage::{Disk, RealDisk};
use ministry_tests::loop_disk::{FileSystem, LoopDisk};
use ministry_tests::{Cluster, Plan, Program, sandbox, tree, wait};
use rustix::fs::FallocateFlags;

use crate::{MINUTE, healthy};

const MIB: u64 = 1 << 20;
/// XFS needs 300 MiB.
const DISK: u64 = 400 * MIB;

fn plan() -> Plan {
    Plan { nodes: 3, disk_bytes: Some(DISK), ..Plan::default() }
}

fn cluster_on(file_system: FileSystem) -> Cluster {
    Cluster::with(Plan { loop_disks: true, file_system, ..plan() })
}

fn available(data: &Path) -> u64 {
    rustix::fs::syncfs(File::open(data).unwrap()).unwrap();
    usage_of(data).unwrap().available
}

/// Takes the space of a disk as another program would, except for about `left` bytes.
fn occupy(data: &Path, left: u64) -> File {
    let file = File::options().create_new(true).append(true).open(data.join("other")).unwrap();
    let bytes = available(data) - left;
    rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes).unwrap();
    file
}

fn occupy_all(data: &Path) {
    let mut file = occupy(data, 2 * MIB);
    // A sync returns what the file system had set aside for the writes.
    for _ in 0..3 {
        while file.write_all(&[1; 4096]).is_ok() {}
        available(data);
    }
}

fn synced_file(path: &Path, content: &[u8]) -> File {
    let mut file = File::create_new(path).unwrap();
    file.write_all(content).and_then(|()| file.sync_all()).unwrap();
    file
}

/// Fills the disks of killed nodes with `fill`, which creates `other`.
fn starts_and_removes(mut cluster: Cluster, fill: fn(&Path)) {
    let (mount, content) = (cluster.mount(0).to_owned(), tree::bytes(1, 2 * MIB as usize));
    let removed = synced_file(&mount.join("removed"), &content).metadata().unwrap().ino();
    synced_file(&mount.join("kept"), &content);
    cluster.kill_all(false);
    (0..3).for_each(|node| fill(&cluster.data(node)));

    // The second start finds no spare.
    for _ in 0..2 {
        cluster.kill_all(false);
        cluster.start_all();
    }
    assert_eq!(cluster.objects_of(removed).len(), 3);
    fs::remove_file(mount.join("removed")).unwrap();
    wait::until_true(MINUTE, "the data is removed", || cluster.objects_of(removed).is_empty());
    let fresh = cluster.add_mount();
    assert!(fs::read(cluster.mount(fresh).join("kept")).unwrap() == content);

    for node in 0..3 {
        assert!(!cluster.data(node).join("spare").exists());
        Program::new("rm").arg("-r").arg(cluster.data(node).join("other")).ok();
    }
    let has_spare = |data: &Path| {
        let space = data.join("spare/space").metadata();
        available(data) > DISK / 4
            && space.is_ok_and(|of| of.blocks() * 512 > DISK / 32 && of.len() == 0)
    };
    wait::until_true(MINUTE, "the spares are back", || {
        (0..3).all(|node| has_spare(&cluster.data(node)))
    });
    healthy(&mut cluster);
}

#[test]
fn nodes_start_and_remove_files_on_a_full_ext4() {
    let cluster = cluster_on(FileSystem::Ext4);
    starts_and_removes(cluster, occupy_all);
}

#[test]
fn nodes_start_and_remove_files_on_a_full_xfs() {
    let cluster = cluster_on(FileSystem::Xfs);
    starts_and_removes(cluster, occupy_all);
}

#[test]
fn nodes_start_and_remove_files_on_a_full_btrfs() {
    let cluster = cluster_on(FileSystem::Btrfs);
    starts_and_removes(cluster, occupy_all);
}

#[test]
fn nodes_start_and_remove_files_without_free_inodes() {
    starts_and_removes(Cluster::with(plan()), |data| {
        Program::new("mount").args(["-o", "remount,nr_inodes=1000"]).arg(data).ok();
        fs::create_dir(data.join("other")).unwrap();
        for number in 0..rustix::fs::statvfs(data).unwrap().f_favail {
            File::create_new(data.join(format!("other/{number}"))).unwrap();
        }
    });
}

/// Overwrites most of a file, while the disks of the nodes that `is_full` selects have little more than their reserve.
/// It gets whether a node is the file's master.
fn overwrites_leave_the_reserve(is_full: fn(bool) -> bool) {
    const FILE_MIB: u64 = 40;
    let mut cluster = cluster_on(FileSystem::Btrfs);
    let path = cluster.mount(0).join("file");
    let file = synced_file(&path, &vec![1; (FILE_MIB * MIB) as usize]);
    let place = cluster.json(&["where", "--fs-path", "/file"]);
    let master = cluster.node_of(place["chunks"][0]["replicas"][0]["node"].as_str().unwrap());
    let full = (0..3).filter(|node| is_full(*node == master));
    let full = Vec::from_iter(full.map(|node| cluster.data(node)));
    let reserve = usage_of(&full[0]).unwrap().reserve();
    full.iter().for_each(|data| drop(occupy(data, reserve + 4 * MIB)));

    // btrfs keeps a whole extent while one of its blocks is in use. The program goes on after each refusal.
    let part = vec![2; (MIB - 4096) as usize];
    let mut results = Vec::from_iter((0..FILE_MIB).map(|at| file.write_all_at(&part, at * MIB)));
    results.push(file.sync_all());
    let errors = Vec::from_iter(results.into_iter().filter_map(Result::err));
    let is_no_space = |error: &io::Error| error.kind() == io::ErrorKind::StorageFull;
    assert!(!errors.is_empty() && errors.iter().all(is_no_space), "{errors:?}");
    cluster.assert_all_run();
    wait::until_true(MINUTE, "the replicas are equal", || {
        let replicas = cluster.objects_of(file.metadata().unwrap().ino());
        let replicas = Vec::from_iter(replicas.iter().map(|path| fs::read(path).unwrap()));
        replicas[0] == replicas[1] && replicas[1] == replicas[2]
    });
    for data in &full {
        let left = available(data);
        println!("{left} bytes are left after {} refusals", errors.len());
        assert!(left > reserve / 4 * 3, "{left} bytes of a reserve of {reserve} are left");
    }

    drop(file);
    cluster.kill_all(false);
    cluster.start_all();
    fs::remove_file(&path).unwrap();
    let has_room = || full.iter().all(|data| available(data) > reserve + FILE_MIB * MIB / 2);
    wait::until_true(MINUTE, "the room comes back", has_room);
    let again = synced_file(&path, &part);
    again.write_all_at(&part, 0).and_then(|()| again.sync_all()).unwrap();
    healthy(&mut cluster);
}

#[test]
fn overwrites_leave_the_reserve_of_btrfs() {
    overwrites_leave_the_reserve(|_| true);
}

#[test]
fn overwrites_leave_the_reserve_of_btrfs_at_the_master_alone() {
    overwrites_leave_the_reserve(|is_master| is_master);
}

#[test]
fn overwrites_leave_the_reserve_of_btrfs_at_the_slaves_alone() {
    overwrites_leave_the_reserve(|is_master| !is_master);
}

#[test]
fn a_node_that_returns_to_overwritten_files_leaves_the_reserve_of_btrfs() {
    let mut cluster = cluster_on(FileSystem::Btrfs);
    let path = cluster.mount(0).join("file");
    let file = synced_file(&path, &vec![1; 40 * MIB as usize]);
    cluster.stop_node(2);
    let data = cluster.data(2);
    let reserve = usage_of(&data).unwrap().reserve();
    drop(occupy(&data, reserve + 4 * MIB));
    // Some blocks of each extent stay in use.
    let part = vec![2; (MIB - 8192) as usize];
    (0..40).for_each(|at| file.write_all_at(&part, at * MIB).unwrap());
    file.sync_all().unwrap();

    cluster.start_node(2);
    wait::until_true(MINUTE, "the copy is refused", || {
        cluster.page(2, "/metrics").contains(r#"error="no_space""#)
    });
    let left = available(&data);
    assert!(left > reserve / 4 * 3, "{left} bytes of a reserve of {reserve} are left");
    drop(file);
    fs::remove_file(&path).unwrap();
    healthy(&mut cluster);
}

/// Lets `syncfs` succeed without any effect, in this thread only.
fn make_syncfs_lie() {
    let step = |code: u32, jf, k| libc::sock_filter { code: code as u16, jt: 0, jf, k };
    let mut steps = [
        step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        step(libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K, 1, libc::SYS_syncfs as u32),
        step(libc::BPF_RET, 0, libc::SECCOMP_RET_ERRNO),
        step(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let filter = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    let mode = libc::c_ulong::from(libc::SECCOMP_MODE_FILTER);
    // SAFETY: the kernel copies the filter, which lives through the call.
    assert_eq!(unsafe { libc::prctl(libc::PR_SET_SECCOMP, mode, &raw const filter) }, 0);
}

#[test]
fn a_failed_disk_is_not_synced_although_syncfs_succeeds() {
    sandbox::enter_mount_namespace();
    let folder = sandbox::folder();
    let path = folder.path().join("disk");
    let device = LoopDisk::create(&path, FileSystem::Ext4, Some(32 * MIB));
    let (disk, root) = (RealDisk::new(&path), File::open(&path).unwrap());
    disk.open("copy", true).unwrap().unwrap().write_at(b"unwritten", 0).unwrap();
    device.fail();
    sandbox::detach(&path);
    let synced = std::thread::spawn(move || {
        make_syncfs_lie();
        rustix::fs::syncfs(root).unwrap();
        disk.sync_all()
    });
    assert!(synced.join().unwrap().is_err());
}
