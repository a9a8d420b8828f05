//! The kernel sends some requests long after their call, and the threads of a mount can handle any two in either order.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::num::NonZero;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::{scope, sleep};
use std::time::Duration;

use ministry_tests::hold::Hold;
use ministry_tests::sizes::size;
use ministry_tests::{Cluster, mount, wait};
use rustix::fs::Advice;

use crate::budgets::sum;
use crate::locks::await_waiters;
use crate::operator::get;
use crate::{MINUTE, errno};

const PAGE: usize = 4096;

#[derive(Debug, Clone, Copy)]
enum Kind {
    Flock,
    Posix,
    OpenFile,
}

fn checked(result: impl Into<i64>) -> io::Result<()> {
    if result.into() < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Takes an exclusive lock on a byte.
fn lock(file: &File, kind: Kind, at: i64, waits: bool) -> io::Result<()> {
    let (l_type, l_whence) = (libc::F_WRLCK as i16, libc::SEEK_SET as i16);
    let range = libc::flock { l_type, l_whence, l_start: at, l_len: 1, l_pid: 0 };
    let commands = match kind {
        Kind::Flock if waits => return file.lock(),
        Kind::Flock => {
            let flags = rustix::fs::FlockOperation::NonBlockingLockExclusive;
            return Ok(rustix::fs::flock(file, flags)?);
        }
        Kind::Posix => [libc::F_SETLK, libc::F_SETLKW],
        Kind::OpenFile => [libc::F_OFD_SETLK, libc::F_OFD_SETLKW],
    };
    // SAFETY: the call only reads the range.
    checked(unsafe { libc::fcntl(file.as_raw_fd(), commands[usize::from(waits)], &range) })
}

fn open(path: &Path) -> File {
    File::options().read(true).write(true).create(true).truncate(false).open(path).unwrap()
}

/// Runs `work` while the kernel has more pages to write back than it sends at once. Its releases wait behind them.
fn during_write_back<T>(mount: &Path, work: impl FnOnce() -> T) -> T {
    const LENGTH: usize = 1024 * PAGE;
    let file = tempfile::tempfile_in(mount).unwrap();
    file.set_len(LENGTH as u64).unwrap();
    let (access, descriptor) = (libc::PROT_READ | libc::PROT_WRITE, file.as_raw_fd());
    // SAFETY: the stores are within the new mapping, which nothing else uses.
    unsafe {
        let start =
            libc::mmap(std::ptr::null_mut(), LENGTH, access, libc::MAP_SHARED, descriptor, 0);
        assert_ne!(start, libc::MAP_FAILED);
        (0..LENGTH).step_by(2 * PAGE).for_each(|at| start.cast::<u8>().add(at).write_volatile(1));
        checked(libc::sync_file_range(descriptor, 0, 0, libc::SYNC_FILE_RANGE_WRITE)).unwrap();
        let result = work();
        checked(libc::msync(start, LENGTH, libc::MS_SYNC)).unwrap();
        checked(libc::munmap(start, LENGTH)).unwrap();
        result
    }
}

#[test]
fn a_late_release_does_not_end_the_lock_of_a_reopened_file() {
    let cluster = Cluster::light(2);
    for kind in [Kind::Flock, Kind::OpenFile] {
        let [here, there] = [0, 1].map(|mount| cluster.mount(mount).join(format!("{kind:?}")));
        let first = open(&here);
        lock(&first, kind, 0, true).unwrap();
        let _second = during_write_back(cluster.mount(0), || {
            drop(first);
            let second = open(&here);
            lock(&second, kind, 0, true).unwrap();
            second
        });
        assert_eq!(errno(lock(&open(&there), kind, 0, false)), libc::EAGAIN, "{kind:?}");
    }
}

#[test]
fn a_closed_file_is_unlocked_although_its_release_is_late() {
    let cluster = Cluster::light(1);
    for kind in [Kind::Flock, Kind::OpenFile] {
        let [first, second] = [(); 2].map(|()| open(&cluster.mount(0).join(format!("{kind:?}"))));
        lock(&first, kind, 0, true).unwrap();
        during_write_back(cluster.mount(0), || {
            drop(first);
            lock(&second, kind, 0, false).unwrap();
        });
    }
}

#[test]
fn a_question_at_another_mount_waits_for_the_release_of_a_closed_file() {
    let mut cluster = Cluster::light(1);
    let metrics = cluster.ports().spare(0);
    cluster.add_mount_with(&format!("metrics={metrics}"));
    let [holder, asking] = [0, 1].map(|mount| open(&cluster.mount(mount).join("file")));
    lock(&holder, Kind::OpenFile, 0, true).unwrap();
    let name = r#"ministry_client_operation_seconds_count{operation="test_lock""#;
    let queries = || sum(&get(&metrics, "/metrics").1, name) as u64;
    let queries_of_a_question = || {
        let before = queries();
        // SAFETY: zeros are a valid range, of the whole file, and the call only uses it.
        unsafe {
            let mut range: libc::flock = std::mem::zeroed();
            range.l_type = libc::F_WRLCK as i16;
            checked(libc::fcntl(asking.as_raw_fd(), libc::F_OFD_GETLK, &mut range)).unwrap();
            assert_eq!(range.l_type, libc::F_WRLCK as i16);
        }
        queries() - before
    };
    // The first one recalls the holder's lease, which counts as a close.
    wait::until_true(MINUTE, "a question needs one query", || queries_of_a_question() == 1);
    wait::until_true(MINUTE, "a question is repeated after a close", || {
        drop(holder.try_clone().unwrap());
        queries_of_a_question() > 1
    });
}

#[test]
fn the_exit_of_a_child_does_not_end_a_record_lock_of_its_parent() {
    let mut cluster = Cluster::light(1);
    let metrics = cluster.ports().spare(0);
    cluster.add_mount_with(&format!("metrics={metrics}"));
    let [there, here] = [0, 1].map(|mount| cluster.mount(mount).join("file"));
    let (inherited, own) = (open(&here), open(&here));
    let mut child = Command::new("cat")
        .stdin(Stdio::piped())
        .stdout(inherited.try_clone().unwrap())
        .spawn()
        .unwrap();
    let blocker = open(&there);
    lock(&blocker, Kind::OpenFile, 100, true).unwrap();
    lock(&inherited, Kind::Posix, 0, true).unwrap();
    scope(|scope| {
        scope.spawn(|| lock(&own, Kind::Posix, 100, true).unwrap());
        await_waiters(&cluster, 1);
        drop(inherited);
        drop(blocker);
    });
    child.wait().unwrap();
    wait::until_true(MINUTE, "the inherited file is released", || {
        let name = r#"ministry_fuse_operation_seconds_count{operation="release""#;
        sum(&get(&metrics, "/metrics").1, name) > 0.0
    });
    assert_eq!(errno(lock(&open(&there), Kind::OpenFile, 100, false)), libc::EAGAIN);
}

/// Writes with one `io_submit`.
fn write_asynchronously(file: &File, data: &[u8]) {
    const IOCB_CMD_PWRITE: u16 = 1;
    let (mut context, mut event) = (0_u64, [0_i64; 4]);
    // SAFETY: zeros are a valid request, and all buffers live until it has ended.
    unsafe {
        let mut request: libc::iocb = std::mem::zeroed();
        (request.aio_lio_opcode, request.aio_fildes) = (IOCB_CMD_PWRITE, file.as_raw_fd() as u32);
        (request.aio_buf, request.aio_nbytes) = (data.as_ptr() as u64, data.len() as u64);
        checked(libc::syscall(libc::SYS_io_setup, 1_i64, &raw mut context)).unwrap();
        checked(libc::syscall(libc::SYS_io_submit, context, 1_i64, &[&raw mut request])).unwrap();
        let (events, forever) = (&raw mut event, std::ptr::null::<libc::timespec>());
        checked(libc::syscall(libc::SYS_io_getevents, context, 1_i64, 1_i64, events, forever))
            .unwrap();
        checked(libc::syscall(libc::SYS_io_destroy, context)).unwrap();
    }
    assert_eq!(event[2], data.len() as i64);
}

#[test]
fn the_pieces_of_an_asynchronous_append_keep_their_order() {
    let mut cluster = Cluster::light(1);
    cluster.add_mount_with(&format!("threads=8,{}", mount::delays(1, 2, 40)));
    let [other, path] = [0, 1].map(|mount| cluster.mount(mount).join("file"));
    let file = File::options().append(true).create(true).open(&path).unwrap();
    let data = Vec::from_iter((0..1_u32 << 20).flat_map(u32::to_le_bytes));
    for round in 0..size("MINISTRY_APPENDS", 6, 60) {
        // The kernel's offsets then fall back, or lag behind the end.
        file.set_len(0).unwrap();
        let start = vec![7; round as usize % 2 * 5000];
        open(&other).write_all(&start).unwrap();
        write_asynchronously(&file, &data);
        assert!(fs::read(&path).unwrap() == [&start[..], &data].concat(), "round {round}");
    }
}

#[test]
fn the_sync_of_a_reopened_file_reports_a_lost_write_beside_a_reader() {
    let mut cluster = Cluster::light(1);
    cluster.add_mount_with(&format!("cache=full,{}", mount::HOLD_POINTS));
    let [there, here] = [0, 1].map(|mount| cluster.mount(mount).join("own/file"));
    fs::create_dir(here.parent().unwrap()).unwrap();
    fs::write(&here, "old").unwrap();
    let reader = File::open(&here).unwrap();
    reader.sync_all().unwrap();
    let mut journal = Hold::at(cluster.mount(1), "journal");
    open(&here).write_all_at(b"new", 0).unwrap();
    journal.await_arrival();
    cluster.mount_process(1).process().signal(libc::SIGSTOP);
    drop(journal);
    fs::set_permissions(&there, Permissions::from_mode(0o600)).unwrap();
    cluster.mount_process(1).process().signal(libc::SIGCONT);
    // The mount knows of the loss before the file is opened again.
    let _ = File::open(cluster.mount(1)).unwrap().sync_all();
    let reopened = open(&here);
    assert_eq!(errno(reopened.sync_all()), libc::EIO);
    assert_eq!(fs::read(&there).unwrap(), b"old");
    reopened.sync_all().unwrap();
}

#[test]
fn a_rename_succeeds_on_one_mount_although_reads_ahead_are_late() {
    let mut cluster = Cluster::light(1);
    cluster.add_mount_with(&format!("threads=8,{}", mount::delays(1, 1, 400)));
    let [prompt, delayed] = [0, 1].map(|mount| File::open(cluster.mount(mount)).unwrap());
    fs::write(cluster.mount(0).join("0"), "").unwrap();
    open(&cluster.mount(0).join("unrelated")).set_len(1 << 30).unwrap();
    let unrelated = File::open(cluster.mount(1).join("unrelated")).unwrap();
    let mut pages = (0..).step_by(2 * PAGE);
    for round in 0..size("MINISTRY_RENAMES", 30, 300) {
        let [from, to] = [round, round + 1].map(|number| number.to_string());
        let rename = |top| rustix::fs::renameat(top, &from, top, &to);
        let results = scope(|scope| {
            let other = scope.spawn(|| {
                // Sleep: the other rename comes at another step of this one in each round.
                sleep(Duration::from_millis(round % 5 * 10));
                rename(&prompt)
            });
            for at in pages.by_ref().take(5) {
                let length = NonZero::new(PAGE as u64);
                rustix::fs::fadvise(&unrelated, at, length, Advice::WillNeed).unwrap();
            }
            [rename(&delayed), other.join().unwrap()]
        });
        assert!(results[0].is_ok() != results[1].is_ok(), "round {round}: {results:?}");
    }
}

#[test]
fn a_listing_shows_no_name_that_its_mount_has_removed_since_the_page_was_fetched() {
    const FILES: usize = 3000;
    let cluster = Cluster::light(1);
    let top = cluster.mount(0).join("many");
    fs::create_dir(&top).unwrap();
    // Long names, so that the C library's buffer takes few of them.
    (0..FILES).for_each(|number| drop(File::create(top.join(format!("{number:0200}"))).unwrap()));
    File::open(&top).unwrap().sync_all().unwrap();
    let list = || fs::read_dir(&top).unwrap().map(|entry| entry.unwrap().path());
    let all = Vec::from_iter(list());
    let mut listing = list();
    assert_eq!(listing.next().as_ref(), all.first());
    // Sleep: lets the pages that were requested ahead arrive, which no metric shows.
    sleep(Duration::from_millis(200));
    // One is in the first page, and one in a page that was requested ahead.
    let (renamed, removed) = (&all[500], &all[1500]);
    fs::rename(renamed, cluster.mount(0).join("away")).unwrap();
    let mut listed = Vec::from_iter(listing.by_ref().take(1000));
    // Sleep: the same for the next pages.
    sleep(Duration::from_millis(200));
    fs::remove_file(removed).unwrap();
    listed.extend(listing);
    let expected = all[1..].iter().filter(|path| ![renamed, removed].contains(path));
    assert!(listed.iter().eq(expected), "{} of {FILES} names are listed", listed.len());
}
