//! State machine of a ministry on one node: the file-system rules over this node's state store.
//!
//! The `raft` crate calls it to apply entries, the minister to read. Runtime tasks read from
//! memory first. Reads from disk run where they may block, so that heartbeats and data do not wait.
//!
//! # Invariants
//!
//! Data, reply slots, and the applied log position change in one batch.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use ministry_namespace::{
    Command, FeedHead, FrozenBatch, Namespace, Overlay, SnapshotHeader, TotalsCache,
    TransactionTable, VolumeStep,
};
use ministry_raft::{Applied, Blocks, Body, Committed, Snapshot, StateError, StateMachine};
use ministry_roles_common::snapshot::{self, kv_failed};
use ministry_types::format::{FeatureLevel, NAMESPACE_FORMAT};
use ministry_types::kv::{Batch, Kv, KvError, KvRead};
use ministry_types::migration::BatchNumber;
use ministry_types::transactions::{Completion, TransactionId};
use ministry_types::volumes::Volumes;
use ministry_types::{Epoch, InodeId, LogIndex, MinistryId, NodeId, encoding};
use ministry_wire::trace::TraceId;
use parking_lot::Mutex;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Notify, watch};

use super::digests::Digests;
use super::entry_changes::EntryChanges;
use super::ephemeral_signals::EphemeralSignals;
use super::lock_waits::LockWaits;
use super::purge_floor::PurgeFloor;
use super::tree_changes::TreeChanges;
use super::write_history::WriteHistory;

/// Reads that one cached sum saves.
const RUN_READS: usize = 1024;

/// The state of one ministry on one node.
pub struct NamespaceMachine {
    namespace: Namespace,
    kv: Arc<dyn Kv>,
    applied: Mutex<Applied>,
    reign: watch::Sender<Option<(Epoch, NodeId)>>,
    /// A copy of the record. It is updated before the reply to the entry that changes it.
    pub(crate) transactions: watch::Sender<Arc<TransactionTable>>,
    /// The same for the frozen batch.
    pub(crate) frozen: watch::Sender<Option<Arc<FrozenBatch>>>,
    /// The same for the batch whose entries are being copied here.
    pub(crate) entry_copy: watch::Sender<Option<BatchNumber>>,
    /// The same for the table of volumes.
    pub(crate) volumes: watch::Sender<Arc<Volumes>>,
    /// The same for the table of snapshots.
    pub(crate) snapshots: watch::Sender<SnapshotHeader>,
    /// The same for the offsets of the outbox.
    pub(crate) outbox: watch::Sender<Range<u64>>,
    /// The same for the change feed.
    pub(crate) feed: watch::Sender<FeedHead>,
    /// Signals that a directory was detached, or has migrated here.
    pub(crate) detached: Notify,
    /// Signals a change of the trash.
    pub(crate) trash_changed: Notify,
    /// The bytes that have left the trash since this process began. It wraps around.
    pub(crate) trash_bytes_gone: AtomicU64,
    pub(crate) ephemerals: EphemeralSignals,
    /// Signals each change of the state.
    pub(crate) changes: watch::Sender<()>,
    purge_floor: PurgeFloor,
    /// Calls that wait for a lock.
    pub(crate) lock_waits: LockWaits,
    /// Digests of the state, for the comparison with the other members.
    pub(crate) digests: Digests,
    /// Which inodes the last entries have written.
    pub(crate) history: WriteHistory,
    /// Recursive totals, which lack `tree_changes`.
    pub(crate) totals: Arc<tokio::sync::Mutex<TotalsCache>>,
    pub(crate) tree_changes: TreeChanges,
    pub(crate) entry_changes: EntryChanges,
}

fn encode_applied(applied: &Applied) -> Vec<u8> {
    encoding::encode_after(vec![NAMESPACE_FORMAT], applied)
}

fn decode_applied(bytes: &[u8]) -> Result<Applied, StateError> {
    match bytes.split_first() {
        Some((&NAMESPACE_FORMAT, rest)) => encoding::decode_first(rest)
            .map_err(|error| StateError(format!("the applied record cannot be decoded: {error}"))),
        _ => Err(StateError(
            "the state of a ministry has an unknown format; start the newer version of ministryd \
             that wrote it"
                .to_owned(),
        )),
    }
}

impl NamespaceMachine {
    /// Loads the state from the store. A ministry's keyspace is its own number, but is passed
    /// separately, so that a ministry split off later could use its parent's.
    pub fn open(ministry: MinistryId, kv: Arc<dyn Kv>) -> Result<NamespaceMachine, StateError> {
        NamespaceMachine::open_up_to(ministry, kv, FeatureLevel::SUPPORTED)
    }

    /// Loads the state for a program whose highest feature level is `max_level`.
    pub fn open_up_to(
        ministry: MinistryId,
        kv: Arc<dyn Kv>,
        max_level: FeatureLevel,
    ) -> Result<NamespaceMachine, StateError> {
        let namespace = Namespace::new(ministry.0, ministry).up_to(max_level);
        let machine = NamespaceMachine {
            namespace,
            kv,
            applied: Mutex::default(),
            reign: watch::Sender::new(None),
            transactions: watch::Sender::default(),
            frozen: watch::Sender::default(),
            entry_copy: watch::Sender::default(),
            volumes: watch::Sender::default(),
            snapshots: watch::Sender::default(),
            outbox: watch::Sender::default(),
            feed: watch::Sender::default(),
            detached: Notify::new(),
            trash_changed: Notify::new(),
            trash_bytes_gone: AtomicU64::new(0),
            ephemerals: EphemeralSignals::default(),
            changes: watch::Sender::default(),
            purge_floor: PurgeFloor::default(),
            lock_waits: LockWaits::default(),
            digests: Digests::default(),
            history: WriteHistory::default(),
            totals: Arc::new(TotalsCache::new(namespace, RUN_READS).into()),
            tree_changes: TreeChanges::default(),
            entry_changes: EntryChanges::default(),
        };
        machine.load()?;
        Ok(machine)
    }

    fn load(&self) -> Result<(), StateError> {
        let level = self.namespace.level(self.reader()).map_err(kv_failed)?;
        self.namespace.check_level(level).map_err(kv_failed)?;
        let applied = self.kv.get(&self.namespace.applied_key()).map_err(kv_failed)?;
        let applied = applied.map_or(Ok(Applied::default()), |bytes| decode_applied(&bytes))?;
        let reign = self.namespace.reign(self.reader()).map_err(kv_failed)?;
        self.history.forget(applied.position.unwrap_or_default().index);
        *self.applied.lock() = applied;
        self.reign.send_replace(reign);
        self.lock_waits.wake_all();
        self.tree_changes.stop();
        self.entry_changes.stop();
        if self.namespace.last_batch(self.reader()).map_err(kv_failed)? != Default::default() {
            // The state does not say when, or with which files.
            self.ephemerals.note_import();
        }
        self.purge_floor.lower(InodeId(0));
        self.changes.send_replace(());
        self.load_feed()?;
        self.load_frozen()?;
        self.load_volumes()?;
        self.load_snapshots()?;
        self.load_transactions()
    }

    fn load_feed(&self) -> Result<(), StateError> {
        let outbox = self.namespace.outbox(self.reader()).map_err(kv_failed)?;
        if *self.outbox.borrow() != outbox {
            let ministry = self.namespace.ministry().to_string();
            metrics::gauge!("ministry_feed_outbox_bytes", "ministry" => ministry)
                .set((outbox.end - outbox.start) as f64);
            self.outbox.send_replace(outbox);
        }
        let head = self.namespace.feed_head(self.reader()).map_err(kv_failed)?;
        if *self.feed.borrow() != head {
            metrics::gauge!("ministry_feed_bytes", "ministry" => MinistryId::ROOT.to_string())
                .set(head.bytes as f64);
            self.feed.send_replace(head);
        }
        Ok(())
    }

    fn load_frozen(&self) -> Result<(), StateError> {
        let batch = self.namespace.frozen(self.reader()).map_err(kv_failed)?;
        self.frozen.send_replace(batch.map(Arc::new));
        self.entry_copy.send_replace(self.namespace.entry_copy(self.reader()).map_err(kv_failed)?);
        Ok(())
    }

    fn load_volumes(&self) -> Result<(), StateError> {
        let table = self.namespace.volumes(self.reader()).map_err(kv_failed)?;
        self.volumes.send_replace(Arc::new(table));
        Ok(())
    }

    fn load_snapshots(&self) -> Result<(), StateError> {
        self.snapshots
            .send_replace(self.namespace.snapshot_header(self.reader()).map_err(kv_failed)?);
        Ok(())
    }

    fn load_transactions(&self) -> Result<(), StateError> {
        let table = self.namespace.transactions(self.reader()).map_err(kv_failed)?;
        self.transactions.send_replace(Arc::new(table));
        Ok(())
    }

    /// Returns the file-system rules.
    pub fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    /// Returns the current state. Several reads may see different versions.
    pub fn reader(&self) -> &dyn KvRead {
        &*self.kv
    }

    /// Returns a consistent view for long scans, which may block.
    pub fn view(&self) -> Box<dyn KvRead + Send> {
        self.kv.view()
    }

    /// Reads a consistent view from a task. `ask` is called again if it needs the disk.
    pub fn read<T>(&self, ask: impl Fn(&dyn KvRead) -> Result<T, KvError>) -> Result<T, KvError> {
        let view = self.kv.view();
        view.limit_to_memory(true);
        let answer = ask(&*view);
        if !view.needs_disk() {
            return answer;
        }
        view.limit_to_memory(false);
        on_blocking_thread(|| ask(&*view))
    }

    /// Stores the result of a transaction, if this state is prepared for it. Only for a copy that no
    /// node runs on, because this bypasses the log.
    pub fn finish_offline(
        &self,
        id: TransactionId,
        completion: &Completion,
    ) -> Result<(), KvError> {
        // A copy may include entries that were never committed, and so other locks with this number.
        let table = self.namespace.transactions(self.reader())?;
        if table.find(completion.lock).is_none_or(|lock| lock.id != id) {
            return Ok(());
        }
        let mut overlay = Overlay::new(self.reader());
        self.namespace.finish(&mut overlay, completion)?;
        self.kv.write(overlay.into_batch())
    }

    /// Returns the lowest inode with a pending purge. May block. Only one task may call this.
    pub(crate) fn first_purge(&self) -> Result<Option<InodeId>, KvError> {
        self.purge_floor.raise(|from| {
            Ok(self.namespace.pending_purges(self.reader(), from, 1)?.first().map(|of| of.inode))
        })
    }

    /// Returns the last applied reign.
    pub fn reign(&self) -> Option<(Epoch, NodeId)> {
        *self.reign.borrow()
    }

    /// Returns the last entry that a view includes. `None`: the view is empty or incomplete.
    pub fn applied_in(&self, view: &dyn KvRead) -> Result<Option<LogIndex>, KvError> {
        let Some(bytes) = view.get(&self.namespace.applied_key())? else { return Ok(None) };
        let applied = decode_applied(&bytes).map_err(|error| KvError(error.0))?;
        Ok(applied.position.map(|position| position.index))
    }

    /// Returns the index of the last applied entry.
    pub fn applied_index(&self) -> LogIndex {
        self.applied.lock().position.map_or(LogIndex(0), |position| position.index)
    }
}

impl StateMachine for NamespaceMachine {
    fn applied(&self) -> Result<Applied, StateError> {
        Ok(self.applied.lock().clone())
    }

    fn apply(&self, batch: Vec<Committed>) -> Result<Vec<Bytes>, StateError> {
        let mut replies = Vec::new();
        for part in batch.split_inclusive(compares_states) {
            let write = |writes| self.kv.write(writes).map(|()| true);
            let more = self.carry_out(part, self.reader(), write)?;
            replies.extend(more.expect("a store that may wait takes what it is given"));
            if let Some(last) = part.last().filter(|last| compares_states(last)) {
                let (from, to) = self.namespace.keyspace_range();
                let blocks = snapshot::digest_blocks(self.kv.view_for_snapshot(), from, to);
                self.digests.request(last.position.index, blocks);
            }
        }
        Ok(replies)
    }

    fn apply_at_once(&self, batch: &[Committed]) -> Result<Option<Vec<Bytes>>, StateError> {
        // The runtime's thread must go on to answer pings.
        if batch.iter().any(|entry| compares_states(entry) || is_bulk(entry)) {
            return Ok(None);
        }
        let view = self.kv.view();
        view.limit_to_memory(true);
        match self.carry_out(batch, &*view, |writes| self.kv.write_at_once(&writes)) {
            Err(_) if view.needs_disk() => Ok(None),
            result => result,
        }
    }

    fn snapshot(&self) -> Result<Snapshot, StateError> {
        let view = self.kv.view_for_snapshot();
        let applied = view.get(&self.namespace.applied_key()).map_err(kv_failed)?;
        let applied = applied.map_or(Ok(Applied::default()), |bytes| decode_applied(&bytes))?;
        let (from, to) = self.namespace.keyspace_range();
        Ok(Snapshot { applied, blocks: snapshot::blocks(view, from, to) })
    }

    fn install(&self, applied: Applied, blocks: Blocks) -> Result<(), StateError> {
        let (from, to) = self.namespace.keyspace_range();
        let record = (self.namespace.applied_key(), encode_applied(&applied));
        snapshot::install(&*self.kv, from, to, blocks, record)?;
        self.load()
    }

    fn flush(&self) -> Result<(), StateError> {
        self.kv.flush().map_err(kv_failed)
    }
}

/// Returns whether the members compare their states after this entry.
fn compares_states(entry: &Committed) -> bool {
    matches!(&entry.body, Body::Commands(commands) if commands.iter().any(|bytes| Command::compares_states(bytes)))
}

fn is_bulk(entry: &Committed) -> bool {
    matches!(&entry.body, Body::Commands(commands) if commands.iter().any(|bytes| Command::is_bulk(bytes)))
}

/// Makes a blocking call while other tasks of the runtime continue. A single-threaded runtime is a
/// simulation or test, whose state is in memory.
fn on_blocking_thread<T>(call: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(call),
        _ => call(),
    }
}

impl NamespaceMachine {
    /// Applies entries and passes the resulting batch to `write`. `None`: `write` accepted nothing.
    fn carry_out(
        &self,
        batch: &[Committed],
        state: &dyn KvRead,
        write: impl FnOnce(Batch) -> Result<bool, KvError>,
    ) -> Result<Option<Vec<Bytes>>, StateError> {
        let mut applied = self.applied.lock().clone();
        let mut overlay = Overlay::remembering(state);
        let count = batch.iter().map(|committed| committed.body.command_count()).sum();
        let mut replies = Vec::with_capacity(count);
        let (mut reigned, mut transacted, mut migrated) = (false, false, false);
        let mut traced = Vec::new();
        let (mut has_volumes, mut has_snapshots) = (false, false);
        for committed in batch {
            match &committed.body {
                Body::Blank => {}
                Body::Membership(membership) => {
                    applied.membership.position = Some(committed.position);
                    applied.membership.membership = membership.clone();
                }
                Body::Commands(commands) => {
                    for bytes in commands {
                        let (rules, command) = self
                            .namespace
                            .decode_logged(bytes)
                            .map_err(|error| StateError(error.to_string()))?;
                        reigned |= matches!(command, Command::Reign { .. });
                        transacted |= matches!(command.untraced(), Command::Transaction { .. });
                        migrated |= matches!(command.untraced(), Command::Migration { .. });
                        has_snapshots |= matches!(command.untraced(), Command::Snapshot { .. });
                        has_volumes |= matches!(
                            command.untraced(),
                            Command::Volume { step: VolumeStep::Table(_), .. }
                        );
                        if let Command::Traced { id, .. } = command {
                            traced.push((TraceId(id), committed.position.index));
                        }
                        let answer = rules.apply(&mut overlay, &command).map_err(kv_failed)?;
                        replies.push(Bytes::from(answer.encode()));
                    }
                }
            }
            applied.position = Some(committed.position);
        }
        if migrated && self.frozen.borrow().is_none() {
            // Before the store shows imported records, or an unlogged write could change them.
            let batch = self.namespace.frozen(&overlay).map_err(kv_failed)?;
            self.frozen.send_replace(batch.map(Arc::new));
        }
        let settled = overlay.settled().to_vec();
        let mut writes = overlay.into_batch();
        let changes = self.namespace.changes(state, &writes);
        let in_trees = self.tree_changes.is_recording().then(|| changes.tree_changes());
        let in_trees = in_trees.transpose().map_err(kv_failed)?;
        self.history.record(applied.position.unwrap_or_default().index, &changes);
        let in_copies = self.entry_changes.of(&changes);
        let changes_feed = changes.changes_feed();
        let changes_trash = changes.changes_trash();
        let trash_bytes_gone = changes.trash_bytes_gone().map_err(kv_failed)?;
        let detaches = changes.detaches();
        let imports = migrated && changes.imports_ephemerals();
        if imports {
            self.ephemerals.note_import();
        }
        let may_expire = imports || changes.ends_session();
        let lowest_purge = changes.lowest_purge();
        writes.put(self.namespace.applied_key(), encode_applied(&applied));
        if !write(writes).map_err(kv_failed)? {
            return Ok(None);
        }
        *self.applied.lock() = applied;
        self.tree_changes.add(in_trees);
        in_copies.into_iter().for_each(|(recording, cookies)| recording.add(cookies));
        self.lock_waits.settled(&settled);
        self.trash_bytes_gone.fetch_add(trash_bytes_gone, Ordering::Relaxed);
        if changes_trash {
            self.trash_changed.notify_one();
        }
        if let Some(inode) = lowest_purge {
            self.purge_floor.lower(inode);
        }
        self.changes.send_replace(());
        for (trace, index) in traced {
            tracing::info!(%trace, ministry = %self.namespace.ministry(), %index, "applied");
        }
        if changes_feed {
            self.load_feed()?;
        }
        if transacted {
            self.load_transactions()?;
        }
        if migrated {
            self.load_frozen()?;
        }
        if may_expire {
            self.ephemerals.changed.notify_one();
        }
        if has_snapshots {
            self.load_snapshots()?;
        }
        if has_volumes {
            self.load_volumes()?;
        }
        if detaches {
            self.detached.notify_one();
        }
        if reigned {
            let reign = self.namespace.reign(self.reader()).map_err(kv_failed)?;
            self.reign.send_replace(reign);
        }
        Ok(Some(replies))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::sync::mpsc;

    use ministry_namespace::MigrationStep;

    use ministry_types::inode_set::InodeSet;
    use ministry_types::kv::{MemoryKv, Visit};
    use ministry_types::{InodeId, LogPosition, SessionId, Term, Timestamp};

    use super::*;

    /// A state whose disk completes a read only after another task of the runtime has run.
    struct SlowDisk {
        answer: Mutex<Option<mpsc::Receiver<()>>>,
    }

    struct SlowView {
        answer: Option<mpsc::Receiver<()>>,
        limited: AtomicBool,
        needs_disk: AtomicBool,
    }

    impl KvRead for SlowDisk {
        fn get(&self, _key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
            Ok(None)
        }

        fn scan(&self, _from: &[u8], _to: &[u8], _visit: Visit<'_>) -> Result<(), KvError> {
            Ok(())
        }
    }

    impl Kv for SlowDisk {
        fn write(&self, _batch: Batch) -> Result<(), KvError> {
            Ok(())
        }

        fn flush(&self) -> Result<(), KvError> {
            Ok(())
        }

        fn view(&self) -> Box<dyn KvRead + Send> {
            Box::new(SlowView {
                answer: self.answer.lock().take(),
                limited: AtomicBool::new(false),
                needs_disk: AtomicBool::new(false),
            })
        }
    }

    impl KvRead for SlowView {
        fn get(&self, _key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
            if self.limited.load(Ordering::Relaxed) {
                self.needs_disk.store(true, Ordering::Relaxed);
                return Err(KvError("not in memory".to_owned()));
            }
            self.answer.as_ref().unwrap().recv().unwrap();
            Ok(Some(b"found".to_vec()))
        }

        fn scan(&self, _from: &[u8], _to: &[u8], _visit: Visit<'_>) -> Result<(), KvError> {
            Ok(())
        }

        fn limit_to_memory(&self, limited: bool) {
            self.limited.store(limited, Ordering::Relaxed);
        }

        fn needs_disk(&self) -> bool {
            self.needs_disk.load(Ordering::Relaxed)
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn other_tasks_go_on_while_a_read_waits_for_the_disk() {
        let (answer, waits) = mpsc::channel();
        let disk = Arc::new(SlowDisk { answer: Mutex::new(Some(waits)) });
        let machine = NamespaceMachine::open(MinistryId(1), disk).unwrap();
        let read = tokio::spawn(async move {
            // Queued behind this task on the only worker.
            tokio::spawn(async move { answer.send(()).unwrap() });
            machine.read(|state| state.get(b"key"))
        });
        assert_eq!(read.await.unwrap().unwrap(), Some(b"found".to_vec()));
    }

    /// A store whose node ends after the first write.
    #[derive(Default)]
    struct Crashing {
        records: MemoryKv,
        has_written: AtomicBool,
    }

    impl KvRead for Crashing {
        fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
            self.records.get(key)
        }

        fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), KvError> {
            self.records.scan(from, to, visit)
        }
    }

    impl Kv for Crashing {
        fn write_at_once(&self, _batch: &Batch) -> Result<bool, KvError> {
            Ok(true)
        }

        fn write(&self, batch: Batch) -> Result<(), KvError> {
            let has_ended = self.has_written.swap(true, Ordering::Relaxed);
            if has_ended { Ok(()) } else { self.records.write(batch) }
        }

        fn flush(&self) -> Result<(), KvError> {
            self.records.flush()
        }

        fn view(&self) -> Box<dyn KvRead + Send> {
            self.records.view()
        }
    }

    fn first_entry(command: &Command) -> Committed {
        Committed {
            position: LogPosition { term: Term(1), leader: NodeId([1; 32]), index: LogIndex(1) },
            body: Body::Commands(vec![Bytes::from(command.encode())]),
        }
    }

    /// Otherwise a restart would apply the entry twice, or never.
    #[test]
    fn a_crash_does_not_separate_an_entry_from_its_index() {
        let (kv, epoch, node) = (Arc::new(Crashing::default()), Epoch(1), NodeId([1; 32]));
        let open = || NamespaceMachine::open(MinistryId(1), Arc::clone(&kv) as _).unwrap();
        let entry = first_entry(&Command::Reign { epoch, node, time: Timestamp(1) });
        open().apply(vec![entry]).unwrap();
        let restarted = open();
        assert_eq!(restarted.reign(), Some((epoch, node)));
        assert_eq!(restarted.applied_index(), LogIndex(1));
    }

    #[test]
    fn entries_that_need_the_disk_are_not_applied_on_a_thread_that_must_not_wait() {
        let disk = Arc::new(SlowDisk { answer: Mutex::default() });
        let machine = NamespaceMachine::open(MinistryId(1), disk).unwrap();
        let command = Command::EndSession { epoch: Epoch(1), session: SessionId([1; 16]) };
        assert!(machine.apply_at_once(&[first_entry(&command)]).unwrap().is_none());
    }

    fn empty() -> NamespaceMachine {
        NamespaceMachine::open(MinistryId(1), Arc::new(MemoryKv::default())).unwrap()
    }

    #[test]
    fn steps_of_migrations_and_removals_are_not_applied_on_the_thread_of_the_runtime() {
        let (epoch, step) = (Epoch(0), ministry_namespace::RemovalStep::DropLinks(Vec::new()));
        let at_once = |command| {
            let machine =
                NamespaceMachine::open(MinistryId(1), Arc::new(Crashing::default())).unwrap();
            machine.apply_at_once(&[first_entry(&command)]).unwrap().is_some()
        };
        assert!(at_once(Command::barrier(epoch)));
        assert!(!at_once(Command::Removal { epoch, time: Timestamp(1), step }));
        assert!(!at_once(Command::Migration { epoch, step: MigrationStep::Keep(BatchNumber(1)) }));
    }

    #[test]
    fn a_batch_counts_as_frozen_before_its_records_are_stored() {
        let (machine, batch, numbers) = (empty(), BatchNumber(1), InodeSet::of([InodeId(5)]));
        let step =
            MigrationStep::Import { batch, is_last: true, numbers, part: 0, records: Vec::new() };
        let entry = first_entry(&Command::Migration { epoch: Epoch(0), step });
        let mut frozen = None;
        let write = |writes| {
            frozen = machine.frozen.borrow().as_ref().map(|of| of.number);
            machine.kv.write(writes).map(|()| true)
        };
        machine.carry_out(&[entry], machine.reader(), write).unwrap();
        assert_eq!(frozen, Some(batch));
    }

    fn set_level(level: u32) -> Vec<Committed> {
        vec![first_entry(&Command::SetLevel { epoch: Epoch(0), level: FeatureLevel(level) })]
    }

    #[test]
    fn a_snapshot_has_the_feature_level() {
        let (source, target) = (empty(), empty());
        source.apply(set_level(2)).unwrap();
        let Snapshot { applied, blocks } = source.snapshot().unwrap();
        target.install(applied, blocks).unwrap();
        assert_eq!(target.namespace.level(target.reader()).unwrap(), FeatureLevel(2));
    }

    #[test]
    fn an_unsupported_feature_level_in_log_state_or_snapshot_stops_the_member() {
        let machine = empty();
        let in_log = machine.apply(set_level(99)).err();
        assert_eq!(machine.applied_index(), LogIndex(0));
        let mut newer = Batch::default();
        newer.put(vec![0, 0, 0, 0, 0, 0, 0, 1, 0x0b], vec![NAMESPACE_FORMAT, 99]);
        machine.kv.write(newer).unwrap();
        let in_state = NamespaceMachine::open(MinistryId(1), Arc::clone(&machine.kv)).err();
        let Snapshot { applied, blocks } = machine.snapshot().unwrap();
        for error in [in_log, in_state, empty().install(applied, blocks).err()] {
            assert!(error.unwrap().to_string().contains("feature level 99"));
        }
    }
}
