//! The chunks of files in memory, with the truncation rules of storage nodes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_client::FileData;
use ministry_client::data_path::DataFailure;
use ministry_client::file_data::Place;
use ministry_client::progress::Progress;
use ministry_types::layout::cut_due;
use ministry_types::{ChunkNumber, InodeId, SpaceChange};
use ministry_wire::data::CopySource;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

#[derive(Default)]
struct Stored {
    seen: u64,
    bytes: Vec<u8>,
    synced: Vec<u8>,
    /// The unsynced bytes are lost just before the next sync.
    loses_power: bool,
    /// Writes at this offset fail.
    damaged: Option<u64>,
    /// Time that a copy into the file takes for each MiB.
    copy_time: Duration,
    /// The truncate sequence of each accepted change.
    changes: Vec<u64>,
}

/// State that all clients of a test share.
#[derive(Clone, Default)]
pub struct Storage {
    files: Arc<Mutex<BTreeMap<InodeId, Stored>>>,
}

impl Storage {
    /// Returns the content of the file that would survive a power failure.
    pub fn synced(&self, inode: InodeId) -> Vec<u8> {
        self.files.lock().get(&inode).map_or(Vec::new(), |stored| stored.synced.clone())
    }

    /// Returns all stored bytes, including those beyond the end of the file.
    pub fn bytes(&self, inode: InodeId) -> Vec<u8> {
        self.files.lock().get(&inode).map_or(Vec::new(), |stored| stored.bytes.clone())
    }

    /// Returns the truncate sequence of each change of a file since the last call.
    pub fn take_changes(&self, inode: InodeId) -> Vec<u64> {
        std::mem::take(&mut self.files.lock().entry(inode).or_default().changes)
    }

    /// Lets all replicas of a file lose power just before its next sync.
    pub fn lose_power_before_sync(&self, inode: InodeId) {
        self.files.lock().entry(inode).or_default().loses_power = true;
    }

    /// Lets all writes at one offset of a file fail.
    pub fn damage(&self, inode: InodeId, offset: u64) {
        self.files.lock().entry(inode).or_default().damaged = Some(offset);
    }

    /// Lets copies into a file take this long for each MiB.
    pub fn slow_down_copies(&self, inode: InodeId, time: Duration) {
        self.files.lock().entry(inode).or_default().copy_time = time;
    }

    /// Writes without a report to a minister.
    pub fn scribble(&self, inode: InodeId, offset: usize, data: &[u8]) {
        put(&mut self.files.lock().entry(inode).or_default().bytes, offset, data);
    }

    /// Writes a file that is moved out, under a mark that no minister will know.
    pub fn lose_move(&self, inode: InodeId, mark: u64, data: &[u8]) {
        let mut files = self.files.lock();
        let stored = files.entry(inode).or_default();
        (stored.seen, stored.bytes) = (mark, data.to_vec());
    }

    /// Returns the path of one client to the storage.
    pub fn path(&self) -> MemoryPath {
        let gate = Arc::new(Semaphore::new(1 << 20));
        let (held_back, writes, synced_chunks, has_slow_disks) = Default::default();
        MemoryPath { storage: self.clone(), gate, held_back, writes, synced_chunks, has_slow_disks }
    }

    fn with<T>(
        &self,
        place: &Place,
        work: impl FnOnce(&mut Stored) -> T,
    ) -> Result<T, DataFailure> {
        let mut files = self.files.lock();
        let stored = files.entry(place.inode).or_default();
        let newest = place.truncates.last().map_or(0, |mark| mark.sequence);
        if newest < stored.seen {
            return Err(DataFailure::StaleTruncate { current: stored.seen });
        }
        if let Some(cut) = cut_due(stored.seen, &place.truncates) {
            stored.bytes.truncate(cut.size as usize);
            stored.seen = cut.sequence;
        }
        Ok(work(stored))
    }
}

fn put(bytes: &mut Vec<u8>, offset: usize, data: &[u8]) {
    let end = offset + data.len();
    if bytes.len() < end {
        bytes.resize(end, 0);
    }
    bytes[offset..end].copy_from_slice(data);
}

/// The path of one client to the storage.
#[derive(Clone)]
pub struct MemoryPath {
    storage: Storage,
    gate: Arc<Semaphore>,
    held_back: Arc<AtomicUsize>,
    writes: Arc<AtomicUsize>,
    synced_chunks: Arc<Mutex<Vec<ChunkNumber>>>,
    has_slow_disks: Arc<AtomicBool>,
}

impl MemoryPath {
    /// Blocks every write from now on.
    pub fn shut(&self) {
        self.gate.forget_permits(usize::MAX >> 4);
    }

    /// Returns the number of blocked writes.
    pub fn held_back(&self) -> usize {
        self.held_back.load(Ordering::Relaxed)
    }

    /// Returns the number of writes.
    pub fn writes(&self) -> usize {
        self.writes.load(Ordering::Relaxed)
    }

    /// Returns the chunks of the separate syncs since the last call.
    pub fn take_synced_chunks(&self) -> Vec<ChunkNumber> {
        std::mem::take(&mut self.synced_chunks.lock())
    }

    /// From now on, no write is synced with its request.
    pub fn slow_down_disks(&self) {
        self.has_slow_disks.store(true, Ordering::Relaxed);
    }

    async fn pass(&self) {
        self.writes.fetch_add(1, Ordering::Relaxed);
        self.held_back.fetch_add(1, Ordering::Relaxed);
        self.gate.acquire().await.expect("the gate stands").forget();
        self.held_back.fetch_sub(1, Ordering::Relaxed);
    }

    /// Lets this many writes continue.
    pub fn let_through(&self, writes: usize) {
        self.gate.add_permits(writes);
    }
}

impl FileData for MemoryPath {
    fn write<'a>(
        &'a self,
        place: &'a Place,
        offset: u64,
        data: Bytes,
    ) -> BoxFuture<'a, Result<Vec<(ChunkNumber, u64)>, DataFailure>> {
        async move { self.write_list(place, &[(offset, data)]).await }.boxed()
    }

    fn write_list<'a>(
        &'a self,
        place: &'a Place,
        list: &'a [(u64, Bytes)],
    ) -> BoxFuture<'a, Result<Vec<(ChunkNumber, u64)>, DataFailure>> {
        async move {
            self.pass().await;
            tokio::task::yield_now().await;
            self.storage.with(place, |stored| {
                stored.changes.push(stored.seen);
                for (offset, data) in list {
                    if stored.damaged == Some(*offset) {
                        return Err(DataFailure::Damaged(format!("at {offset}")));
                    }
                    put(&mut stored.bytes, *offset as usize, data);
                }
                let allocated = stored.bytes.len().next_multiple_of(4096) as u64;
                Ok(vec![(list[0].0 / place.chunk_bytes, allocated)])
            })?
        }
        .boxed()
    }

    fn write_and_sync<'a>(
        &'a self,
        place: &'a Place,
        offset: u64,
        data: Bytes,
    ) -> BoxFuture<'a, Result<bool, DataFailure>> {
        async move {
            self.write(place, offset, data).await?;
            let syncs = !self.has_slow_disks.load(Ordering::Relaxed);
            if syncs {
                self.storage.with(place, |stored| stored.synced = stored.bytes.clone())?;
            }
            Ok(syncs)
        }
        .boxed()
    }

    fn read<'a>(
        &'a self,
        place: &'a Place,
        offset: u64,
        length: u64,
    ) -> BoxFuture<'a, Result<Bytes, DataFailure>> {
        async move {
            tokio::task::yield_now().await;
            self.storage.with(place, |stored| {
                let mut read = vec![0; length as usize];
                let from = (offset as usize).min(stored.bytes.len());
                let to = (from + read.len()).min(stored.bytes.len());
                read[..to - from].copy_from_slice(&stored.bytes[from..to]);
                Bytes::from(read)
            })
        }
        .boxed()
    }

    fn sync<'a>(
        &'a self,
        place: &'a Place,
        chunks: Range<ChunkNumber>,
        _progress: &'a Progress,
    ) -> BoxFuture<'a, Result<(), DataFailure>> {
        self.synced_chunks.lock().extend(chunks);
        let sync = |stored: &mut Stored| match std::mem::take(&mut stored.loses_power) {
            true => stored.bytes = stored.synced.clone(),
            false => stored.synced = stored.bytes.clone(),
        };
        async move { self.storage.with(place, sync) }.boxed()
    }

    fn sync_all<'a>(
        &'a self,
        _deadline: tokio::time::Instant,
        _progress: &'a Progress,
    ) -> BoxFuture<'a, Result<(), DataFailure>> {
        for stored in self.storage.files.lock().values_mut() {
            stored.synced = stored.bytes.clone();
        }
        async { Ok(()) }.boxed()
    }

    fn space<'a>(
        &'a self,
        place: &'a Place,
        bytes: Range<u64>,
        change: SpaceChange,
    ) -> BoxFuture<'a, Result<Vec<(ChunkNumber, u64)>, DataFailure>> {
        async move {
            self.pass().await;
            self.storage.with(place, |stored| {
                stored.changes.push(stored.seen);
                let (from, to) = (bytes.start as usize, bytes.end as usize);
                if change == SpaceChange::Punch {
                    let end = stored.bytes.len();
                    stored.bytes[from.min(end)..to.min(end)].fill(0);
                } else {
                    let there = stored.bytes.len().max(to);
                    stored.bytes.resize(there, 0);
                    if change == SpaceChange::Zero {
                        stored.bytes[from..to].fill(0);
                    }
                }
                let chunk = bytes.start / place.chunk_bytes;
                vec![(chunk, stored.bytes.len().next_multiple_of(4096) as u64)]
            })
        }
        .boxed()
    }

    /// Treats blocks of zeros as holes.
    fn seek<'a>(
        &'a self,
        place: &'a Place,
        bytes: Range<u64>,
        hole: bool,
    ) -> BoxFuture<'a, Result<Option<u64>, DataFailure>> {
        async move {
            self.storage.with(place, |stored| {
                let is_hole = |at: &u64| {
                    let from = (*at as usize / 4096 * 4096).min(stored.bytes.len());
                    let to = (from + 4096).min(stored.bytes.len());
                    stored.bytes[from..to].iter().all(|byte| *byte == 0)
                };
                let blocks = (bytes.start / 4096 + 1..bytes.end.div_ceil(4096)).map(|n| n * 4096);
                std::iter::once(bytes.start).chain(blocks).find(|at| is_hole(at) == hole)
            })
        }
        .boxed()
    }

    fn copy<'a>(
        &'a self,
        place: &'a Place,
        bytes: Range<u64>,
        source: CopySource,
    ) -> BoxFuture<'a, Result<Vec<(ChunkNumber, u64)>, DataFailure>> {
        async move {
            let CopySource { inode, offset, chunk_bytes, truncates } = source;
            let from = Place { inode, chunk_bytes, truncates, deadline: place.deadline };
            let data = self.read(&from, offset, bytes.end - bytes.start).await?;
            let each = self.storage.files.lock().get(&place.inode).map(|of| of.copy_time);
            if let Some(each) = each.filter(|each| !each.is_zero()) {
                tokio::time::sleep(each * (data.len() >> 20) as u32).await;
            }
            self.write(place, bytes.start, data).await
        }
        .boxed()
    }
}
