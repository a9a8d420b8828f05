//! Asynchronous access to this node's chunk store.
//!
//! Calls of the chunk store block. They run on blocking threads, with a limit on concurrent calls
//! ([`super::permits`]). Syncs have their own limit, so that they never delay reads and writes. A
//! simulation has no threads and makes the calls in place ([`Threads::InPlace`]).
//!
//! # Invariants
//!
//! After a fatal error of the chunk store, no request gets a reply. The hook ends the process, and
//! a restart finds out what is on the disk.

mod cold;
mod destruction;
pub mod handover;
mod replica;
mod shadows;
pub mod synced_write;

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use ministry_roles_common::clock::Clock;
use ministry_roles_common::threads::Threads;
use ministry_storage::chunk_store::{Scope, ScrubState, digest_of};
use ministry_storage::{ChunkError, ChunkStore, Digest, Searched};
use ministry_transport::trace::{self, Stage};
use ministry_types::check::StoredObject;
use ministry_types::government::ClusterMap;
use ministry_types::layout::cut_due;
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::settings::{RecoverySettings, Sizing};
use ministry_types::{GroupRange, Incarnation, InodeId, ObjectId, TruncateMark, UncertainRegions};
use ministry_wire::data::{
    Alignment, DataAction, DataError, DataOutcome, DataRequest, Extent, checksums,
};
use ministry_wire::node::UnsyncedGroups;

use super::damage::Damage;
use super::disk_health::DiskHealth;
use super::permits::Permits;
use super::proof::Proof;
use super::task_calls;

/// Called with the reason when the node's disk can no longer be trusted.
pub type FatalHook = Arc<dyn Fn(&str) + Send + Sync>;

/// Concurrent writes and other calls on a small machine.
const WORK_THREADS: usize = 16;
/// Concurrent syncs.
const SYNC_THREADS: usize = 16;
const BLOCK: u64 = BLOCK_BYTES as u64;
/// All bytes that an object can have.
pub const ALL_BYTES: Range<u64> = 0..u64::MAX;
pub const ALL_INODES: Range<u64> = 0..u64::MAX;
/// Objects that are listed at a time.
pub const PAGE_OBJECTS: usize = 1024;

/// The checksum of a block that was spoiled because no copy of it was known to be right. One other copy does not repair it.
pub const NO_CHECKSUM: u32 = 0x5555_5555;

/// Digests of a range of an object.
pub struct Digested {
    pub digests: Vec<Digest>,
    /// The places of the damaged blocks that have [`NO_CHECKSUM`].
    pub tied: Vec<usize>,
    /// Sequence of the last truncation. `None`: the object has no files.
    pub sequence: Option<u64>,
    /// Where data may begin next behind the range. `None`: nowhere.
    pub next: Option<u64>,
    /// All data of the object lies before this offset.
    pub end: u64,
}

/// Whole blocks for another member: a [`DataAction::Restore`] and its payload.
pub type Blocks = (DataAction, Bytes);

pub struct Local {
    store: Arc<ChunkStore>,
    threads: Threads,
    work: Arc<Permits>,
    /// For the reads of clients, which share the lock of their object.
    reads: Arc<Permits>,
    syncs: Arc<Permits>,
    /// Held during the scan of a folder, so that those who wait for the index block no threads.
    scanning: tokio::sync::Mutex<()>,
    /// Set when the tombstones of a foreign store have been dropped.
    distrusted: tokio::sync::OnceCell<()>,
    pub health: Arc<DiskHealth>,
    pub damage: Arc<Damage>,
    clock: Arc<dyn Clock>,
    /// Where changes of the previous process may be lost.
    pub unsynced: UnsyncedGroups,
    fatal: FatalHook,
    failed: AtomicBool,
}

impl Local {
    pub fn new(
        store: Arc<ChunkStore>,
        (threads, sizing): (Threads, Sizing),
        limits: RecoverySettings,
        clock: Arc<dyn Clock>,
        fatal: FatalHook,
    ) -> Local {
        // Each unsynced change has an intent.
        let UncertainRegions { objects, inodes } = store.uncertain();
        let some = objects.iter().map(|(object, _)| object.shard).collect();
        Local {
            unsynced: UnsyncedGroups {
                all: !inodes.is_empty(),
                some,
                closed_by: store.closed_by(),
            },
            damage: Arc::new(handover::losses(&store)),
            store,
            threads,
            work: Permits::new(WORK_THREADS * sizing.scale.div_ceil(2)),
            reads: Permits::with_share(sizing.disk_depth, sizing.disk_depth / 2),
            syncs: Permits::new(SYNC_THREADS),
            scanning: Default::default(),
            distrusted: Default::default(),
            health: DiskHealth::new(limits),
            clock,
            fatal,
            failed: AtomicBool::new(false),
        }
    }

    /// Returns whether the disk has failed permanently, so that requests get no reply.
    pub fn has_failed(&self) -> bool {
        self.failed.load(Ordering::Relaxed)
    }

    /// Returns whether less than a fifth of the disk is available.
    pub async fn is_filling_up(&self) -> bool {
        let store = Arc::clone(&self.store);
        let usage = self.threads.call(move || store.usage()).await;
        matches!(usage, Some(Ok(usage)) if usage.available_for_files() < usage.total / 5)
    }

    /// Returns the stored progress of the periodic scrub.
    pub async fn scrub_state(&self) -> Option<ScrubState> {
        self.run(&self.work, None, |store| Ok(store.scrub_state())).await.ok()?
    }

    /// Stores the progress of the periodic scrub. An error is only logged.
    pub async fn set_scrub_state(&self, state: ScrubState) {
        if let Err(error) =
            self.run(&self.work, None, move |store| store.set_scrub_state(state)).await
        {
            tracing::warn!(%error, "the progress of the scrub could not be stored");
        }
    }

    /// Returns what the store has of an object.
    pub async fn probe(&self, object: ObjectId) -> Result<StoredObject, DataError> {
        let describe =
            move |store: &ChunkStore| store.verify_length(object).and(store.describe(object));
        let probe = move |store: &ChunkStore| match describe(store) {
            // A loss of power can leave a length without any data.
            Ok(Some(found)) if matches!(store.has_data(object), Ok(false)) => {
                Ok(StoredObject::Empty(found.truncate_sequence))
            }
            Ok(Some(found)) => Ok(StoredObject::Present(found.truncate_sequence)),
            Ok(None) => Ok(StoredObject::Absent),
            Err(ChunkError::Purged) => Ok(StoredObject::Purged),
            Err(ChunkError::Damaged { .. }) => Ok(StoredObject::Unreadable),
            Err(error) => Err(error),
        };
        self.run(&self.work, Some(object.inode), probe).await
    }

    /// Syncs an object.
    pub async fn sync(&self, object: ObjectId, scope: Scope) -> Result<(), DataError> {
        self.run(&self.syncs, Some(object.inode), move |store| store.sync_scope(object, scope))
            .await
    }

    /// Applies a change.
    pub async fn change(
        &self,
        request: &DataRequest,
        payload: &Bytes,
    ) -> Result<DataOutcome, DataError> {
        let (inode, object) = (request.inode, request.object());
        let truncates = request.truncates.clone();
        match &request.action {
            DataAction::Write { .. } => {
                let (request, payload) = (request.clone(), payload.clone());
                let write =
                    move |store: &ChunkStore| synced_write::write(store, &request, &payload);
                self.run(&self.work, Some(inode), write).await
            }
            DataAction::WriteList { extents, chunk, chunk_bytes } => {
                let (chunk, chunk_bytes) = (*chunk, *chunk_bytes);
                let (extents, payload) = (extents.clone(), payload.clone());
                let write = move |store: &ChunkStore| {
                    write_list(store, object, &extents, &payload, &truncates)?;
                    store.allocated(object, chunk, chunk_bytes)
                };
                let allocated_bytes = self.run(&self.work, Some(inode), write).await?;
                Ok(DataOutcome::Written { allocated_bytes })
            }
            DataAction::Truncate { chunk, chunk_bytes } => {
                let (chunk, chunk_bytes) = (*chunk, *chunk_bytes);
                let truncate = move |store: &ChunkStore| {
                    store.truncate(object, &truncates)?;
                    store.allocated(object, chunk, chunk_bytes)
                };
                let allocated_bytes = self.run(&self.syncs, Some(inode), truncate).await?;
                Ok(DataOutcome::Written { allocated_bytes })
            }
            DataAction::Purge | DataAction::PurgeList { .. } => {
                let others = Vec::from_iter(request.inodes().skip(1));
                self.purge(Proof::of_order(request), &others).await?;
                Ok(DataOutcome::Done)
            }
            DataAction::Space { offset, length, chunk, chunk_bytes, change } => {
                let (bytes, change) = (*offset..offset + length, *change);
                let (chunk, chunk_bytes) = (*chunk, *chunk_bytes);
                let work = move |store: &ChunkStore| {
                    store.change_space(object, bytes, change, &truncates)?;
                    store.allocated(object, chunk, chunk_bytes)
                };
                let allocated_bytes = self.run(&self.work, Some(inode), work).await?;
                Ok(DataOutcome::Written { allocated_bytes })
            }
            DataAction::Restore { offset, length, checksums, end } => {
                let (offset, length, checksums) = (*offset, *length, checksums.clone());
                let (payload, end) = (payload.clone(), *end);
                // A group serves only with a right master, and without interrupted changes. Otherwise it removes no file,
                // so these two repairs may use the reserve.
                let can_wait = request.forwarded.is_some_and(|forwarded| forwarded.number == 0);
                let restore = move |store: &ChunkStore| match payload.is_empty() {
                    true => store.punch_as_is(object, offset..offset + u64::from(length)),
                    false => {
                        if can_wait {
                            store.admit_overwrite(object, u64::from(length))?;
                        }
                        store.write_as_is(object, offset, &payload, Some(&checksums))?;
                        end.map_or(Ok(()), |end| store.trim(object, end))
                    }
                };
                self.run(&self.work, Some(inode), restore).await?;
                Ok(DataOutcome::Done)
            }
            DataAction::Spoil { offset, checksum } => {
                let (block, checksum) = (offset / BLOCK, *checksum);
                self.run(&self.work, Some(inode), move |store| {
                    store.spoil(object, block, checksum)
                })
                .await?;
                Ok(DataOutcome::Done)
            }
            DataAction::Snapshot(action) => {
                self.change_for_snapshot(request, action.clone(), payload.clone()).await
            }
            DataAction::Cold(action) => {
                self.change_for_tier(object, action.clone(), payload.clone()).await?;
                Ok(DataOutcome::Done)
            }
            DataAction::Mend(step) => {
                self.mend(request, step.clone()).await.map(|()| DataOutcome::Done)
            }
            DataAction::Read { .. }
            | DataAction::Examine
            | DataAction::Dirty(_)
            | DataAction::Missed { .. }
            | DataAction::ClosedBy
            | DataAction::Complete
            | DataAction::Witness { .. }
            | DataAction::Seek { .. }
            | DataAction::Sync { .. }
            | DataAction::Copy { .. }
            | DataAction::Lend
            | DataAction::Settle
            | DataAction::List { .. }
            | DataAction::Review
            | DataAction::Remember
            | DataAction::Compare { .. }
            | DataAction::Fetch { .. }
            | DataAction::ReadReplica { .. }
            | DataAction::Vouch { .. }
            | DataAction::Flush { .. } => {
                unreachable!("only changes are applied, and a copy is a write by now")
            }
        }
    }

    /// Serves a read request.
    pub async fn read(&self, request: &DataRequest) -> Result<(DataOutcome, Bytes), DataError> {
        let DataAction::Read { offset, length } = request.action else {
            unreachable!("only reads are read");
        };
        let (object, truncates) = (request.object(), request.truncates.clone());
        let read =
            move |store: &ChunkStore| store.read(object, offset, length as usize, &truncates);
        let out = self.run(&self.reads, Some(request.inode), read).await?;
        assert_eq!(out.data.len(), length as usize, "a read gives as many bytes as were asked for");
        Ok((DataOutcome::Data { checksums: out.checksums }, out.data))
    }

    /// Reads without making a truncation. Fails if the object has other truncations than the request, or is absent:
    /// only the master finds out whether it is lost.
    pub async fn read_replica(
        &self,
        request: &DataRequest,
        offset: u64,
        length: u32,
    ) -> Result<(DataOutcome, Bytes), DataError> {
        let (object, wanted) =
            (request.object(), request.truncates.last().map_or(0, |mark| mark.sequence));
        let read = move |store: &ChunkStore| {
            let check = || match store.describe(object)?.map(|found| found.truncate_sequence) {
                Some(current) if current != wanted => Err(ChunkError::StaleTruncate { current }),
                None => Err(ChunkError::StaleTruncate { current: 0 }),
                _ => Ok(()),
            };
            check()?;
            let out = store.read_as_is(object, offset, length as usize)?;
            check().map(|()| out)
        };
        let out = self.run(&self.reads, Some(object.inode), read).await?;
        Ok((DataOutcome::Data { checksums: out.checksums }, out.data))
    }

    /// Searches for data or a hole in the chunks of the request's placement group.
    pub async fn seek(
        &self,
        request: &DataRequest,
        map: Arc<ClusterMap>,
    ) -> Result<DataOutcome, DataError> {
        let DataAction::Seek { offset, end, chunk_bytes, hole } = request.action else {
            unreachable!("only searches are searched");
        };
        let (object, truncates) = (request.object(), request.truncates.clone());
        let seek = move |store: &ChunkStore| {
            let belongs = |chunk| map.object_of(object.inode, chunk) == Some(object);
            store.seek(object, offset..end, hole, chunk_bytes, belongs, &truncates)
        };
        let Searched { at, found } = self.run(&self.work, Some(request.inode), seek).await?;
        Ok(DataOutcome::Searched { at, found })
    }

    /// Makes truncations, and returns the digests of a range of blocks. `None`: the file was removed.
    pub async fn digests(
        &self,
        object: ObjectId,
        bytes: Range<u64>,
        truncates: &[TruncateMark],
    ) -> Result<Option<Digested>, DataError> {
        let truncates = truncates.to_vec();
        let permits = if truncates.is_empty() { &self.work } else { &self.syncs };
        let damage = Arc::clone(&self.damage);
        let digests = move |store: &ChunkStore| {
            truncate(store, object, &truncates)?;
            digested(store, &damage, object, bytes)
        };
        match self.run(permits, Some(object.inode), digests).await {
            Ok(digested) => Ok(Some(digested)),
            Err(DataError::Purged) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns digests for a master that compares a range of blocks. Calls `before_align` before it
    /// empties or removes the object, or gives it another truncate sequence.
    pub async fn compare(
        &self,
        request: &DataRequest,
        offset: u64,
        blocks: u32,
        align: Option<Alignment>,
        is_in_sync: bool,
        before_align: impl Fn() + Send + 'static,
    ) -> Result<Digested, DataError> {
        let (object, truncates) = (request.object(), request.truncates.clone());
        let permits = if truncates.is_empty() { &self.work } else { &self.syncs };
        let (damage, order) = (Arc::clone(&self.damage), Proof::of_order(request));
        let compare = move |store: &ChunkStore| {
            let is_returning =
                matches!(align, Some(Alignment::Exactly(_) | Alignment::Absent)) && !is_in_sync;
            if is_returning && store.examine(object)?.is_unusable() {
                before_align();
                // One that is only expected may be new.
                if store.is_on_disk(object)? {
                    damage.note(object);
                }
                destruction::reset(store, order)?;
                destruction::set_sequence(store, order, 0)?;
            }
            truncate(store, object, &truncates)?;
            let found = store.describe(object)?;
            let known = found.map_or(0, |object| object.truncate_sequence);
            let wanted = match align {
                Some(Alignment::Exactly(sequence)) => sequence,
                Some(Alignment::AtMost(sequence)) => sequence.min(known),
                Some(Alignment::Absent) => 0,
                None => known,
            };
            if is_returning && align == Some(Alignment::Absent) && found.is_some() {
                // Its file may have been removed before the master joined the group. No purge comes then.
                before_align();
                destruction::discard(store, order)?;
            } else if known != wanted {
                if found.is_some() {
                    // Before the sequence changes, so that a repeated request has the same reply.
                    before_align();
                }
                destruction::set_sequence(store, order, wanted)?;
            }
            digested(store, &damage, object, offset..offset + u64::from(blocks) * BLOCK)
        };
        self.run(permits, Some(object.inode), compare).await
    }

    /// Returns the reply to a write that was applied before. Fails if the file was truncated since.
    pub async fn allocated(&self, request: &DataRequest) -> Result<DataOutcome, DataError> {
        let (DataAction::Write { chunk, chunk_bytes, .. }
        | DataAction::WriteList { chunk, chunk_bytes, .. }
        | DataAction::Space { chunk, chunk_bytes, .. }) = request.action
        else {
            unreachable!("only writes have an id, and a copy is a write by now");
        };
        let object = request.object();
        let newest = request.truncates.last().map_or(0, |mark| mark.sequence);
        let allocated = move |store: &ChunkStore| {
            let known = store.describe(object)?.map_or(0, |known| known.truncate_sequence);
            match known > newest {
                true => Err(ChunkError::StaleTruncate { current: known }),
                false => store.allocated(object, chunk, chunk_bytes),
            }
        };
        let allocated_bytes = self.run(&self.work, Some(request.inode), allocated).await?;
        Ok(DataOutcome::Written { allocated_bytes })
    }

    /// Makes a hole of whole blocks.
    pub async fn punch_as_is(&self, object: ObjectId, bytes: Range<u64>) -> Result<(), DataError> {
        let punch = move |store: &ChunkStore| store.punch_as_is(object, bytes);
        self.run(&self.work, Some(object.inode), punch).await
    }

    /// Replaces a block if it is damaged. Returns whether it was.
    pub async fn repair(
        &self,
        object: ObjectId,
        block: u64,
        copy: Bytes,
    ) -> Result<bool, DataError> {
        let repair = move |store: &ChunkStore| {
            Ok((is_to_blame(store, object, block), store.repair(object, block, &copy)?))
        };
        let (is_to_blame, is_replaced) = self.run(&self.work, Some(object.inode), repair).await?;
        if is_replaced && is_to_blame {
            self.damage.note(object);
        }
        Ok(is_replaced)
    }

    /// Returns the stored checksum of a block.
    pub async fn stored_checksum(&self, object: ObjectId, block: u64) -> Result<u32, DataError> {
        self.run(&self.work, Some(object.inode), move |store| store.stored_checksum(object, block))
            .await
    }

    /// Returns whether the checksum of a damaged block confirms a copy.
    pub async fn is_original(
        &self,
        object: ObjectId,
        block: u64,
        copy: Bytes,
    ) -> Result<bool, DataError> {
        let check = move |store: &ChunkStore| store.is_original(object, block, &copy);
        self.run(&self.work, Some(object.inode), check).await
    }

    /// Answers a master whose own blocks are damaged. An absent object is no copy.
    pub async fn fetch(
        &self,
        request: &DataRequest,
        offset: u64,
        length: u32,
    ) -> Result<(DataOutcome, Bytes), DataError> {
        let (object, truncates) = (request.object(), request.truncates.clone());
        let read = move |store: &ChunkStore| {
            let absent = ChunkError::Damaged { block: offset / BLOCK };
            let seen = store.describe(object)?.ok_or(absent)?.truncate_sequence;
            Ok((cut_due(seen, &truncates), store.read_as_is(object, offset, length as usize)?))
        };
        let (cut, out) = self.run(&self.work, Some(object.inode), read).await?;
        let Some(cut) = cut.filter(|cut| cut.size < offset + u64::from(length)) else {
            return Ok((DataOutcome::Data { checksums: out.checksums }, out.data));
        };
        let mut data = out.data.to_vec();
        data[cut.size.saturating_sub(offset) as usize..].fill(0);
        Ok((DataOutcome::Data { checksums: checksums(offset, &data) }, data.into()))
    }

    /// Reads whole blocks for another member.
    pub async fn read_blocks(
        &self,
        object: ObjectId,
        bytes: Range<u64>,
    ) -> Result<Blocks, DataError> {
        self.run(&self.work, Some(object.inode), move |store| blocks(store, object, bytes)).await
    }

    /// As [`Local::read_blocks`]. `None`: one of the blocks is a hole, or cannot be read.
    pub async fn read_dense(&self, object: ObjectId, bytes: Range<u64>) -> Option<Blocks> {
        let read = move |store: &ChunkStore| {
            let is_dense = store.is_dense(object, bytes.start / BLOCK..bytes.end / BLOCK)?;
            is_dense.then(|| blocks(store, object, bytes)).transpose()
        };
        self.run(&self.work, Some(object.inode), read).await.ok()?
    }

    /// Returns the digests of blocks that were read, and are no holes.
    pub async fn digests_of(&self, blocks: Bytes) -> Vec<Digest> {
        let digests = move || blocks.chunks(BLOCK_BYTES).map(digest_of).collect();
        self.threads.call(digests).await.unwrap_or_default()
    }

    /// Adds the objects of these inodes to the index, if that is not done yet.
    pub async fn scan(&self, inodes: Range<u64>) -> Result<(), DataError> {
        loop {
            let (_one, inodes) = (self.scanning.lock().await, inodes.clone());
            if !self.run(&self.work, None, move |store| store.scan_next(&inodes)).await? {
                return Ok(());
            }
        }
    }

    /// Returns the first `limit` of these inodes that have an object in a group.
    pub async fn objects(
        &self,
        group: GroupRange,
        inodes: Range<u64>,
        limit: usize,
    ) -> Result<Vec<InodeId>, DataError> {
        self.scan(inodes.clone()).await?;
        let wanted = move |object| group.contains(object);
        self.run(&self.work, None, move |store| {
            Ok(store.indexed(group.shard, inodes, wanted, limit))
        })
        .await
    }

    /// Returns the objects in the first existing folder from `folder` on.
    pub async fn list(&self, folder: u16) -> Result<Option<(u16, Vec<ObjectId>)>, DataError> {
        let list = move |store: &ChunkStore| store.list(folder, |_| true);
        let listed = self.run(&self.work, None, list).await?;
        Ok(listed.map(|listed| (listed.folder, listed.objects)))
    }

    /// Returns the number of folders with objects.
    pub async fn folders(&self) -> Result<u64, DataError> {
        self.run(&self.work, None, ChunkStore::folders).await
    }

    /// Makes everything durable.
    pub async fn flush(&self) -> Result<(), DataError> {
        self.run(&self.syncs, None, ChunkStore::flush).await
    }

    /// Returns the processes whose data this node has, and where the data may differ since an unclean
    /// stop.
    pub fn history(&self) -> (Vec<Incarnation>, &UncertainRegions) {
        let mut processes = self.store.earlier_processes().to_vec();
        processes.push(self.store.process());
        (processes, self.store.uncertain())
    }

    /// See [`ChunkStore::was_recomputed`].
    pub fn was_recomputed(&self, object: ObjectId, block: u64) -> bool {
        self.store.was_recomputed(object, block)
    }

    async fn run<T: Send + 'static>(
        &self,
        permits: &Arc<Permits>,
        inode: Option<InodeId>,
        call: impl FnOnce(&ChunkStore) -> Result<T, ChunkError> + Send + 'static,
    ) -> Result<T, DataError> {
        let _waiting = trace::waiting(Stage::Disk);
        let permit = permits.take(inode).await;
        let running = self.health.begin(Arc::ptr_eq(permits, &self.syncs));
        let result = match self.threads {
            Threads::InPlace => call(&self.store),
            Threads::Blocking => {
                let store = Arc::clone(&self.store);
                // Released when the call ends, even if its caller no longer waits.
                let call = move || {
                    let _held = (permit, running);
                    call(&store)
                };
                task_calls::set_running(true);
                let ended = tokio::task::spawn_blocking(call).await;
                task_calls::set_running(false);
                match ended {
                    Ok(result) => result,
                    Err(error) if error.is_panic() => Err(ChunkError::Fatal(error.to_string())),
                    // The runtime is shutting down.
                    Err(_) => std::future::pending().await,
                }
            }
        };
        match result {
            Ok(value) => Ok(value),
            Err(ChunkError::Fatal(reason)) => self.end(&reason).await,
            Err(error) => Err(to_wire(error)),
        }
    }

    /// Reports a fatal error and never returns.
    async fn end<T>(&self, reason: &str) -> T {
        if !self.failed.swap(true, Ordering::Relaxed) {
            tracing::error!(reason, "the disk of this node has failed");
            (self.fatal)(reason);
        }
        std::future::pending().await
    }
}

/// Writes the extents of a list, up to the first error.
fn write_list(
    store: &ChunkStore,
    object: ObjectId,
    extents: &[Extent],
    payload: &[u8],
    truncates: &[TruncateMark],
) -> Result<(), ChunkError> {
    // Before the first write, because this error tells the master that nothing was written.
    if !Extent::are_intact(extents, payload) {
        return Err(ChunkError::ChecksumMismatch);
    }
    for (extent, data) in Extent::split(extents, payload) {
        store.write(object, extent.offset, data, Some(&extent.checksums), truncates)?;
    }
    Ok(())
}

/// Makes the truncations that this node lacks.
fn truncate(
    store: &ChunkStore,
    object: ObjectId,
    truncates: &[TruncateMark],
) -> Result<(), ChunkError> {
    if truncates.is_empty() {
        return Ok(());
    }
    match store.truncate(object, truncates) {
        // It knows newer ones.
        Err(ChunkError::StaleTruncate { .. }) => Ok(()),
        result => result,
    }
}

/// Reads whole blocks for another member.
fn blocks(store: &ChunkStore, object: ObjectId, bytes: Range<u64>) -> Result<Blocks, ChunkError> {
    let (offset, length) = (bytes.start, (bytes.end - bytes.start) as u32);
    let read = store.read_as_is(object, offset, length as usize)?;
    let end = Some(store.data_bytes(object)?).filter(|end| bytes.contains(end));
    Ok((DataAction::Restore { offset, length, checksums: read.checksums, end }, read.data))
}

/// Returns whether this node's disk has caused the damage of a block.
fn is_to_blame(store: &ChunkStore, object: ObjectId, block: u64) -> bool {
    !store.is_spoiled(object, block).unwrap_or(false)
}

/// Returns the digests of a range of blocks.
fn digested(
    store: &ChunkStore,
    damage: &Damage,
    object: ObjectId,
    bytes: Range<u64>,
) -> Result<Digested, ChunkError> {
    let found = store.describe(object)?;
    let (sequence, end) =
        found.map_or((None, 0), |found| (Some(found.truncate_sequence), found.end));
    let first = bytes.start / BLOCK;
    let (digests, damaged) = store.digests_or_damage(object, first..bytes.end / BLOCK)?;
    let tied = damaged.iter().filter(|found| found.checksum == NO_CHECKSUM);
    let tied = tied.map(|found| (found.block - first) as usize).collect();
    if damaged.iter().any(|found| !found.is_spoiled) {
        damage.note(object);
    }
    Ok(Digested { digests, tied, sequence, next: store.next_data(object, bytes.end)?, end })
}

fn to_wire(error: ChunkError) -> DataError {
    match error {
        ChunkError::StaleTruncate { current } => DataError::StaleTruncate { current },
        ChunkError::Purged => DataError::Purged,
        ChunkError::ChecksumMismatch => DataError::ChecksumMismatch,
        ChunkError::Damaged { block } => DataError::Damaged { block },
        ChunkError::Expected => DataError::Damaged { block: 0 },
        ChunkError::NoSpace => DataError::NoSpace,
        ChunkError::Invalid(text) => DataError::Invalid(text),
        ChunkError::DamagedStore(text) | ChunkError::Device(text) | ChunkError::Io(text) => {
            DataError::Disk(text)
        }
        ChunkError::Fatal(text) => unreachable!("a final failure is never answered: {text}"),
    }
}
