use std::sync::Arc;

use futures::FutureExt;
use ministry_types::{Caller, FileKind, Layout, SessionId};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::files::open_files::{OpenFlags, OpenTable};

const FILE: InodeId = InodeId(7);
const ALONE: AloneSince = ((SessionId([1; 16]), 1), 5);

fn attributes(size: u64) -> Attributes {
    let layout = Layout::Chunked { chunk_bytes: 1 << 20, truncates: Vec::new() };
    let time = Timestamp(1);
    Attributes {
        inode: FILE,
        kind: FileKind::Regular,
        permissions: 0o644,
        uid: 0,
        gid: 0,
        links: 1,
        size,
        allocated_bytes: 0,
        atime: time,
        mtime: time,
        ctime: time,
        btime: time,
        device: 0,
        layout,
    }
}

fn sent(size: u64) -> Sent {
    Sent { attributes: attributes(size), is_synced: false }
}

fn handle() -> FileHandle {
    let opened = Arc::new(Arc::new(OpenTable::default()).begin(FILE).unwrap());
    FileHandle {
        is_only_at_own_end: false,
        ids: Default::default(),
        opened,
        caller: Caller::root(),
        flags: OpenFlags::READ_WRITE,
    }
}

impl WriteBehind {
    fn keep(
        &self,
        handle: &FileHandle,
        offset: Option<u64>,
        data: &[u8],
        alone: impl Fn() -> Option<AloneSince>,
    ) -> Keeping {
        self.keep_at(handle, |size| Some(offset.unwrap_or(size)), data, alone)
    }
}

/// Returns the extents that are due.
fn due(behind: &WriteBehind) -> Vec<Sending> {
    behind.next().0
}

#[tokio::test(start_paused = true)]
async fn data_is_due_after_a_moment_or_when_it_is_enough_or_when_somebody_waits() {
    let (behind, handle) = (WriteBehind::new(true), handle());
    let keep = |length| behind.keep(&handle, None, &vec![1; length], || Some(ALONE));
    assert_eq!(keep(10), Keeping::No, "nobody knows the size of the file");
    behind.begin(FILE, ALONE, || Some(attributes(100)));
    assert_eq!((keep(10), keep(20)), (Keeping::Done, Keeping::Done));
    assert!(due(&behind).is_empty());
    tokio::time::advance(DELAY).await;
    let sending = due(&behind).pop().unwrap();
    let parts: Vec<_> = sending.data.iter().map(|(offset, data)| (*offset, data.len())).collect();
    assert_eq!(parts, [(100, 30)], "both are appended");

    assert_eq!(keep(ENOUGH_BYTES), Keeping::Done);
    assert!(due(&behind).is_empty(), "one after the other");
    let mut settling = Box::pin(behind.settle(FILE));
    assert!(settling.as_mut().now_or_never().is_none());
    behind.sent(&sending, &Ok(sent(130)));
    assert!(settling.as_mut().now_or_never().is_none(), "newer data is not at storage");
    let sending = due(&behind).pop().unwrap();
    behind.sent(&sending, &Ok(sent(130 + ENOUGH_BYTES as u64)));
    assert!(settling.now_or_never().is_some());
    assert!(!behind.has(FILE));

    assert_eq!(keep(1), Keeping::Done);
    assert!(behind.settle(FILE).now_or_never().is_none());
    assert_eq!(due(&behind).len(), 1, "somebody waits");
}

#[tokio::test(start_paused = true)]
async fn nothing_is_kept_while_others_use_the_file_or_a_call_changes_it() {
    let (behind, handle) = (WriteBehind::new(true), handle());
    behind.begin(FILE, ALONE, || Some(attributes(0)));
    assert_eq!(behind.keep(&handle, None, &[1], || None), Keeping::No);
    assert_eq!(behind.keep(&handle, None, &[1], || Some((ALONE.0, 6))), Keeping::No);
    let pause = behind.pause(FILE).await.unwrap();
    behind.begin(FILE, ALONE, || Some(attributes(0)));
    assert_eq!(behind.keep(&handle, None, &[1], || Some(ALONE)), Keeping::No);
    drop(pause);
    assert_eq!(
        behind.keep(&handle, None, &[1], || Some(ALONE)),
        Keeping::No,
        "its size is unknown"
    );
    behind.begin(FILE, ALONE, || Some(attributes(0)));
    assert_eq!(behind.keep(&handle, None, &[1], || Some(ALONE)), Keeping::Done);
}

#[tokio::test(start_paused = true)]
async fn the_data_of_a_file_is_bounded_and_an_idle_file_is_forgotten() {
    let (behind, handle) = (WriteBehind::new(true), handle());
    behind.begin(FILE, ALONE, || Some(attributes(0)));
    let keep = || behind.keep(&handle, None, &vec![1; ENOUGH_BYTES], || Some(ALONE));
    while keep() == Keeping::Done {}
    assert_eq!(keep(), Keeping::Full);
    assert_eq!(behind.bytes.load(Relaxed), UNWRITTEN_BYTES_PER_FILE_MAX);
    let flushes = due(&behind);
    assert_eq!(keep(), Keeping::Full, "storage does not have it yet");
    flushes.iter().for_each(|sending| behind.sent(sending, &Err(FsError::NoSpace)));
    assert_eq!(keep(), Keeping::No, "the next write gets the answer of storage");
    assert_eq!(behind.bytes.load(Relaxed), 0);
    tokio::time::advance(IDLE_AFTER).await;
    assert!(due(&behind).is_empty() && behind.shard(FILE).files.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_read_waits_only_for_data_that_changes_its_result() {
    let (behind, handle) = (WriteBehind::new(true), handle());
    let read = |bytes| behind.before_read(FILE, &bytes).now_or_never().map(Result::unwrap);
    behind.begin(FILE, ALONE, || Some(attributes(100)));
    for offset in [10, 200] {
        assert_eq!(behind.keep(&handle, Some(offset), &[1; 10], || Some(ALONE)), Keeping::Done);
    }
    assert_eq!((read(0..10), read(20..100)), (Some(true), Some(false)));
    assert!(due(&behind).is_empty());
    assert_eq!(read(19..20), None, "it is kept");
    assert_eq!(read(100..101), None, "the file has grown");
    let sending = due(&behind).pop().unwrap();
    assert_eq!((read(0..10), read(0..11)), (Some(false), None), "it is being written");
    behind.sent(&sending, &Ok(sent(210)));
    assert_eq!(read(0..300), Some(false));
}

#[tokio::test(start_paused = true)]
async fn a_new_minister_hears_only_of_data_that_is_kept_in_the_present_term() {
    let (behind, handle) = (WriteBehind::new(true), handle());
    let (first, second) = (ALONE.0, (ALONE.0.0, 2));
    behind.begin(FILE, ALONE, || Some(attributes(0)));
    assert!(behind.unwritten_in(first).is_empty(), "there is no data");
    assert_eq!(behind.keep(&handle, None, &[1], || Some(ALONE)), Keeping::Done);
    assert_eq!((behind.unwritten_in(first), behind.unwritten_in(second)), (vec![FILE], vec![]));
    behind.resume(FILE, second);
    assert_eq!((behind.unwritten_in(first), behind.unwritten_in(second)), (vec![], vec![FILE]));
}

/// Writes a byte to storage, without a sync.
fn store(behind: &WriteBehind, offset: u64) {
    assert_eq!(behind.keep(&handle(), Some(offset), &[1], || Some(ALONE)), Keeping::Done);
    assert!(behind.settle(FILE).now_or_never().is_none());
    behind.sent(&due(behind).pop().unwrap(), &Ok(sent(4 << 20)));
}

#[tokio::test(start_paused = true)]
async fn a_sync_counts_only_for_earlier_writes_while_the_client_has_the_file() {
    let behind = WriteBehind::new(true);
    let unsynced = || behind.unsynced(FILE, ALONE).unwrap();
    behind.begin(FILE, ALONE, || Some(attributes(4 << 20)));
    store(&behind, 0);
    let first = unsynced();
    assert_eq!(first.chunks, None);
    store(&behind, 2 << 20);
    behind.synced(FILE, &first);
    assert_eq!(unsynced().chunks, Some([2].into()), "it was written during the sync");
    assert!(behind.unsynced(FILE, (ALONE.0, 6)).is_none(), "others have had the file");

    let second = unsynced();
    drop(behind.pause(FILE).await);
    behind.begin(FILE, ALONE, || Some(attributes(4 << 20)));
    behind.synced(FILE, &second);
    assert_eq!(unsynced().chunks, None, "another call has changed the file during the sync");
}

#[tokio::test(start_paused = true)]
async fn no_write_is_kept_while_another_has_waited_for_100_ms() {
    let (behind, handle) = (WriteBehind::new(true), handle());
    let keep = || behind.keep(&handle, None, &[1], || Some(ALONE));
    behind.begin(FILE, ALONE, || Some(attributes(0)));
    assert_eq!(keep(), Keeping::Done);
    tokio::time::advance(Duration::from_millis(99)).await;
    let sending = due(&behind).pop().unwrap();
    assert_eq!(keep(), Keeping::Done);
    tokio::time::advance(Duration::from_millis(1)).await;
    assert_eq!(keep(), Keeping::Full, "storage has not answered");
    behind.sent(&sending, &Ok(sent(1)));
    assert_eq!(keep(), Keeping::Done);
    tokio::time::advance(Duration::from_millis(99)).await;
    assert_eq!(keep(), Keeping::Full, "the second write has not been sent");
}

#[tokio::test(start_paused = true)]
async fn a_read_gets_kept_data_over_stored_data_until_the_file_changes_otherwise() {
    let (mut random, handle, alone) = (SmallRng::seed_from_u64(1), handle(), || Some(ALONE));
    for _ in 0..500 {
        let (behind, mut file) = (WriteBehind::new(true), vec![9; 30]);
        behind.begin(FILE, ALONE, || Some(attributes(30)));
        for value in 1..7 {
            let (from, length) = (random.random_range(0..50), random.random_range(1..12));
            file.resize(file.len().max(from + length), 0);
            file[from..from + length].fill(value);
            assert_eq!(
                behind.keep(&handle, Some(from as u64), &vec![value; length], alone),
                Keeping::Done
            );
            if value == 3 {
                tokio::time::advance(DELAY).await;
                assert_eq!(due(&behind).len(), 1);
            }
        }
        let (from, length) = (random.random_range(0..65), random.random_range(0..30));
        let overlay = behind.overlay(FILE, &(from..from + length), alone).unwrap();
        assert!(
            behind.has_lasted(FILE, &overlay, alone) && !behind.has_lasted(FILE, &overlay, || None)
        );
        behind.remove(FILE);
        behind.begin(FILE, ALONE, || Some(attributes(30)));
        assert!(!behind.has_lasted(FILE, &overlay, alone));
        let stored = overlay.stored.clone().map(|_| Bytes::from_static(&[9])).collect();
        assert_eq!(
            overlay.over(stored).concat(),
            Vec::from_iter(file.into_iter().skip(from as usize).take(length as usize))
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_flushes_of_a_stream_overlap_within_the_bound_and_take_turns() {
    let (behind, handle) = (WriteBehind::new(true), handle());
    behind.begin(FILE, ALONE, || Some(attributes(0)));
    while behind.keep(&handle, None, &vec![1; ENOUGH_BYTES], || Some(ALONE)) == Keeping::Done {}
    let flushes = due(&behind);
    assert_eq!(flushes.len(), 4);
    behind.sent(&flushes[0], &Ok(sent(ENOUGH_BYTES as u64)));
    assert_eq!(
        [1, 2].map(|number| behind.await_turn(&flushes[number]).now_or_never()),
        [Some(()), None]
    );
}

#[tokio::test(start_paused = true)]
async fn a_call_that_times_out_leaves_the_data_and_a_patient_one_waits() {
    let (behind, handle) = (WriteBehind::new(true), handle());
    behind.begin(FILE, ALONE, || Some(attributes(0)));
    assert_eq!(behind.keep(&handle, None, &[1], || Some(ALONE)), Keeping::Done);
    assert_eq!(behind.pause(FILE).await.err(), Some(FsError::TimedOut));
    let week = Duration::from_hours(7 * 24);
    assert!(tokio::time::timeout(week, with_patience(true, behind.settle(FILE))).await.is_err());
    assert_eq!(due(&behind).len(), 1);
}

#[tokio::test(start_paused = true)]
async fn the_data_of_other_files_does_not_hold_a_write_back() {
    let (behind, handle) = (WriteBehind::new(true), handle());
    behind.begin(FILE, ALONE, || Some(attributes(0)));
    behind.bytes.store(UNWRITTEN_BYTES_MAX, Relaxed);
    assert_eq!(behind.keep(&handle, None, &[1], || Some(ALONE)), Keeping::No);
}
