//! Region locks: they exclude each other, bound their handles, and let their holders work from the cache.

use std::time::Duration;

use ministry_client::{Caching, Client, FileHandle, OpenFlags, RegionMode};
use ministry_types::{FsError, InodeId, MinistryId};
use tokio::time::{sleep, timeout};

use super::programs::{
    RECOVERS, Signal, create_apart, kill, kill_nodes, recover, start_with, until_working,
};
use crate::clients::me;
use crate::run::Run;
use crate::trace;

const LENGTH: u64 = 4 << 20;
/// The distance between the ranges of two writers. It is no multiple of a block.
const SHIFT: u64 = 300_001;
const RECORD: u64 = 500;

pub fn play(run: &mut Run) -> bool {
    let file = run.come_up().then(|| create_apart(run, vec![0; 8_192].into())).flatten();
    let Some((inode, master)) = file.map(|file| (file.inode, file.master)) else { return false };
    let holds: [Signal; 2] = Default::default();
    for writer in 0..3 {
        let holds = holds.clone();
        start_with(run, "writer", Caching::Full, move |client| {
            overlap(client, inode, writer, holds)
        });
    }
    let delay = trace::tick() % 20;
    let is_sound = run.until("a lock is held", RECOVERS, |_| holds[0].is_set())
        && run.steps(delay)
        && kill(run, Some(MinistryId::ROOT))
        && run.until("the second round", RECOVERS, |_| holds[1].is_set())
        && run.steps(delay)
        && kill_nodes(run, master..master + 1)
        && run.until("the writers end", RECOVERS, |run| run.shared.working() == 0)
        && recover(run);
    for writer in 0..2 {
        start_with(run, "neighbour", Caching::Full, move |client| async move {
            let file = client.open(&me(), inode, OpenFlags::READ_WRITE).await?;
            check_limits(&client, &file, writer * 100).await?;
            let mut waits = [0; 2];
            for row in [0, 4, 2, 6] {
                fill_row(&client, &file, (row + writer) * SHIFT, &mut waits).await?;
            }
            trace::note(format_args!("writes and reads that have waited: {waits:?}"));
            // Most wait in the first row, until the neighbour has narrowed its right.
            if waits[0] > 40 || waits[1] > 60 {
                trace::breach(format_args!("of 240 writes and 240 reads, {waits:?} have waited"));
            }
            Ok(client)
        });
    }
    is_sound && until_working(run, 0)
}

async fn overlap(
    client: Client,
    inode: InodeId,
    writer: u8,
    holds: [Signal; 2],
) -> Result<Client, FsError> {
    let file = client.open(&me(), inode, OpenFlags::READ_WRITE).await?;
    let (start, common) = (u64::from(writer) * SHIFT, 2 * SHIFT..LENGTH);
    for (byte, holds) in (10 * writer + 1..).zip(holds) {
        let lock = client.lock_region(&file, start..start + LENGTH, RegionMode::Write).await?;
        holds.set();
        let write = lock.write(start, vec![byte; LENGTH as usize].into());
        if writer == 0 {
            // A program that gives up must not unlock in the middle of its write.
            timeout(Duration::from_millis(1), write).await.unwrap_or(Ok(0))?;
            drop(lock);
        } else {
            write.await?;
            check_equal(&lock.read(start, LENGTH as usize).await?, Some(byte));
            lock.unlock().await?;
        }
        let lock = client.lock_region(&file, common.clone(), RegionMode::Read).await?;
        check_equal(&lock.read(common.start, (common.end - common.start) as usize).await?, None);
        lock.unlock().await?;
        // The first victim is in sync again by then.
        sleep(Duration::from_secs(4)).await;
    }
    Ok(client)
}

fn check_equal(bytes: &[u8], expected: Option<u8>) {
    let expected = expected.unwrap_or(bytes[0]);
    if let Some(at) = bytes.iter().position(|byte| *byte != expected) {
        trace::breach(format_args!("byte {at} of a locked range is {}, not {expected}", bytes[at]));
    }
}

async fn check_limits(client: &Client, file: &FileHandle, offset: u64) -> Result<(), FsError> {
    let at = LENGTH + offset;
    let lock = |mode| client.lock_region(file, at..at + 10, mode);
    let readers = [lock(RegionMode::Read).await?, lock(RegionMode::Read).await?];
    assert_eq!(readers[0].write(at, "x".into()).await, Err(FsError::Invalid));
    assert!(timeout(Duration::from_millis(100), lock(RegionMode::Write)).await.is_err());
    drop(readers);
    let writer = lock(RegionMode::Write).await?;
    for outside in [at - 1, at + 9, u64::MAX] {
        assert_eq!(writer.write(outside, "xy".into()).await, Err(FsError::Invalid));
        assert_eq!(writer.read(outside, 2).await, Err(FsError::Invalid));
    }
    assert_eq!(
        client.lock_region(file, at..at, RegionMode::Read).await.err(),
        Some(FsError::Invalid)
    );
    writer.unlock().await
}

/// Writes and reads records in an order that no client could predict. Calls that the cache answers take no simulated time.
async fn fill_row(
    client: &Client,
    file: &FileHandle,
    start: u64,
    waits: &mut [u32; 2],
) -> Result<(), FsError> {
    let lock = client.lock_region(file, start..start + SHIFT, RegionMode::Write).await?;
    for (is_read, number) in
        [false, true].into_iter().flat_map(|it| (0..60).map(move |number| (it, number)))
    {
        // Only the blocks that lie wholly in the range are cached.
        let (at, began) =
            (start.next_multiple_of(64 << 10) + number * number % 61 * RECORD, trace::tick());
        match is_read {
            true => check_equal(&lock.read(at, RECORD as usize).await?, Some(99)),
            false => drop(lock.write(at, vec![99; RECORD as usize].into()).await?),
        }
        waits[usize::from(is_read)] += u32::from(trace::tick() > began);
        sleep(Duration::from_millis(1)).await;
    }
    lock.unlock().await
}
