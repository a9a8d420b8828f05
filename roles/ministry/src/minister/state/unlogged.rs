//! Changes that the minister has in memory and not yet in the log: writes to files, access times.
//!
//! `ministry_namespace::unlogged` has the rules; this module does the sequencing. The minister
//! applies writes here ([`UnloggedTable::write`]), reads through this table,
//! and logs its content: before another change of the same file ([`UnloggedTable::begin`]), at
//! `fsync`, and periodically ([`SETTLE_INTERVAL`](ministry_types::limits::SETTLE_INTERVAL)).
//!
//! # Invariants
//!
//! While a change of a file is being logged, no write to that file is applied here, because it
//! would be based on a state that is about to change. Settling does not change what readers see, so
//! writes go on meanwhile. An unlogged change is removed only after the state includes it. Writes are numbered within the reign. When the log has all writes up to a
//! number, their clients may drop them.
//!
//! A write that depends on another session's unlogged write is logged together with it. Otherwise
//! it would be lost with that session.
//!
//! If the minister fails, the clients report these writes to the next one ([`super::reclaim`]).

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use ministry_namespace::{
    Namespace, Replay, ReplayNumber, Retold, Unlogged, UnloggedResult, UnloggedView, WriteCommand,
};
use ministry_types::kv::{KvError, KvRead};
use ministry_types::limits::{UNLOGGED_BYTES_MAX, UNLOGGED_FILES_MAX};
use ministry_types::operations::{ChangeResult, Operation, Outcome};
use ministry_types::{Caller, ChangeStamp, InodeId, SessionId, Timestamp};
use ministry_wire::minister::{RECLAIMED_WRITES, ReignId, RequestId, UnloggedMark};
use parking_lot::Mutex;
use rpds::RedBlackTreeMapSync;
use tokio::sync::Notify;

/// Number of files above which access times are not recorded. Half of the table is for writes.
const ACCESSED_FILES_MAX: usize = UNLOGGED_FILES_MAX / 2;

/// Unlogged changes of one reign.
#[derive(Debug, Default)]
pub struct UnloggedTable {
    inner: Mutex<Inner>,
    freed: Notify,
    dirty: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    /// A persistent map, so that a query can keep it as it was while writes go on.
    unlogged: UnloggedFiles,
    /// Files with entries that are being logged.
    in_flight: BTreeMap<InodeId, InFlight>,
    /// Replies to unlogged writes: the newest of each slot.
    answers: BTreeMap<(SessionId, u32), Answer>,
    /// Files of changes with an unknown outcome. They accept no writes until a later log entry is
    /// applied, which shows that these changes are complete.
    doubtful: Vec<InodeId>,
    bytes: usize,
    /// Number of writes numbered in this reign.
    numbered: u64,
    logged_until: u64,
    /// The next round also settles the access times.
    are_accesses_due: bool,
}

/// Number of entries for one file that are being logged.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
struct InFlight {
    changes: u32,
    /// Entries that only settle unlogged changes.
    settles: u32,
    /// The newest write in one of those.
    settling: Option<Timestamp>,
    /// The newest write that was logged meanwhile.
    logged: Option<Timestamp>,
}

/// The unlogged changes of all files at one moment.
pub type UnloggedFiles = RedBlackTreeMapSync<InodeId, Arc<Unlogged>>;

#[derive(Debug)]
struct Answer {
    sequence: u64,
    reply: ChangeResult,
    mark: UnloggedMark,
}

/// Outcome of a write.
#[derive(Debug)]
pub enum WriteOutcome {
    /// The reply, with a mark if the write is not logged.
    Answered(ChangeResult, Option<UnloggedMark>),
    /// A later request of its slot already has a reply.
    Stale,
    /// It must be logged.
    MustBeLogged,
}

/// Outcome of a write that an earlier minister had acknowledged.
#[derive(Debug, PartialEq, Eq)]
pub enum ReplayOutcome {
    /// The file includes it.
    Done,
    /// It can no longer be applied.
    Lost,
    /// It must be logged.
    MustBeLogged,
}

/// An entry for one file that is being logged.
#[derive(Debug)]
pub struct Begun {
    table: Arc<UnloggedTable>,
    inode: Option<InodeId>,
    settles_only: bool,
    /// The unlogged changes that must be logged before it.
    pub unlogged: Option<Arc<Unlogged>>,
}

impl UnloggedTable {
    /// Returns the unlogged changes of all files.
    ///
    /// Must be called *before* reading the state: a change that is settled in between is then in
    /// both, which is harmless, and never missing in both.
    pub fn snapshot(&self) -> UnloggedFiles {
        self.inner.lock().unlogged.clone()
    }

    /// Returns the number up to which all writes are logged.
    pub fn logged_until(&self) -> u64 {
        self.inner.lock().logged_until
    }

    /// Returns whether the file has no unlogged writes and no change in progress.
    pub fn is_clean(&self, inode: InodeId) -> bool {
        let inner = self.inner.lock();
        !inner.is_written(inode) && !inner.in_flight.contains_key(&inode)
    }

    /// Returns the unlogged changes of a file, if there are any. `None` while another change of the
    /// file is being logged. Entries that only settle these changes do not count.
    pub fn at_rest(&self, inode: InodeId) -> Option<Option<Arc<Unlogged>>> {
        let inner = self.inner.lock();
        (!inner.is_changing(inode)).then(|| inner.unlogged.get(&inode).cloned())
    }

    /// Returns the stored reply to a request, or that its slot has seen a later one.
    pub fn answered(&self, id: RequestId) -> Option<WriteOutcome> {
        self.inner.lock().answered(id)
    }

    /// Applies a write on top of `state`. `None`: a change of the file is in progress.
    pub fn write(
        &self,
        namespace: Namespace,
        state: &dyn KvRead,
        write: &Write<'_>,
    ) -> Result<Option<WriteOutcome>, KvError> {
        let Write { id, caller, operation, reign, now } = *write;
        let RequestId { session, slot, sequence } = id;
        let inode = operation.routing_inode();
        let mut inner = self.inner.lock();
        if let Some(known) = inner.answered(id) {
            return Ok(Some(known));
        }
        if inner.is_changing(inode) {
            return Ok(None);
        }
        if !inner.has_room() || inner.builds_on_another(operation, session) {
            return Ok(Some(WriteOutcome::MustBeLogged));
        }
        match namespace.replayed(state, session, slot, sequence)? {
            Some(Replay::Answered(reply)) => return Ok(Some(WriteOutcome::Answered(reply, None))),
            Some(Replay::Stale) => return Ok(Some(WriteOutcome::Stale)),
            None => {}
        }
        let stamp = ChangeStamp { time: now, epoch: reign.epoch };
        let number = Some(ReplayNumber { slot, sequence });
        let unlogged = WriteCommand { caller, stamp, now, session, number, operation };
        Ok(Some(match inner.write_unlogged(namespace, state, &unlogged)? {
            UnloggedResult::Answer(reply) => WriteOutcome::Answered(reply, None),
            UnloggedResult::MustBeLogged => WriteOutcome::MustBeLogged,
            UnloggedResult::Written { outcome, unlogged } => {
                let time = unlogged.newest().unwrap_or(now);
                inner.put(unlogged);
                inner.numbered += 1;
                let (reply, number) = (Ok(outcome), inner.last_number());
                let mark = UnloggedMark { reign, time, number };
                let answer = Answer { sequence, reply: reply.clone(), mark };
                inner.answers.insert((session, slot), answer);
                drop(inner);
                self.dirty.notify_one();
                WriteOutcome::Answered(reply, Some(mark))
            }
        }))
    }

    /// Applies a write that an earlier minister had acknowledged. `last_known`: its stamp with the epoch of the last
    /// minister that had it. `rewritten`: other such writes were applied to the file before. `None`: a change of the
    /// file is in progress.
    pub fn write_again(
        &self,
        namespace: Namespace,
        state: &dyn KvRead,
        write: &WriteCommand<'_>,
        last_known: ChangeStamp,
        rewritten: bool,
    ) -> Result<Option<ReplayOutcome>, KvError> {
        let inode = write.operation.routing_inode();
        let mut inner = self.inner.lock();
        if inner.in_flight.contains_key(&inode) {
            return Ok(None);
        }
        let retold = {
            let look_up = |inode| inner.unlogged.get(&inode).cloned();
            let view = UnloggedView::new(namespace, state, &look_up);
            namespace.retold(&view, write.session, write.operation, last_known)?
        };
        match retold {
            // The newer write was applied without this one.
            Retold::Covered if rewritten => return Ok(Some(ReplayOutcome::Lost)),
            Retold::Done | Retold::Covered => return Ok(Some(ReplayOutcome::Done)),
            Retold::Overtaken => return Ok(Some(ReplayOutcome::Lost)),
            Retold::Due if !inner.has_room() => return Ok(Some(ReplayOutcome::MustBeLogged)),
            Retold::Due => {}
        }
        Ok(Some(match inner.write_unlogged(namespace, state, write)? {
            // It changed nothing.
            UnloggedResult::Answer(Ok(Outcome::Written { .. } | Outcome::Attributes(_))) => {
                ReplayOutcome::Done
            }
            UnloggedResult::Answer(_) => ReplayOutcome::Lost,
            UnloggedResult::MustBeLogged => ReplayOutcome::MustBeLogged,
            UnloggedResult::Written { unlogged, .. } => {
                inner.put(unlogged);
                drop(inner);
                self.dirty.notify_one();
                ReplayOutcome::Done
            }
        }))
    }

    /// Records the access time of an object. Skipped while a change is in progress, because it is
    /// not worth a wait, and if many files were read, because writes need the space. Settling is no change.
    /// Returns whether it is recorded.
    pub fn access(&self, inode: InodeId, now: Timestamp) -> bool {
        let mut inner = self.inner.lock();
        if inner.is_changing(inode) || inner.unlogged.size() >= ACCESSED_FILES_MAX {
            return false;
        }
        let unlogged = match inner.unlogged.get(&inode) {
            Some(unlogged) if unlogged.atime.is_some_and(|newer| newer.since > now) => {
                return false;
            }
            Some(unlogged) => (**unlogged).clone().read(now),
            None => Unlogged::access(inode, now),
        };
        inner.put(unlogged);
        drop(inner);
        self.dirty.notify_one();
        true
    }

    /// Has the access times settled with the next writes. Until then, no clerk can answer about their inodes.
    pub fn hurry_accesses(&self) {
        self.inner.lock().are_accesses_due = true;
        self.dirty.notify_one();
    }

    /// Starts a change of `inode` that will be logged. `None`: it concerns no writable file.
    pub fn begin(self: &Arc<UnloggedTable>, inode: Option<InodeId>) -> Begun {
        let unlogged = inode.and_then(|inode| {
            let mut inner = self.inner.lock();
            inner.in_flight.entry(inode).or_default().changes += 1;
            inner.unlogged.get(&inode).cloned()
        });
        Begun { table: Arc::clone(self), inode, settles_only: false, unlogged }
    }

    /// Starts an entry that only settles the unlogged changes of `inode`. Writes go on meanwhile:
    /// they build on the same unlogged changes, and include them.
    pub fn begin_settling(self: &Arc<UnloggedTable>, inode: InodeId) -> Begun {
        let mut inner = self.inner.lock();
        let unlogged = inner.unlogged.get(&inode).cloned();
        let in_flight = inner.in_flight.entry(inode).or_default();
        in_flight.settles += 1;
        in_flight.settling = unlogged.as_ref().and_then(|unlogged| unlogged.newest());
        drop(inner);
        Begun { table: Arc::clone(self), inode: Some(inode), settles_only: true, unlogged }
    }

    /// Waits for the entries that are settling all writes of a file, if there are any. Returns whether all are logged.
    pub async fn join_settling(&self, inode: InodeId) -> bool {
        loop {
            let freed = self.freed.notified();
            {
                let inner = self.inner.lock();
                let Some(unlogged) = inner.unlogged.get(&inode) else { return true };
                let has_all = |of: &InFlight| of.settles > 0 && of.settling == unlogged.newest();
                if !inner.in_flight.get(&inode).is_some_and(has_all) {
                    return false;
                }
            }
            freed.await;
        }
    }

    /// Completes when a file may accept writes again. Must be created before checking the file.
    pub fn freed(&self) -> tokio::sync::futures::Notified<'_> {
        self.freed.notified()
    }

    /// Waits until there is something to settle.
    pub async fn dirty(&self) {
        self.dirty.notified().await;
    }

    /// Returns the files to settle, and the number up to which all writes are logged afterwards.
    /// Includes files with access times only if `accesses` is set, or after [`UnloggedTable::hurry_accesses`].
    pub fn to_settle(&self, accesses: bool) -> (u64, Vec<InodeId>) {
        let mut inner = self.inner.lock();
        let accesses = std::mem::take(&mut inner.are_accesses_due) || accesses;
        let wanted = inner.unlogged.iter().filter(|(_, one)| accesses || one.is_written());
        (inner.last_number(), wanted.map(|(inode, _)| *inode).collect())
    }

    /// Records that all writes up to `number` are logged.
    pub fn settled(&self, number: u64) {
        let mut inner = self.inner.lock();
        inner.logged_until = inner.logged_until.max(number);
    }

    /// Takes the files of changes with unknown outcome, until [`UnloggedTable::resolved`].
    pub fn take_doubtful(&self) -> Vec<InodeId> {
        std::mem::take(&mut self.inner.lock().doubtful)
    }

    /// Returns files of [`UnloggedTable::take_doubtful`]. `done`: a later entry was applied, and
    /// after that the unlogged changes of these files were settled.
    pub fn resolved(&self, inodes: Vec<InodeId>, done: bool) {
        let mut inner = self.inner.lock();
        for inode in inodes {
            if done {
                debug_assert!(!inner.is_written(inode), "it was settled before");
                inner.end(inode, false);
            } else {
                inner.doubtful.push(inode);
            }
        }
        drop(inner);
        self.freed.notify_waiters();
    }

    /// Drops the replies of an ended session, which will not be repeated.
    pub fn forget_session(&self, session: SessionId) {
        let mut inner = self.inner.lock();
        let of = (session, 0)..=(session, u32::MAX);
        let slots: Vec<_> = inner.answers.range(of).map(|(key, _)| *key).collect();
        for slot in slots {
            inner.answers.remove(&slot);
        }
    }

    /// Returns the number of files with unlogged changes.
    pub fn files(&self) -> usize {
        self.inner.lock().unlogged.size()
    }

    /// Returns the memory of all unlogged changes.
    pub fn bytes(&self) -> usize {
        self.inner.lock().bytes
    }
}

/// A write to apply.
#[derive(Debug, Clone, Copy)]
pub struct Write<'a> {
    /// Identity of the request.
    pub id: RequestId,
    /// The user that makes the request.
    pub caller: &'a Caller,
    /// What to write.
    pub operation: &'a Operation,
    /// The reign.
    pub reign: ReignId,
    /// Current wall clock time.
    pub now: Timestamp,
}

impl Inner {
    fn answered(&self, id: RequestId) -> Option<WriteOutcome> {
        let answer = self.answers.get(&(id.session, id.slot))?;
        match answer.sequence.cmp(&id.sequence) {
            Ordering::Less => None,
            Ordering::Equal => {
                Some(WriteOutcome::Answered(answer.reply.clone(), Some(answer.mark)))
            }
            Ordering::Greater => Some(WriteOutcome::Stale),
        }
    }

    /// Returns the number of the newest write. Writes of earlier reigns share the first number.
    fn last_number(&self) -> u64 {
        RECLAIMED_WRITES + self.numbered
    }

    /// Returns whether a change of the file is being logged. Entries that only settle do not count.
    fn is_changing(&self, inode: InodeId) -> bool {
        self.in_flight.get(&inode).is_some_and(|in_flight| in_flight.changes > 0)
    }

    fn is_written(&self, inode: InodeId) -> bool {
        self.unlogged.get(&inode).is_some_and(|unlogged| unlogged.is_written())
    }

    fn has_room(&self) -> bool {
        self.bytes <= UNLOGGED_BYTES_MAX && self.unlogged.size() < UNLOGGED_FILES_MAX
    }

    /// Returns whether a write builds on an unlogged write of another session. A report of bytes in storage does not: it
    /// remains valid if the other write is lost. But it would hide the loss of a `chmod` or `utimes`.
    fn builds_on_another(&self, operation: &Operation, session: SessionId) -> bool {
        let Some(unlogged) = self.unlogged.get(&operation.routing_inode()) else { return false };
        unlogged.is_of_another(session)
            && (unlogged.sets_attributes() || !matches!(operation, Operation::ReportWrite { .. }))
    }

    fn write_unlogged(
        &self,
        namespace: Namespace,
        state: &dyn KvRead,
        write: &WriteCommand<'_>,
    ) -> Result<UnloggedResult, KvError> {
        let look_up = |inode| self.unlogged.get(&inode).cloned();
        let view = UnloggedView::new(namespace, state, &look_up);
        let before = look_up(write.operation.routing_inode());
        namespace.write_unlogged(&view, write, before.as_deref())
    }

    fn put(&mut self, unlogged: Unlogged) {
        let inode = unlogged.inode;
        let before = self.unlogged.get(&inode).map_or(0, |before| before.bytes());
        self.bytes = self.bytes + unlogged.bytes() - before;
        self.unlogged.insert_mut(inode, Arc::new(unlogged));
    }

    /// Removes what was logged from the unlogged changes of a file. Later writes remain. They build on
    /// the newest logged ones, so an entry that ends after a later one removes nothing.
    fn remove(&mut self, inode: InodeId, logged: &Unlogged) {
        let in_flight = self.in_flight.entry(inode).or_default();
        let is_late = logged.newest().is_some_and(|newest| Some(newest) <= in_flight.logged);
        in_flight.logged = in_flight.logged.max(logged.newest());
        if let Some(now) = self.unlogged.get(&inode).filter(|_| !is_late).cloned() {
            match now.since(logged) {
                Some(later) => self.put(later),
                None => {
                    self.unlogged.remove_mut(&inode);
                    self.bytes -= now.bytes();
                }
            }
        }
        for answered in &logged.answered {
            let slot = (answered.session, answered.slot);
            if self.answers.get(&slot).is_some_and(|known| known.sequence == answered.sequence) {
                self.answers.remove(&slot);
            }
        }
    }

    fn end(&mut self, inode: InodeId, settles_only: bool) {
        let Entry::Occupied(mut entry) = self.in_flight.entry(inode) else {
            unreachable!("a change ends once");
        };
        let in_flight = entry.get_mut();
        match settles_only {
            true => in_flight.settles -= 1,
            false => in_flight.changes -= 1,
        }
        if (in_flight.changes, in_flight.settles) == (0, 0) {
            entry.remove();
        }
    }
}

impl Begun {
    /// Ends the change: it and the unlogged changes before it were applied.
    pub fn logged(mut self) {
        let Some(inode) = self.inode.take() else { return };
        let mut inner = self.table.inner.lock();
        if let Some(unlogged) = &self.unlogged {
            inner.remove(inode, unlogged);
        }
        inner.end(inode, self.settles_only);
        drop(inner);
        self.table.freed.notify_waiters();
    }
}

impl Drop for Begun {
    /// The outcome is unknown: the entry may still be applied. Settling late has no effect, because
    /// the unlogged changes remain in the table until a later entry has settled them.
    fn drop(&mut self) {
        let Some(inode) = self.inode else { return };
        let mut inner = self.table.inner.lock();
        match self.settles_only {
            true => inner.end(inode, true),
            false => inner.doubtful.push(inode),
        }
        drop(inner);
        self.table.dirty.notify_one();
        self.table.freed.notify_waiters();
    }
}

#[cfg(test)]
mod tests;
