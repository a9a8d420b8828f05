//! With default options, a reported success is true and a refusal is no outage.

use std::fs::{self, File};
use std::io::IoSlice;
use std::os::unix::fs::OpenOptionsExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ministry_client::{Caching, Caller, Client, InodeId, Loss, NewObject};
use ministry_fuse::connection::Connection;
use ministry_fuse::{Mount, MountOptions, Standby};
use ministry_tests::hold::Hold;
use ministry_tests::mount::HOLD_POINTS;
use ministry_tests::{Cluster, Program, cluster, needs};
use rustix::io::ReadWriteFlags;
use rustix::net::{AddressFamily, SocketFlags, SocketType};

use crate::MINUTE;

#[test]
fn appends_with_a_flag_keep_those_of_another_mount() {
    let cluster = Cluster::light(2);
    // The file is inline at first, and then in a chunk.
    let record = |number: usize| format!("{number:>99}\n");
    fs::write(cluster.mount(0).join("log"), "").unwrap();
    let open = |mount| File::options().write(true).open(cluster.mount(mount).join("log")).unwrap();
    let files = [0, 1].map(open);
    for number in 0..200 {
        let (text, file) = (record(number), &files[number / 5 % 2]);
        rustix::io::pwritev2(file, &[IoSlice::new(text.as_bytes())], 0, ReadWriteFlags::APPEND)
            .unwrap();
    }
    let found = fs::read_to_string(cluster.mount(0).join("log")).unwrap();
    assert!(found == String::from_iter((0..200).map(record)), "{} bytes", found.len());
}

#[test]
fn appends_with_a_flag_are_kept_while_other_programs_watch_the_size() {
    const RECORDS: usize = 600;
    let cluster = Cluster::light(2);
    let paths = [0, 1].map(|mount| cluster.mount(mount).join("log"));
    fs::write(&paths[0], "").unwrap();
    let append = |path: &PathBuf| {
        let file = File::options().write(true).open(path).unwrap();
        for _ in 0..RECORDS {
            let record = [IoSlice::new(b"a record\n")];
            rustix::io::pwritev2(&file, &record, 0, ReadWriteFlags::APPEND).unwrap();
        }
    };
    std::thread::scope(|scope| {
        for path in &paths {
            let writer = scope.spawn(|| append(path));
            scope.spawn(move || {
                while !writer.is_finished() {
                    fs::metadata(path).unwrap();
                    // Sleep: the pause of a program like `tail -f`.
                    std::thread::sleep(Duration::from_micros(500));
                }
            });
        }
    });
    assert_eq!(fs::read_to_string(&paths[0]).unwrap().lines().count(), 2 * RECORDS);
}

#[test]
fn an_asynchronous_write_with_a_bad_address_keeps_the_append_of_another_mount() {
    let cluster = Cluster::light(2);
    let [here, there] = [0, 1].map(|mount| cluster.mount(mount).join("log"));
    fs::write(&here, [1; 8192]).unwrap();
    let file = File::options().write(true).custom_flags(libc::O_DIRECT).open(&here).unwrap();
    Program::script("head -c 4096 /dev/zero >> log; sync log").dir(cluster.mount(1)).ok();
    // The fields of `struct iocb`: a write of one page from the address 4096, behind the end.
    let descriptor = std::os::fd::AsRawFd::as_raw_fd(&file) as u64;
    let mut request: [u64; 8] = [0, 0, descriptor << 32 | 1, 4096, 4096, 1 << 20, 0, 0];
    let (mut context, mut event) = (0_u64, [0_i64; 4]);
    // SAFETY: the kernel gets valid structures, and checks the address of the data.
    unsafe {
        assert_eq!(libc::syscall(libc::SYS_io_setup, 1_i64, &raw mut context), 0);
        assert_eq!(libc::syscall(libc::SYS_io_submit, context, 1_i64, &[&raw mut request]), 1);
        libc::syscall(libc::SYS_io_getevents, context, 1_i64, 1_i64, &raw mut event, 0_i64);
        libc::syscall(libc::SYS_io_destroy, context);
    }
    assert_eq!((event[2], fs::read(&there).unwrap().len()), (-i64::from(libc::EFAULT), 12_288));
    file.set_len(8192).unwrap();
    assert_eq!(fs::read(&there).unwrap().len(), 8192, "a real truncation has its effect");
}

fn revoke(cluster: &Cluster, mount: usize) {
    let identity = cluster.top().join(format!("clients/client-{mount}"));
    let identity = ministry_transport::Identity::load(&identity, ministry_transport::Role::Client);
    let ministry_transport::Subject::Client(id) = identity.unwrap().peer().subject else {
        panic!("it is a client");
    };
    cluster.ctl(&["client", "revoke", &id.to_string()]).ok();
}

#[test]
fn the_unmount_of_a_revoked_mount_reports_its_unsent_changes_and_waits_for_nothing() {
    let mut cluster = Cluster::light(0);
    let mount = cluster.add_mount_with(HOLD_POINTS);
    let top = cluster.mount(mount).to_owned();
    fs::create_dir(top.join("work")).unwrap();
    let mut journal = Hold::at(&top, "journal");
    fs::write(top.join("work/file"), "unsent").unwrap();
    journal.await_arrival();
    revoke(&cluster, mount);
    let ended = cluster.plain_ctl().arg("umount").arg(&top).within(2 * MINUTE).fails();
    assert!(ended.err.contains("some of its changes may be lost"), "{ended}");
    let log = fs::read_to_string(cluster.mount_process(mount).process().log()).unwrap();
    assert!(log.contains("the certificate is revoked or has expired"), "{log}");
}

#[test]
fn the_calls_of_a_revoked_mount_fail_although_it_is_hard() {
    let cluster = Cluster::light(1);
    let file = File::create(cluster.mount(0).join("file")).unwrap();
    revoke(&cluster, 0);
    let script = r#"
        n=0; while mkdir "$A/new-$n"; do n=$((n + 1)); done
        fails_with 'Permission denied' mkdir "$A/last""#;
    Program::script(script).env("A", cluster.mount(0)).within(2 * MINUTE).ok();
    assert_eq!(file.lock().unwrap_err().raw_os_error(), Some(libc::EACCES));
}

#[test]
fn a_default_mount_waits_beyond_the_time_of_an_operation() {
    let mut cluster = Cluster::light(1);
    let soft = cluster.add_mount_with("soft");
    let paths = [0, soft].map(|mount| cluster.mount(mount).join(format!("lock-{mount}")));
    (0..3).for_each(|node| cluster.pause_node(node));
    let [hard, soft] = paths.map(|path| {
        let call = std::thread::spawn(move || fs::create_dir(path));
        // Sleep: the hard call must be the older one.
        std::thread::sleep(Duration::from_secs(2));
        call
    });
    assert_eq!(soft.join().unwrap().unwrap_err().raw_os_error(), Some(libc::ETIMEDOUT));
    assert!(!hard.is_finished());
    (0..3).for_each(|node| cluster.resume_node(node));
    hard.join().unwrap().unwrap();
}

/// Most kernels never send this request. So a second worker takes a mount over, and reads from a socket.
#[test]
fn a_replayed_syncfs_sends_the_journal_and_reports_a_loss_once() {
    needs::root();
    let (cluster, runtime) = (Cluster::light(0), tokio::runtime::Runtime::new().unwrap());
    let credentials = cluster.new_client("replayed");
    let connect = || runtime.block_on(Client::from_credentials(&credentials, Caching::Full));
    let options = MountOptions::new(cluster.scratch().join("mount"));
    fs::create_dir(&options.mount_point).unwrap();
    let real = Mount::start(connect().unwrap(), &options, runtime.handle()).unwrap();
    let (unix, packets) = (AddressFamily::UNIX, SocketType::SEQPACKET);
    let (kernel, queue) =
        rustix::net::socketpair(unix, packets, SocketFlags::CLOEXEC, None).unwrap();
    let connection = Connection { queue: Some(Arc::new(queue)), ..real.connection().clone() };
    let client = connect().unwrap();
    let _replayed = runtime.block_on(async {
        let standby = Standby::resume(client.clone(), &options, connection).unwrap();
        standby.take_over(None, None).await.unwrap()
    });
    let syncfs = |id: u64| {
        const FUSE_SYNCFS: u32 = 50;
        let mut message = [48, FUSE_SYNCFS].map(u32::to_ne_bytes).concat();
        message.extend([id, 1, 0, 0, 0].map(u64::to_ne_bytes).concat());
        rustix::io::write(&kernel, &message).unwrap();
        assert_eq!(rustix::io::read(&kernel, &mut message[..]), Ok(16));
        -i32::from_ne_bytes(message[4..8].try_into().unwrap())
    };
    let mkdir = |parent, name: u64| {
        let (root, new) = (Caller::root(), NewObject::directory(0o755));
        let name = name.to_string();
        runtime.block_on(client.create(&root, parent, name.as_bytes(), new)).unwrap().inode
    };
    let own = mkdir(InodeId::ROOT, 0);
    for round in 1..10 {
        mkdir(own, round);
        assert_eq!((syncfs(2 * round), client.has_steps_at_risk()), (0, false));
    }
    client.record_loss(Loss::Other);
    assert_eq!([100, 102].map(syncfs), [libc::EIO, 0]);
}

/// The mount is paused, and another one changes the file, so the kept data of an open file is lost.
#[test]
fn the_writer_is_told_of_a_loss_whatever_happens_in_between() {
    let mut cluster = Cluster::light(1);
    let writer = cluster.add_mount_with(ministry_tests::mount::HOLD_POINTS);
    Program::python("integration/defaults.py")
        .args([cluster.mount(writer), cluster.mount(0)])
        .arg(cluster::binaries().join("ministryctl"))
        .within(3 * MINUTE)
        .ok();
}
