//! Changes of chunks after a truncation by another client, which storage does not know yet.
//!
//! Storage still accepts the old layout, and removes such a change later. A slow read in between
//! would return content that the file never had.

use std::time::Duration;

use ministry_client::{Caching, Client, FileHandle, OpenFlags};
use ministry_types::limits::KEEP_ALIVE_INTERVAL;
use ministry_types::operations::SetAttributes;
use ministry_types::{FsError, InodeId, SpaceChange};
use tokio::time::sleep;

use crate::cluster::{Cluster, root};
use crate::storage::MemoryPath;

const SIZE: usize = 40_000;
const CUT: usize = 20_000;

/// A client that knows the layout of a file of ones, and has returned its right to write.
struct Race {
    cluster: Cluster,
    client: Client,
    path: MemoryPath,
    file: FileHandle,
}

async fn create(client: &Client, name: &[u8], byte: u8) -> FileHandle {
    let flags = OpenFlags::READ_WRITE;
    let (_, file) =
        client.create_and_open(&root(), InodeId::ROOT, name, 0o644, flags, true).await.unwrap();
    client.write(&file, 0, vec![byte; SIZE].into()).await.unwrap();
    file
}

impl Race {
    async fn start() -> Race {
        let cluster = Cluster::start();
        let (client, path) = cluster.client_with(Caching::Full).await;
        let file = create(&client, b"f", 1).await;
        sleep(Duration::from_secs(1) + 2 * KEEP_ALIVE_INTERVAL).await;
        assert_eq!(client.held_leases().counts().write, 0);
        Race { cluster, client, path, file }
    }

    /// Truncates the file through another client. Returns the truncate sequence.
    async fn truncate(&self) -> u64 {
        let (other, _) = self.cluster.client().await;
        let set = SetAttributes { size: Some(CUT as u64), ..SetAttributes::default() };
        let cut = other.setattr(&root(), self.file.inode(), set).await.unwrap();
        self.cluster.storage().take_changes(self.file.inode());
        cut.layout.truncate_sequence()
    }

    /// Checks that no change has missed a truncation, and that the file has these runs of bytes.
    async fn check(&self, sequence: u64, runs: &[(u8, usize)]) {
        let changes = self.cluster.storage().take_changes(self.file.inode());
        assert!(
            changes.iter().all(|of| *of >= sequence),
            "a change missed truncation {sequence}: {changes:?}"
        );
        let content = self.client.read(&self.file, 0, 2 * SIZE).await.unwrap();
        let found: Vec<_> = content.chunk_by(u8::eq).map(|run| (run[0], run.len())).collect();
        assert_eq!(found, runs);
    }

    /// Overwrites and syncs the first bytes with twos, until storage does both in one request.
    async fn overwrite_until_synced_at_once(&self) {
        for _ in 0..10 {
            self.client.write(&self.file, 0, vec![2; 100].into()).await.unwrap();
            self.client.fsync(&self.file, true).await.unwrap();
            if self.path.take_synced_chunks().is_empty() {
                return;
            }
        }
        panic!("each sync is a request of its own");
    }
}

/// Changes the space from the middle of the truncated file up to `end`.
async fn fallocate(change: SpaceChange, keep_size: bool, end: u64, runs: &[(u8, usize)]) {
    let race = Race::start().await;
    let sequence = race.truncate().await;
    race.client.fallocate(&race.file, 10_000, end - 10_000, change, keep_size).await.unwrap();
    race.check(sequence, runs).await;
}

#[tokio::test(start_paused = true)]
async fn an_allocation_does_not_miss_a_truncation() {
    fallocate(SpaceChange::Allocate, false, 30_000, &[(1, CUT), (0, 10_000)]).await;
}

#[tokio::test(start_paused = true)]
async fn an_allocation_beyond_the_old_end_does_not_miss_a_truncation() {
    fallocate(SpaceChange::Allocate, false, 50_000, &[(1, CUT), (0, 30_000)]).await;
}

#[tokio::test(start_paused = true)]
async fn an_allocation_that_keeps_the_size_does_not_miss_a_truncation() {
    fallocate(SpaceChange::Allocate, true, 30_000, &[(1, CUT)]).await;
}

#[tokio::test(start_paused = true)]
async fn zeroing_does_not_miss_a_truncation() {
    fallocate(SpaceChange::Zero, false, 30_000, &[(1, 10_000), (0, 20_000)]).await;
}

#[tokio::test(start_paused = true)]
async fn zeroing_that_keeps_the_size_does_not_miss_a_truncation() {
    fallocate(SpaceChange::Zero, true, 30_000, &[(1, 10_000), (0, 10_000)]).await;
}

#[tokio::test(start_paused = true)]
async fn a_hole_does_not_miss_a_truncation() {
    fallocate(SpaceChange::Punch, true, 30_000, &[(1, 10_000), (0, 10_000)]).await;
}

#[tokio::test(start_paused = true)]
async fn a_copy_does_not_miss_a_truncation() {
    let race = Race::start().await;
    let source = create(&race.client, b"source", 2).await;
    // A copy fetches the layout first, so the truncation must come after that.
    let (sequence, copied) = tokio::join!(
        race.cluster.before_next_rights(race.truncate()),
        race.client.copy_range((&source, 0), (&race.file, 25_000), 10_000),
    );
    assert_eq!(copied, Ok(10_000));
    race.check(sequence, &[(1, CUT), (0, 5_000), (2, 10_000)]).await;
}

#[tokio::test(start_paused = true)]
async fn a_repeated_copy_within_a_file_takes_none_of_its_own_gap() {
    let (race, size) = (Race::start().await, SIZE as u64);
    let (other, _) = race.cluster.client().await;
    let grow = SetAttributes { size: Some(size + 20_001), ..SetAttributes::default() };
    let caller = root();
    let (grown, copied) = tokio::join!(
        race.cluster.before_next_rights(other.setattr(&caller, race.file.inode(), grow)),
        race.client.copy_range((&race.file, size - 10_000), (&race.file, size + 20_000), 20_000),
    );
    assert_eq!((grown.map(drop), copied), (Ok(()), Ok(10_000)));
}

#[tokio::test(start_paused = true)]
async fn a_synced_overwrite_does_not_miss_a_truncation() {
    let runs = [(2, 100), (1, CUT - 100)];
    let race = Race::start().await;
    let sequence = race.truncate().await;
    race.overwrite_until_synced_at_once().await;
    race.check(sequence, &runs).await;

    // While data is kept, others can truncate the file only after the session has expired.
    let race = Race::start().await;
    race.overwrite_until_synced_at_once().await;
    race.client.write(&race.file, 30_000, vec![3; 100].into()).await.unwrap();
    race.cluster.sleep(Duration::from_secs(60));
    race.cluster.end_sessions();
    let sequence = race.truncate().await;
    assert_eq!(race.client.fsync(&race.file, true).await, Err(FsError::Damaged));
    race.check(sequence, &runs).await;
}
