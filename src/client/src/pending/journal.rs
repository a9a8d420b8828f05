//! Makes changes in this client's own directories, and sends them to the minister later.
//!
//! When a client creates a directory, the minister can give it to the client for itself. The client also
//! requests existing directories that it changes often (`existing`). Nobody else
//! sees such a directory until the minister has taken it back. Until then, this module carries out changes
//! in it on a copy of its records, with the rules of the minister ([`Namespace::rehearse`]). It answers
//! queries from this copy. [`crate::sessions`] sends the changes in order, many at a time. This follows
//! the asynchronous directory operations of CephFS and the metadata write-back cache of Lustre.
//!
//! Each session has its own journal. [`crate::metadata`] asks it first.
//!
//! # Invariants
//!
//! An inode is *here* if the copy has all records about it, or those that a change of its names needs. A large
//! directory can lack names (`pages`).
//! While it is here, the copy is the present
//! state, and the records of the minister and of [`crate::cache::record_cache`] may be outdated. An operation is
//! carried out here only if all inodes that it affects are here.
//!
//! A directory is given back only after all changes in it are in the log of the minister.
//!
//! # Failure modes
//!
//! If this client dies, the changes that were not sent stay in its [spool](super::spool). Without one they are lost, the
//! newest ones first. If the minister rejects a change, it and all later ones go to [`super::unsent`], and
//! [`crate::losses`] tells the programs.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ministry_namespace::{Affected, Namespace, Overlay, Rehearsed};
use ministry_transport::trace::{self, Stage};
use ministry_types::government::ClusterMap;
use ministry_types::inode_flags::FLAGS_XATTR;
use ministry_types::kv::{KvError, Step};
use ministry_types::leases::DIRSYNC_XATTR;
use ministry_types::limits::INODE_BLOCK;
use ministry_types::operations::{JournalStep, Operation, Outcome, Preconditions};
use ministry_types::{
    Attributes, Caller, FileKind, FsError, InodeId, MinistryId, SessionId, Timestamp,
};
use ministry_wire::minister::OwnDirectory;
use parking_lot::RwLock;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::cache::record_cache::RecordCache;
use crate::pending::spool::{Position, Record, Spool};
use backlog::{Backlog, data_of};
pub(crate) use backlog::{Entry, STEPS_AT_ONCE, fitting_steps};
pub(crate) use existing::{Requested, Wanted};
use numbers::Reservations;
use pacing::Pacing;
pub(crate) use pages::Page;
use pages::PartialDirectories;
pub(crate) use sending::Batch;
pub(crate) use sequence::Sequence;
use staging::Staging;
pub(crate) use staging::{Upload, drop_data_if};

mod backlog;
mod existing;
mod leaving;
mod level;
mod numbers;
mod pacing;
mod pages;
mod queries;
mod removals;
mod sending;
mod sequence;
mod staging;

/// How long a change waits for others, so that they are sent together.
const GATHER: Duration = Duration::from_millis(20);
/// How far changes here can be ahead of the minister's clock, to be newer than those of the minister.
const AHEAD_MAX: Duration = Duration::from_secs(1);
/// Maximum size of the copy. When met, all directories are given back.
const COPY_BYTES_MAX: usize = 64 << 20;
/// What the tree and the allocator add to each record of the copy.
const RECORD_OVERHEAD: usize = 96;

type Records = BTreeMap<Vec<u8>, Vec<u8>>;

/// What to do with an operation or a query.
#[derive(Debug, PartialEq)]
pub(crate) enum Here<T> {
    /// It was carried out here.
    Done(T),
    /// It does not concern this client's own directories. Ask the minister.
    Elsewhere,
    /// The minister must carry it out. Give these inodes back first.
    GiveBack(Vec<InodeId>),
    /// The minister must answer it. Send all changes first.
    Flush,
    /// Names of a large directory are needed. Load them, then try again.
    Page(Page),
    /// More inode numbers are needed.
    Numbers,
    /// Wait for [`Journal::progress`], then try again.
    Wait,
}

/// The journal of one session.
#[derive(Debug)]
pub(crate) struct Journal {
    rules: Namespace,
    ministry: MinistryId,
    session: SessionId,
    is_on: bool,
    /// The spool, and the map that tells the era of each step.
    spool: OnceLock<(Arc<Spool>, watch::Receiver<Arc<ClusterMap>>)>,
    inner: RwLock<Inner>,
    /// Signals the first change to send.
    due: Notify,
    /// Signals that somebody waits until all changes are sent.
    urgent: Notify,
    /// Signals that changes were sent, or directories given back.
    progress: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    copy: Records,
    /// Size of the copy.
    bytes: usize,
    /// The inodes that are here.
    here: HashSet<InodeId>,
    /// Those of them that are directories.
    directories: BTreeSet<InodeId>,
    partial: PartialDirectories,
    /// Files without a name, while their directory is here. Afterwards their volume can change without a recall.
    unnamed: HashMap<InodeId, InodeId>,
    /// Those of them that are existing files, and the number of changes until the log has their last one. Only their
    /// names can be changed here.
    names: BTreeMap<InodeId, u64>,
    /// Inodes with a request under way, and whether the reply counts.
    requested: HashMap<InodeId, bool>,
    reservations: Reservations,
    level: level::SessionLevel,
    pacing: Pacing,
    staging: Staging,
    /// Number of calls that are giving directories back. Until they end, nothing is changed here.
    closing: usize,
    /// Others may have used the directories without the last changes. The minister knows.
    is_doubtful: bool,
    /// The changes to send.
    steps: Backlog,
    /// Number of changes that were sent or lost.
    ended: u64,
    /// Files in chunks with a new truncation, and the number of changes until it is in the log. Storage must
    /// not see it before: if it were lost, the file could not be read.
    truncated: BTreeMap<InodeId, u64>,
    /// Number of changes until the log has the last report that changed more than times.
    grown: u64,
    /// Removed files that are not open, and the number of changes until the minister knows that.
    removed: BTreeMap<InodeId, u64>,
    /// Number of times that inodes have left.
    departures: u64,
    /// How many times changes were lost.
    losses: u64,
    /// Nothing is sent any more.
    has_ended: bool,
    /// The minister's time at a moment.
    clock: Option<(Timestamp, Instant)>,
    newest: Timestamp,
}

impl Inner {
    /// Replaces the copy by one without inodes and numbers.
    fn begin_copy(&mut self, rules: &Namespace, session: SessionId) {
        (self.copy, self.bytes) = (Records::new(), 0);
        let mut copy = Overlay::new(&self.copy);
        rules.begin_copy(&mut copy, session);
        self.level.write(rules, &mut copy);
        let begun = copy.into_batch().steps;
        self.write(begun);
    }

    /// Returns the present time by the minister's clock.
    fn clock_time(&self) -> Timestamp {
        self.clock.map_or(self.newest, |(time, at)| {
            let passed = i64::try_from(at.elapsed().as_nanos()).unwrap_or(i64::MAX);
            Timestamp(time.0.saturating_add(passed))
        })
    }

    /// Returns the time of a new change, later than all earlier ones.
    fn time(&mut self) -> Timestamp {
        self.newest = self.newest.advance(self.clock_time());
        self.newest
    }

    fn set_clock(&mut self, time: Timestamp) {
        self.clock = Some((time, Instant::now()));
        // The clock of an earlier minister may have been far ahead.
        self.newest = self.newest.min(self.latest());
    }

    /// Returns the latest time that a new change may have.
    fn latest(&self) -> Timestamp {
        let ahead = i64::try_from(AHEAD_MAX.as_nanos()).unwrap_or(i64::MAX);
        Timestamp(self.clock_time().0.saturating_add(ahead))
    }

    /// Returns the number of changes when all present ones are sent or lost.
    fn until(&self) -> u64 {
        self.ended + self.steps.len() as u64
    }

    /// Returns whether a new truncation of a file is not in the log yet.
    fn is_truncating(&self, inode: InodeId) -> bool {
        self.truncated.get(&inode).is_some_and(|until| *until > self.ended)
    }

    /// Returns whether there are changes to send, and all of them only set the times of overwritten files.
    fn has_only_overwrites(&self) -> bool {
        let is_report =
            |step: &JournalStep| matches!(step.operation, Operation::ReportWrite { .. });
        self.grown <= self.ended && !self.steps.is_empty() && self.steps.iter().all(is_report)
    }

    /// Returns whether the copy has all records about an inode, and certainly nobody else has used it.
    fn owns(&self, inode: InodeId) -> bool {
        self.here.contains(&inode) && !self.names.contains_key(&inode) && !self.is_doubtful
    }

    /// Returns what to give back, if the copy is full.
    fn make_room<T>(&self) -> Option<Here<T>> {
        (self.bytes >= COPY_BYTES_MAX).then(|| Here::GiveBack(self.here.iter().copied().collect()))
    }

    /// Ignores these inodes in the replies that are under way.
    fn recall_requested<'a>(&mut self, inodes: impl IntoIterator<Item = &'a InodeId>) {
        for inode in inodes {
            self.requested.entry(*inode).and_modify(|counts| *counts = false);
        }
    }

    /// Makes changes in the copy.
    fn write(&mut self, steps: Vec<Step>) {
        for step in steps {
            match step {
                Step::Put(key, value) => {
                    let length = RECORD_OVERHEAD + key.len();
                    self.bytes += length + value.len();
                    if let Some(before) = self.copy.insert(key, value) {
                        self.bytes -= length + before.len();
                    }
                }
                Step::Delete(key) => self.remove(&key),
                Step::DeleteRange(from, to) => self.remove_range((from, to)),
            }
        }
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some(value) = self.copy.remove(key) {
            self.bytes -= RECORD_OVERHEAD + key.len() + value.len();
        }
    }

    fn remove_range(&mut self, (from, to): (Vec<u8>, Vec<u8>)) {
        for (key, value) in self.copy.extract_if(from..to, |_, _| true) {
            self.bytes -= RECORD_OVERHEAD + key.len() + value.len();
        }
    }

    /// Returns whether all these names are free, or their objects are here. `false` also if one is a
    /// directory and `files` is set.
    fn knows_names(
        &self,
        rules: &Namespace,
        names: &[(InodeId, Vec<u8>)],
        files: bool,
    ) -> Result<bool, KvError> {
        for (directory, name) in names {
            let Some((_, inode)) = rules.find(&self.copy, *directory, name)? else { continue };
            if !self.here.contains(&inode) || (files && self.directories.contains(&inode)) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Journal {
    /// Creates the empty journal of a session. If it is not on, it stays empty.
    pub fn new(ministry: MinistryId, session: SessionId, is_on: bool) -> Journal {
        let rules = Namespace::new(ministry.0, ministry);
        let mut inner = Inner::default();
        inner.begin_copy(&rules, session);
        Journal {
            rules,
            ministry,
            session,
            is_on,
            spool: OnceLock::new(),
            inner: RwLock::new(inner),
            due: Notify::new(),
            urgent: Notify::new(),
            progress: Notify::new(),
        }
    }

    /// Copies all steps to a spool. It must precede the first one.
    pub fn use_spool(&self, spool: &Arc<Spool>, maps: watch::Receiver<Arc<ClusterMap>>) {
        self.spool.get_or_init(|| (Arc::clone(spool), maps));
    }

    /// Returns whether the client wants own directories.
    pub fn is_on(&self) -> bool {
        self.is_on
    }

    /// Returns whether an inode is here.
    pub fn has(&self, inode: InodeId) -> bool {
        self.is_on && self.inner.read().here.contains(&inode)
    }

    /// Returns whether an inode is here, and certainly nobody else has used it.
    pub fn changes(&self, inode: InodeId) -> bool {
        let inner = self.inner.read();
        inner.here.contains(&inode) && !inner.is_doubtful
    }

    /// Returns the inodes that are here.
    pub fn inodes(&self) -> Vec<InodeId> {
        self.inner.read().here.iter().copied().collect()
    }

    /// Allows to cache the data of a file, if it is here. Returns whether it may be cached.
    pub fn allow_data(&self, inode: InodeId, cache: &RecordCache) -> bool {
        if !self.is_on {
            return false;
        }
        let inner = self.inner.read();
        let is_here = inner.owns(inode);
        if is_here {
            cache.data().allow(cache.ministry(), inode);
        }
        is_here
    }

    /// Returns whether an inode is here as a whole, and certainly nobody else has used it.
    pub fn owns(&self, inode: InodeId) -> bool {
        self.is_on && self.inner.read().owns(inode)
    }

    /// Makes later changes here newer than a change that the minister has made.
    pub fn follow(&self, change: Timestamp) {
        if self.is_on {
            let mut inner = self.inner.write();
            inner.newest = inner.newest.max(change.min(inner.latest()));
        }
    }

    /// Returns a number that changes when inodes leave. An answer of the minister from before is outdated
    /// for them.
    pub fn departures(&self) -> u64 {
        if self.is_on { self.inner.read().departures } else { 0 }
    }

    /// Adds a new directory that the minister has given to this client. `since`: the moment of the
    /// cache before the request.
    pub fn adopt(&self, directory: InodeId, own: OwnDirectory, cache: &RecordCache, since: u64) {
        let mut inner = self.inner.write();
        // It may have been taken back already. The recall is noted before it arrives here.
        if !self.is_on || inner.is_doubtful || !cache.is_unchanged(directory, since) {
            return;
        }
        // Another call may have found and requested it.
        if !inner.here.insert(directory) {
            return;
        }
        let mut copy = Overlay::new(&inner.copy);
        self.rules.add_directory(&mut copy, directory, own.record.to_vec());
        self.rules.add_label(&mut copy, directory, own.volume);
        let added = copy.into_batch().steps;
        inner.write(added);
        inner.directories.insert(directory);
        inner.set_clock(own.time);
    }

    /// Carries out an operation, if it concerns only inodes that are here.
    pub fn change(&self, caller: &Caller, operation: &Operation) -> Here<Result<Outcome, FsError>> {
        if !self.is_on || matches!(operation, Operation::ReserveNumbers { .. }) {
            return Here::Elsewhere;
        }
        let mut inner = self.inner.write();
        let inner = &mut *inner;
        if inner.here.is_empty() {
            return Here::Elsewhere;
        }
        let names = Affected::names(operation);
        let mut inodes: Vec<InodeId> = names.iter().map(|(directory, _)| *directory).collect();
        match operation {
            Operation::Link { inode, .. } | Operation::LinkUnnamed { inode, .. } => {
                inodes.push(*inode)
            }
            _ => inodes.push(operation.routing_inode()),
        }
        let are_here: Vec<InodeId> =
            inodes.iter().copied().filter(|inode| inner.here.contains(inode)).collect();
        if are_here.is_empty() {
            return Here::Elsewhere;
        }
        if inner.is_doubtful || inner.closing > 0 {
            return Here::Wait;
        }
        if let Some(file) = are_here.iter().find(|inode| inner.names.contains_key(inode)) {
            return Here::GiveBack(vec![*file]);
        }
        let is_truncating = inodes.iter().any(|inode| inner.is_truncating(*inode));
        if is_truncating || inner.staging.delays(operation, inner.ended) {
            self.urgent.notify_one();
            return Here::Wait;
        }
        if let Operation::Settle { inode, data_only } = *operation {
            let attributes = self.rules.attributes(&inner.copy, inode).ok().flatten();
            return match attributes.filter(|_| data_only && inner.has_only_overwrites()) {
                Some(attributes) => Here::Done(Ok(Outcome::Attributes(attributes))),
                None => Here::Flush,
            };
        }
        if inner.steps.is_full(Instant::now()) {
            self.urgent.notify_one();
            return Here::Wait;
        }
        if let Some(give_back) = inner.make_room() {
            return give_back;
        }
        let are_all_here = are_here.len() == inodes.len();
        let mut missing = names
            .iter()
            .filter_map(|(directory, name)| inner.partial.missing_name(*directory, name));
        if are_all_here && let Some(page) = missing.next() {
            return Here::Page(page);
        }
        let is_possible = are_all_here
            && match operation {
                Operation::Unlink { .. } | Operation::RemoveDirectory { .. } => {
                    inner.knows_names(&self.rules, &names, false).unwrap_or(false)
                }
                Operation::Rename { parent, new_parent, mode, .. } => {
                    // To move a directory, all directories above the new name must be known.
                    let files = parent != new_parent;
                    !mode.leaves_whiteout()
                        && inner.knows_names(&self.rules, &names, files).unwrap_or(false)
                }
                Operation::RemoveTree { .. }
                | Operation::Trash(_)
                | Operation::Coordination(_)
                | Operation::Lock { .. }
                | Operation::Unlock { .. }
                | Operation::CancelLock { .. }
                | Operation::InsistLock { .. }
                | Operation::LeaseLocks { .. }
                | Operation::ReturnLocks { .. } => false,
                Operation::LinkUnnamed { inode, .. } => inner.unnamed.contains_key(inode),
                Operation::ReportWrite { turn, .. } => *turn == 0,
                Operation::SetXattr { name, .. } => name != DIRSYNC_XATTR && name != FLAGS_XATTR,
                _ => true,
            };
        if !is_possible {
            return Here::GiveBack(are_here);
        }
        if operation.is_creation()
            && self.rules.free_numbers(&inner.copy).unwrap_or(0) < INODE_BLOCK
        {
            return Here::Numbers;
        }
        let moved = inner.moved_by(&self.rules, operation);
        match self.rehearse(inner, caller, operation) {
            // The spool is full, or the file has too many truncations that storage has not confirmed.
            Ok(Err(FsError::Overloaded)) => Here::GiveBack(are_here),
            Ok(result) => {
                let until = inner.until();
                for (_, object) in moved {
                    inner.names.entry(object).and_modify(|logged| *logged = until);
                }
                let is_removal =
                    matches!(operation, Operation::Unlink { .. } | Operation::Rename { .. });
                if !names.is_empty() || operation.is_creation() {
                    inner.pacing.served(inodes[0], is_removal, Instant::now());
                }
                Here::Done(result)
            }
            Err(error) => {
                tracing::error!(%error, "a change cannot be carried out here");
                Here::GiveBack(are_here)
            }
        }
    }

    /// Carries out an operation and adds it to the changes to send.
    fn rehearse(
        &self,
        inner: &mut Inner,
        caller: &Caller,
        operation: &Operation,
    ) -> Result<Result<Outcome, FsError>, KvError> {
        inner.follow_level(&self.rules);
        let time = inner.time();
        let inode = operation.routing_inode();
        let before = self.rules.attributes(&inner.copy, inode)?;
        let find = |directory, name: &[u8]| {
            self.rules
                .find(&inner.copy, directory, name)
                .map(|found| found.map(|(_, object)| object))
        };
        let objects = match operation {
            Operation::Rename { parent, name, new_parent, new_name, .. } => {
                [find(*parent, name)?, find(*new_parent, new_name)?]
            }
            Operation::Unlink { parent, name } => [find(*parent, name)?, None],
            Operation::Link { inode, .. } | Operation::LinkUnnamed { inode, .. } => {
                [Some(*inode), None]
            }
            _ => [Some(inode).filter(|inode| !inner.directories.contains(inode)), None],
        };
        let preconditions = self.rules.preconditions(&inner.copy, operation)?;
        let mut copy = Overlay::new(&inner.copy);
        let rehearsed = self.rules.rehearse(&mut copy, self.session, caller, time, operation)?;
        let Rehearsed { outcome, step } = match rehearsed {
            Ok(rehearsed) => rehearsed,
            Err(error) => return Ok(Err(error)),
        };
        let changes = copy.into_batch().steps;
        let Some(step) = step else {
            inner.write(changes);
            return Ok(Ok(outcome));
        };
        let offset = if let Outcome::Written { offset, .. } = outcome { offset } else { 0 };
        let Some(entry) = self.enter(inner, step, preconditions, objects, offset) else {
            metrics::counter!("ministry_client_spool_full_total").increment(1);
            return Ok(Err(FsError::Overloaded));
        };
        inner.write(changes);
        if let Some(number) = entry.step.number {
            inner.here.insert(number);
            if let Operation::CreateUnnamed { parent, .. } = operation {
                inner.unnamed.insert(number, *parent);
            }
            if let Outcome::Attributes(Attributes { kind: FileKind::Directory, .. }) = &outcome {
                inner.directories.insert(number);
            }
        }
        inner.steps.push(entry);
        let after = self.rules.attributes(&inner.copy, inode)?;
        if let Some((before, after)) = before.zip(after).filter(|(of, _)| of.layout.is_chunked()) {
            if before.layout.truncate_sequence() < after.layout.truncate_sequence() {
                inner.truncated.retain(|_, until| *until > inner.ended);
                inner.truncated.insert(inode, inner.until());
            }
            if (Attributes { mtime: after.mtime, ctime: after.ctime, ..before }) != after {
                inner.grown = inner.until();
            }
        }
        match inner.steps.len() {
            1 => self.due.notify_one(),
            STEPS_AT_ONCE => self.urgent.notify_one(),
            _ => {}
        }
        metrics::counter!("ministry_client_journal_steps_total").increment(1);
        Ok(Ok(outcome))
    }

    /// Returns the entry of the next step, which the spool has then. `None`: the spool is full.
    fn enter(
        &self,
        inner: &Inner,
        mut step: JournalStep,
        mut preconditions: Preconditions,
        objects: backlog::Objects,
        offset: u64,
    ) -> Option<Entry> {
        let mut spooled = None;
        if let Some((spool, maps)) = self.spool.get() {
            let (ministry, session, era) = (self.ministry, self.session, maps.borrow().era);
            let (index, level) = (inner.until(), inner.level.present);
            let position = Position { era, ministry, session, index, level };
            let record = Record { position, step, preconditions, objects, offset };
            spooled = Some(spool.add(&record)?);
            Record { step, preconditions, .. } = record;
        }
        let (origin, made) = (trace::current(), Instant::now());
        let data = data_of(&step).map(|data| (offset, data));
        Some(Entry { step, preconditions, origin, made, objects, data, spooled })
    }

    /// Returns whether an operation on another file need not wait for the changes here: it is an `fdatasync`, and they
    /// only set the times of overwritten files.
    pub fn lets_pass(&self, operation: &Operation) -> bool {
        matches!(operation, Operation::Settle { data_only: true, .. })
            && self.inner.read().has_only_overwrites()
    }

    /// Returns whether the caller must call [`Journal::flush`] before it uses the new truncation of a file.
    pub fn is_truncating(&self, inode: InodeId) -> bool {
        self.is_on && self.inner.read().is_truncating(inode)
    }

    /// Waits until a call that was told to wait can be tried again, at most for a moment.
    pub async fn progress(&self) {
        let _waiting = trace::waiting(Stage::WriteBehind);
        // The next attempt decides. A notification that was missed costs no more than this time.
        let _ = tokio::time::timeout(GATHER, self.progress.notified()).await;
    }

    /// Sends all changes. Returns whether they are in the log. If not, they are lost.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn flush(&self) -> bool {
        let (until, losses) = {
            let inner = self.inner.read();
            if inner.ended < inner.until() {
                metrics::counter!("ministry_client_journal_flushes_total").increment(1);
            }
            (inner.until(), inner.losses)
        };
        loop {
            let progress = self.progress.notified();
            tokio::pin!(progress);
            progress.as_mut().enable();
            {
                let inner = self.inner.read();
                if inner.ended >= until || inner.has_ended {
                    return inner.ended >= until && inner.losses == losses;
                }
            }
            let _waiting = trace::waiting(Stage::WriteBehind);
            self.urgent.notify_one();
            progress.await;
        }
    }

    /// The lease on the session has expired, so others may have used the directories. Everything waits
    /// until the minister has accepted the last changes. Then all directories are given back.
    pub fn doubt(&self) {
        let mut inner = self.inner.write();
        if !inner.here.is_empty() {
            inner.is_doubtful = true;
            self.due.notify_one();
        }
    }

    /// Returns whether this client has nothing for itself and nothing to send.
    pub fn is_empty(&self) -> bool {
        let inner = self.inner.read();
        inner.here.is_empty() && inner.steps.is_empty()
    }

    /// Returns the directories that this client has for itself, for a new minister.
    pub fn directories(&self) -> Vec<InodeId> {
        self.inner.read().directories.iter().copied().collect()
    }

    /// Returns the existing files whose names this client has for itself, in order.
    pub fn names(&self) -> Vec<InodeId> {
        self.inner.read().names.keys().copied().collect()
    }
}

/// Directories are being given back.
struct Closing<'a> {
    journal: &'a Journal,
}

impl Drop for Closing<'_> {
    fn drop(&mut self) {
        self.journal.inner.write().closing -= 1;
        self.journal.progress.notify_waiters();
    }
}

#[cfg(test)]
mod tests;
