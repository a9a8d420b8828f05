//! Mounts write file data later, and nobody notices.

use std::fs::{self, File};
use std::io::Write;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::mpsc::channel;

use ministry_tests::hold::keep_writes;
use ministry_tests::{Cluster, Plan, wait};

use crate::budgets::sum;
use crate::operator::get;
use crate::own_directories::{cluster, cluster_with_hold_points};
use crate::{MINUTE, errno};

const RECORD: usize = 1_000;
/// Number of records after which a mount certainly keeps further ones.
const RECORDS: usize = 20;

/// Creates a file of some records and returns it. Later small writes are kept.
fn begin(path: &Path) -> File {
    let mut file = File::options().read(true).append(true).create(true).open(path).unwrap();
    for number in 0..RECORDS {
        file.write_all(&record(number)).unwrap();
    }
    file
}

/// Creates a file of some records that is durable, and opens it for overwrites.
fn synced(path: &Path) -> File {
    begin(path).sync_all().unwrap();
    File::options().write(true).open(path).unwrap()
}

fn record(number: usize) -> Vec<u8> {
    vec![(number % 251) as u8 + 1; RECORD]
}

#[test]
fn the_first_look_at_a_file_finds_all_that_was_written() {
    let (_cluster, [here, there]) = cluster();
    for round in 0..30 {
        // Nobody has looked at this file yet, so the last records are kept.
        let mut name = format!("log-{round}");
        if round % 2 == 0 {
            // The mount has a new directory for itself.
            fs::create_dir(here.join(&name)).unwrap();
            name.push_str("/log");
        }
        let _open = begin(&here.join(&name));
        let expected: Vec<u8> = (0..RECORDS).flat_map(record).collect();
        assert!(fs::read(there.join(&name)).unwrap() == expected, "round {round}");
    }
}

#[test]
fn a_mount_that_reads_between_its_writes_keeps_the_file_for_itself() {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    let metrics = cluster.ports().spare(0);
    cluster.add_mount_with(&format!("cache=full,metrics={metrics}"));
    let path = cluster.mount(0).join("updated");
    fs::write(&path, vec![1; 8 << 20]).unwrap();
    let file = File::options().read(true).write(true).open(&path).unwrap();
    let mut page = [0; 4096];
    for at in (0..20_000).map(|number| number % 2048 * 4096) {
        file.read_exact_at(&mut page, at).and_then(|()| file.write_all_at(&page, at)).unwrap();
    }
    let name = r#"ministry_minister_change_seconds_count{operation="report_write"}"#;
    let reports = cluster.metric(cluster.minister(1), name);
    let timed = sum(&get(&metrics, "/metrics").1, "ministry_client_timed_flushes_total");
    // Without those of the timer, about one for each MiB.
    assert!(reports > 0.0 && reports - timed < 300.0, "{reports} reports, {timed} of the timer");
}

#[test]
fn an_operator_sees_who_writes_later() {
    let (cluster, [here, there]) = cluster_with_hold_points();
    let lease = |path: &str, kind: &str| {
        let found = cluster.json(&["leases", "--fs-path", path]);
        found["leases"].as_array().unwrap().iter().find(|lease| lease["lease"] == kind).cloned()
    };
    std::thread::scope(|scope| {
        let ((is_kept, await_kept), (release, await_release)) = (channel(), channel::<()>());
        let here = &here;
        scope.spawn(move || {
            // Each program that the test starts would close its copy of the file, and so wait for the held data.
            // SAFETY: the call takes no memory, and this thread shares no descriptor with another one.
            assert_eq!(unsafe { libc::unshare(libc::CLONE_FILES) }, 0);
            let file = synced(&here.join("log"));
            // Without unsent data, the mount would return its right after a second.
            let _kept = keep_writes(here, &file);
            is_kept.send(()).unwrap();
            let _dropped = await_release.recv();
        });
        await_kept.recv().unwrap();
        assert!(lease("/log", "write-later").is_some());
        scope.spawn(|| fs::read(there.join("log")).unwrap());
        wait::until_true(MINUTE, "the right is being taken back", || {
            lease("/log", "write-later").is_some_and(|lease| lease["recalled"] == true)
        });
        drop(release);
    });
    assert_eq!(lease("/log", "write-later"), None);
    let text = cluster.ctl(&["leases", here.join("log").to_str().unwrap()]).ok();
    assert!(text.contains("last taken back"), "{text}");
    fs::create_dir(here.join("new")).unwrap();
    let found = cluster.json(&["leases", here.join("new").to_str().unwrap()]);
    let mut leases = found["leases"].as_array().unwrap().iter();
    assert!(leases.any(|lease| lease["lease"] == "own-directory"), "{found}");
    fs::read_dir(there.join("new")).unwrap();
    assert_eq!(lease("/new", "own-directory"), None);
}

#[test]
fn each_record_is_there_for_the_other_mount_as_soon_as_it_is_written() {
    let (_cluster, [here, there]) = cluster();
    let mut file = begin(&here.join("log"));
    let theirs = File::open(there.join("log")).unwrap();
    for number in RECORDS..300 {
        file.write_all(&record(number)).unwrap();
        match number % 3 {
            0 => {}
            1 => {
                let size = fs::metadata(there.join("log")).unwrap().len();
                assert_eq!(size, ((number + 1) * RECORD) as u64);
            }
            _ => {
                let mut read = vec![0; RECORD];
                theirs.read_exact_at(&mut read, (number * RECORD) as u64).unwrap();
                assert_eq!(read, record(number));
            }
        }
    }
    // Overwritten bytes of a file that the other mount knows.
    for round in 0..100_u8 {
        let ours = File::options().write(true).open(here.join("log")).unwrap();
        for offset in [10, 5_000, 100_000] {
            ours.write_all_at(&[round; 10], offset).unwrap();
            let mut read = [0; 10];
            theirs.read_exact_at(&mut read, offset).unwrap();
            assert_eq!(read, [round; 10]);
        }
    }
}

#[test]
fn a_mount_that_stood_still_does_not_write_over_newer_data() {
    let (mut cluster, [here, there]) = cluster_with_hold_points();
    let ours = synced(&here.join("log"));
    let kept = keep_writes(&here, &ours);
    ours.write_all_at(b"later", 0).unwrap();
    cluster.mount_process(0).process().signal(libc::SIGSTOP);
    drop(kept);
    // The other mount gets the file although the first one never answers.
    let theirs = File::options().read(true).write(true).open(there.join("log")).unwrap();
    let mut first = [0; 5];
    theirs.read_exact_at(&mut first, 0).unwrap();
    assert_ne!(&first, b"later");
    theirs.write_all_at(b"newer", 0).unwrap();
    theirs.sync_all().unwrap();
    cluster.mount_process(0).process().signal(libc::SIGCONT);
    assert_eq!(errno(ours.sync_all()), libc::EIO);
    for side in [&here, &there] {
        assert_eq!(fs::read(side.join("log")).unwrap()[..5], *b"newer");
    }
}

/// Writes a page with `io_submit`, and returns the result or the negative error number.
fn write_asynchronously(file: &File, offset: i64) -> i64 {
    const PWRITE: u16 = 1;
    #[repr(align(4096))]
    struct Page([u8; 4096]);
    let page = Page([1; 4096]);
    // SAFETY: zeros are a valid request. The page and the request live until the write has ended.
    unsafe {
        let mut request: libc::iocb = std::mem::zeroed();
        (request.aio_lio_opcode, request.aio_fildes) = (PWRITE, file.as_raw_fd() as u32);
        (request.aio_buf, request.aio_nbytes, request.aio_offset) =
            (page.0.as_ptr() as u64, 4096, offset);
        let (mut context, mut event) = (0_u64, [0_i64; 4]);
        assert_eq!(libc::syscall(libc::SYS_io_setup, 1, &raw mut context), 0);
        assert_eq!(
            libc::syscall(libc::SYS_io_submit, context, 1_i64, [&raw mut request].as_ptr()),
            1
        );
        let no_timeout = std::ptr::null::<libc::timespec>();
        let ended = libc::syscall(
            libc::SYS_io_getevents,
            context,
            1_i64,
            1_i64,
            event.as_mut_ptr(),
            no_timeout,
        );
        assert_eq!((ended, libc::syscall(libc::SYS_io_destroy, context)), (1, 0));
        event[2]
    }
}

#[test]
fn a_failed_asynchronous_write_does_not_remove_what_another_mount_has_appended() {
    let (_cluster, [here, there]) = cluster();
    fs::write(here.join("log"), record(0)).unwrap();
    let file =
        File::options().write(true).custom_flags(libc::O_DIRECT).open(here.join("log")).unwrap();
    File::options().append(true).open(there.join("log")).unwrap().write_all(&record(1)).unwrap();
    assert_eq!(write_asynchronously(&file, 1 << 62), -i64::from(libc::EFBIG));
    assert!(fs::read(there.join("log")).unwrap() == [record(0), record(1)].concat());

    assert!(file.write_at(&[1], 1 << 62).is_err());
    file.set_len(10).unwrap();
    assert_eq!(fs::read(there.join("log")).unwrap().len(), 10, "the program itself has asked");
}
