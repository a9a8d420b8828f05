//! Unlogged changes: the minister has them in memory and not yet in the ministry's log.
//!
//! A small write must not need a synced log entry. Neither must a change of a file's times, which
//! happens for each file of an archive that is unpacked. So the minister applies such a change with
//! the normal rules ([`Namespace::write_unlogged`]), but keeps the result in memory, as one
//! [`Unlogged`] per file. Below, *write* means both kinds of change.
//!
//! A write that removes permissions or changes the owner is logged at once. Otherwise the failure
//! of a minister could restore permissions that were removed. Added permissions can stay unlogged.
//!
//! Readers see the state with the unlogged changes ([`UnloggedView`]). [`Command::Settle`] writes
//! them into the log for an `fsync`, before any other change of the file, and else after a moment.
//!
//! This module has only the rules. The minister keeps the [`Unlogged`]s and orders the changes of
//! each file. The client keeps its writes until they are logged, and sends them to the next
//! minister.
//!
//! # Invariants
//!
//! Settling an [`Unlogged`] gives the state that the view showed, even if links of the file were
//! added or removed in between, because those change only the link count and `ctime`. Each write of
//! a file has a larger time than those before, and is identified by it. The record has the newest
//! one ([`InodeRecord::newest_write`], and [`InodeRecord::atime_until`] for `atime`), so settling
//! twice or late has no effect. A write that a client sends again to the next minister keeps its
//! time.
//!
//! A write that only earlier ministers had is not applied over a change that a later minister made
//! without it ([`Retold::Overtaken`]), because clients have seen the file without that write.
//!
//! [`Command::Settle`]: crate::Command::Settle

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use ministry_types::format::FeatureLevel;
use ministry_types::kv::{KvError, KvRead, Visit};
use ministry_types::operations::{AccessTimes, ChangeResult, Operation, Outcome};
use ministry_types::{
    Attributes, Caller, ChangeStamp, ChunkNumber, Epoch, FileKind, FsError, InodeId, SessionId,
    Timestamp,
};

use crate::Namespace;
use crate::posix::data::{Report, WriteOrigin};
use crate::posix::permissions;
use crate::sessions::Turn;
use crate::state::acl_kinds::AclsKept;
use crate::state::command::encode;
use crate::state::keys::Kind;
use crate::state::legacy_rules::Rules;
use crate::state::overlay::Overlay;
use crate::state::records::{
    Authorship, Fault, InodeRecord, Records, Remote, Ruled, Work, read_number, read_value,
};
pub use crate::state::unlogged_changes::{Access, Answered, Unlogged, WrittenState};

/// The result of trying a write without the log.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(
    clippy::large_enum_variant,
    reason = "it is only returned, and mostly as the large variant"
)]
pub enum UnloggedResult {
    /// The write changed nothing. Contains its reply.
    Answer(ChangeResult),
    /// The write changed only what `unlogged` contains.
    Written {
        /// The reply to the client.
        outcome: Outcome,
        /// Replaces the previous unlogged changes of the file.
        unlogged: Unlogged,
    },
    /// The write needs the log, because it removes permissions or a capability, changes the owner,
    /// or is not to a regular file.
    MustBeLogged,
}

/// Read, write and execute bits of owner, group and others.
const ACCESS_BITS: u32 = 0o777;
/// With `relatime`, a read updates an `atime` that is at least this old.
const RELATIVE_ATIME_NANOSECONDS: i64 = 24 * 3600 * 1_000_000_000;

/// Returns whether a read at `now` updates `atime`. `relatime` follows Linux: it updates an `atime`
/// that is not newer than `mtime` and `ctime`, or is a day old.
pub fn access_is_due(of: &Attributes, access: AccessTimes, now: Timestamp) -> bool {
    let newer_than_content = of.atime > of.mtime && of.atime > of.ctime;
    let is_old = now.0.saturating_sub(of.atime.0) >= RELATIVE_ATIME_NANOSECONDS;
    match access {
        AccessTimes::Relative => !newer_than_content || is_old,
        AccessTimes::Never => false,
        AccessTimes::Always => true,
    }
}

impl Namespace {
    /// Returns the attributes of an inode, and when its `atime` was last set.
    pub fn atime_change(
        &self,
        state: &dyn KvRead,
        inode: InodeId,
    ) -> Result<Option<(Attributes, Timestamp)>, KvError> {
        Ok(self
            .records(state)
            .inode_here(inode)?
            .map(|record| (record.attributes, record.atime_until)))
    }

    /// Returns the key of an inode's record, and its value after a read at `time`.
    pub fn after_access(
        &self,
        inode: InodeId,
        value: &[u8],
        time: Timestamp,
    ) -> Result<(Vec<u8>, Vec<u8>), KvError> {
        let key = self.keys.inode(inode);
        let mut record: InodeRecord = read_value(&key, value)?;
        Unlogged::access(inode, time).lay_over(&mut record);
        Ok((key, encode(&record)))
    }
}

impl Unlogged {
    /// Returns a change of `atime` only.
    pub fn access(inode: InodeId, now: Timestamp) -> Unlogged {
        let (writers, answered) = (Vec::new(), Vec::new());
        Unlogged { inode, written: None, atime: None, writers, answered, users: BTreeMap::new() }
            .read(now)
    }

    /// Adds a read at `now`.
    #[must_use]
    pub fn read(mut self, now: Timestamp) -> Unlogged {
        self.atime = Some(Access { shown: now, since: now });
        self
    }

    /// Returns the approximate size in memory and in the log.
    pub fn bytes(&self) -> usize {
        let written = self.written.as_ref().map_or(0, |written| {
            let content = written.content.as_ref().map_or(0, Bytes::len);
            content + written.allocations.len() * 16 + 64
        });
        written + self.writers.len() * 16 + (self.answered.len() + self.users.len()) * 40 + 64
    }

    /// Returns what is still unlogged after the state includes `logged`, an earlier version of these
    /// changes. `None` if nothing is.
    pub fn since(&self, logged: &Unlogged) -> Option<Unlogged> {
        let is_written = self.newest() != logged.newest();
        if !is_written && self.atime == logged.atime {
            return None;
        }
        let mut later = self.clone();
        later.written = later.written.filter(|_| is_written);
        if let (Some(written), Some(old)) = (later.written.as_mut(), logged.written.as_ref()) {
            written.allocations.retain(|chunk, bytes| old.allocations.get(chunk) != Some(bytes));
            if written.content == old.content {
                written.content = None;
            }
            if written.permissions == old.permissions {
                written.permissions = None;
            }
        }
        later.answered.retain(|answered| !logged.answered.contains(answered));
        later.users.retain(|_, newest| Some(*newest) > logged.newest());
        let answered = &later.answered;
        later.writers.retain(|writer| answered.iter().any(|answered| answered.session == *writer));
        Some(later)
    }

    /// Returns whether it must be logged soon. A change of `atime` only can wait.
    pub fn is_written(&self) -> bool {
        self.written.is_some()
    }

    /// Returns whether another session made one of the writes.
    pub fn is_of_another(&self, session: SessionId) -> bool {
        self.writers.iter().any(|writer| *writer != session)
    }

    /// Returns whether a user has set the mode or the access time. A later write to the file replaces neither.
    /// An access time of "now" counts as a read, which may be lost.
    pub fn sets_attributes(&self) -> bool {
        self.written.as_ref().is_some_and(|written| written.permissions.is_some())
            || self.atime.is_some_and(|atime| atime.shown != atime.since)
    }

    /// Returns the time of the newest write.
    pub fn newest(&self) -> Option<Timestamp> {
        self.written.as_ref().map(|written| written.newest_write)
    }

    /// Returns whether only times differ from the logged attributes. If so, the content can be read
    /// without it.
    pub fn changes_times_alone(&self, logged: &Attributes) -> bool {
        self.written.as_ref().is_none_or(|written| {
            let is_same =
                (written.size, written.allocated_bytes) == (logged.size, logged.allocated_bytes);
            is_same && written.content.is_none() && written.permissions.is_none()
        })
    }

    /// Returns whether a record lacks the newest write.
    fn is_news_to(&self, record: &InodeRecord) -> bool {
        self.newest().is_some_and(|newest| newest > record.newest_write)
    }

    /// Applies the changes to the record of the file.
    fn lay_over(&self, record: &mut InodeRecord) {
        if let Some(written) = self.written.as_ref().filter(|_| self.is_news_to(record)) {
            let of = &mut record.attributes;
            of.size = written.size;
            of.allocated_bytes = written.allocated_bytes;
            of.permissions = written.permissions.unwrap_or(of.permissions);
            of.mtime = written.mtime;
            of.ctime = of.ctime.max(written.ctime);
            record.data_end = record.data_end.max(written.data_end);
            record.newest_write = written.newest_write;
            record.changed_in = record.changed_in.max(written.changed_in);
        }
        if let Some(atime) = self.atime.filter(|atime| atime.since > record.atime_until) {
            record.attributes.atime = atime.shown;
            record.atime_until = atime.since;
        }
    }

    fn note_writer(&mut self, session: SessionId) {
        if !self.writers.contains(&session) {
            self.writers.push(session);
        }
    }

    fn note(&mut self, answered: Answered) {
        let same_slot =
            |other: &Answered| (other.session, other.slot) == (answered.session, answered.slot);
        self.answered.retain(|other| !same_slot(other));
        self.answered.push(answered);
    }
}

/// Returns whether a change keeps the owner and removes no permission. More permission bits on a
/// file never affect other inodes: their checks use its owner (in a sticky directory) but not its
/// mode. If the file has access control lists, the mode must not change, because it is also part of
/// the list.
fn takes_no_right(was: &InodeRecord, is: &InodeRecord) -> bool {
    let (old, new) = (&was.attributes, &is.attributes);
    let same =
        (old.uid, old.gid, was.capability, was.acls) == (new.uid, new.gid, is.capability, is.acls);
    let widened = old.permissions & new.permissions == old.permissions
        && (old.permissions ^ new.permissions) & !ACCESS_BITS == 0
        && was.acls == AclsKept::default();
    same && (old.permissions == new.permissions || widened)
}

/// Returns the unlogged changes of an inode.
pub type LookUp<'a> = &'a dyn Fn(InodeId) -> Option<Arc<Unlogged>>;

/// The state with all unlogged changes applied.
pub struct UnloggedView<'a> {
    namespace: Namespace,
    base: &'a dyn KvRead,
    look_up: LookUp<'a>,
}

impl<'a> UnloggedView<'a> {
    /// Returns a view of `base`. `look_up` may be called again for the same inode.
    pub fn new(
        namespace: Namespace,
        base: &'a dyn KvRead,
        look_up: LookUp<'a>,
    ) -> UnloggedView<'a> {
        UnloggedView { namespace, base, look_up }
    }

    /// Returns the unlogged changes of a file if its record lacks them.
    fn news(&self, inode: InodeId) -> Result<Option<Arc<Unlogged>>, KvError> {
        let Some(unlogged) = (self.look_up)(inode) else { return Ok(None) };
        let key = self.namespace.keys.inode(inode);
        let Some(value) = self.base.get(&key)? else { return Ok(None) };
        let record: InodeRecord = read_value(&key, &value)?;
        Ok(unlogged.is_news_to(&record).then_some(unlogged))
    }

    fn inode(&self, inode: InodeId, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        let value = self.base.get(key)?;
        let (Some(unlogged), Some(value)) = ((self.look_up)(inode), &value) else {
            return Ok(value);
        };
        let mut record: InodeRecord = read_value(key, value)?;
        unlogged.lay_over(&mut record);
        Ok(Some(encode(&record)))
    }

    fn content(&self, inode: InodeId, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        match self.news(inode)?.as_ref().and_then(|unlogged| unlogged.written.as_ref()) {
            Some(WrittenState { content: Some(content), .. }) => {
                Ok((!content.is_empty()).then(|| content.to_vec()))
            }
            _ => self.base.get(key),
        }
    }

    fn allocation(
        &self,
        inode: InodeId,
        chunk: ChunkNumber,
        key: &[u8],
    ) -> Result<Option<Vec<u8>>, KvError> {
        let news = self.news(inode)?;
        let written = news.as_ref().and_then(|unlogged| unlogged.written.as_ref());
        match written.and_then(|written| written.allocations.get(&chunk)) {
            Some(bytes) => Ok(Some(encode(bytes))),
            None => self.base.get(key),
        }
    }
}

impl KvRead for UnloggedView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        match self.namespace.keys.subject(key) {
            Some((Kind::Inode, inode)) => self.inode(inode, key),
            Some((Kind::Content, inode)) => self.content(inode, key),
            Some((Kind::Allocation, inode)) => self.allocation(inode, read_number(key)?, key),
            _ => self.base.get(key),
        }
    }

    /// Scans only cover names, sessions and similar records, which never have unlogged changes.
    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), KvError> {
        self.base.scan(from, to, visit)
    }
}

/// A write to try without the log.
#[derive(Debug, Clone, Copy)]
pub struct WriteCommand<'a> {
    /// User and groups of the calling process.
    pub caller: &'a Caller,
    /// Time and epoch. The time is advanced until it is larger than those of all earlier writes.
    pub stamp: ChangeStamp,
    /// The present time. It differs from the stamp's only if an earlier minister acknowledged the write.
    pub now: Timestamp,
    /// Session of the client.
    pub session: SessionId,
    /// Slot and sequence for repetitions. `None` if an earlier minister acknowledged the write,
    /// because then the client does not repeat it.
    pub number: Option<ReplayNumber>,
    /// An operation that [may stay unlogged](Operation::may_stay_unlogged).
    pub operation: &'a Operation,
}

/// Identifies a change within its session.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplayNumber {
    /// The replay slot.
    pub slot: u32,
    /// The sequence number within the slot.
    pub sequence: u64,
}

/// How the present state relates to a write that an earlier minister acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Retold {
    /// The write is the newest of the file, or the file is gone.
    Done,
    /// The file has a newer change, from a minister that knew this write.
    Covered,
    /// The write must be applied.
    Due,
    /// The write is lost, because a later minister changed the file without it.
    Overtaken,
}

impl Records<'_> {
    fn retold(
        &self,
        session: SessionId,
        write: &Operation,
        stamp: ChangeStamp,
    ) -> Result<Retold, KvError> {
        let Some(record) = self.inode_here(write.routing_inode())? else { return Ok(Retold::Done) };
        Ok(match record.newest_write.cmp(&stamp.time) {
            Ordering::Equal => Retold::Done,
            _ if record.changed_in > stamp.epoch => {
                // A minister that began with all reports of the session had this write. Only its
                // reply was lost.
                match self.was_late(session, stamp.epoch)? {
                    true => Retold::Overtaken,
                    false => Retold::Covered,
                }
            }
            // The later report of another session was repeated without this one.
            Ordering::Greater
                if self.lacks_report(&record.attributes, session, write, stamp)? =>
            {
                Retold::Overtaken
            }
            // Otherwise, ministers log the writes of a file in order.
            Ordering::Greater => Retold::Covered,
            Ordering::Less => Retold::Due,
        })
    }

    /// Returns whether a file lacks the size or the blocks of a report, and may never have had them.
    fn lacks_report(
        &self,
        file: &Attributes,
        session: SessionId,
        write: &Operation,
        stamp: ChangeStamp,
    ) -> Result<bool, KvError> {
        let Operation::ReportWrite { truncate_sequence, offset, end, allocated, .. } = write else {
            return Ok(false);
        };
        let mut is_lacking = *end > file.size.max(*offset);
        if is_lacking && *truncate_sequence == file.layout.truncate_sequence() {
            return Ok(true);
        }
        for (chunk, bytes) in allocated {
            let key = self.keys.allocation(file.inode, *chunk);
            is_lacking |= self.read::<u64>(&key)?.unwrap_or(0) < *bytes;
        }
        // A later cut or hole explains that too, but a newer mark can be a mere fence. Only a late session is left out.
        Ok(is_lacking && self.was_late(session, stamp.epoch)?)
    }

    /// Returns whether a minister after this epoch began without the reports of the session, or of an earlier one of its
    /// client. The epoch of the file's last change is no upper bound: a repeated write keeps its own.
    fn was_late(&self, session: SessionId, after: Epoch) -> Result<bool, KvError> {
        // The client can report in a new session before the end of the expired one is logged.
        let sessions = [Namespace::predecessors(session).start, session];
        Ok(self.has_late_mark(sessions, after)? || self.had_late_predecessor(session, after)?)
    }

    /// Returns whether a minister after this epoch began without one of the open sessions from `first` to `last`.
    fn has_late_mark(&self, [first, last]: [SessionId; 2], after: Epoch) -> Result<bool, KvError> {
        let mut is_late = false;
        self.each(&(self.keys.late_all(first).0, self.keys.late_all(last).1), |key, _| {
            is_late |= Epoch(read_number(key)?) > after;
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(is_late)
    }

    /// Returns whether the log refuses an overtaken write. Below level 4, it knows only one of the causes, and ignores
    /// the write otherwise. The minister checks all of them before it logs one.
    fn refuses_overtaken(
        &self,
        session: SessionId,
        inode: InodeId,
        epoch: Epoch,
    ) -> Result<bool, KvError> {
        Ok(self.level()? >= FeatureLevel::OUTAGES
            || (self.inode_here(inode)?.is_some_and(|record| record.changed_in > epoch)
                && self.has_late_mark([session; 2], epoch)?))
    }
}

impl Namespace {
    /// Returns what a replay slot in the log says about a change. `None` if the change is new.
    pub fn replayed(
        &self,
        state: &dyn KvRead,
        session: SessionId,
        slot: u32,
        sequence: u64,
    ) -> Result<Option<Replay>, KvError> {
        Ok(match self.records(state).turn(session, slot, sequence)? {
            Turn::New => None,
            Turn::Again(reply) => Some(Replay::Answered(reply)),
            Turn::Stale => Some(Replay::Stale),
        })
    }

    /// Returns the attributes of an inode, if this ministry has it.
    pub fn attributes(
        &self,
        state: &dyn KvRead,
        inode: InodeId,
    ) -> Result<Option<Attributes>, KvError> {
        Ok(self.records(state).inode_here(inode)?.map(|record| record.attributes))
    }

    /// Returns what to do with a write that an earlier minister acknowledged.
    pub fn retold(
        &self,
        state: &dyn KvRead,
        session: SessionId,
        write: &Operation,
        stamp: ChangeStamp,
    ) -> Result<Retold, KvError> {
        self.records(state).retold(session, write, stamp)
    }

    /// Tries a write on `view`, which includes the changes in `before`. Does not change the state.
    pub fn write_unlogged(
        &self,
        view: &dyn KvRead,
        write: &WriteCommand<'_>,
        before: Option<&Unlogged>,
    ) -> Result<UnloggedResult, KvError> {
        let WriteCommand { caller, stamp, now, operation, .. } = *write;
        let ChangeStamp { time, epoch } = stamp;
        let inode = operation.routing_inode();
        let Some(old) = self.records(view).inode_here(inode)? else {
            // The inode was removed or transferred. Only the log can tell which.
            return Ok(UnloggedResult::MustBeLogged);
        };
        let is_file = old.attributes.kind == FileKind::Regular;
        let stripped = permissions::after_write(caller, &old.attributes);
        if !is_file || old.capability || stripped != old.attributes.permissions {
            return Ok(UnloggedResult::MustBeLogged);
        }
        let newest_write = old.newest_write.advance(time);
        if newest_write == old.newest_write {
            // The largest time is reached. Another write would have the same time as the last one.
            return Ok(UnloggedResult::MustBeLogged);
        }
        // Behind the writes under a wrong clock, a stamp only counts on, and does not tell when its write was made.
        let only_counts =
            time.0 == old.newest_write.0 + 1 && self.records(view).distrusts(time, now)?;
        let time = if only_counts { now } else { time };
        let (keys, state) = (self.keys, Overlay::new(view));
        let mut work = Work {
            keys,
            state,
            caller,
            time,
            epoch,
            number: None,
            received: None,
            authorship: Authorship::Cluster,
            rules: self.rules,
            remote: Remote::default(),
        };
        let origin = match write.number {
            Some(_) => WriteOrigin::Client,
            None => WriteOrigin::EarlierMinister,
        };
        let outcome = match work.carry_out_write(operation, origin) {
            Ok(outcome) => outcome,
            Err(Fault::Fs(error)) => return Ok(UnloggedResult::Answer(Err(error))),
            Err(Fault::Elsewhere(_)) => return Ok(UnloggedResult::MustBeLogged),
            Err(Fault::Kv(error)) => return Err(error),
        };
        let offset = match &outcome {
            Outcome::Written { offset, .. } => Some(*offset),
            Outcome::Attributes(_) => None,
            _ => return Ok(UnloggedResult::Answer(Ok(outcome))),
        };
        let Some(mut record) = work.records().inode_here(inode)? else {
            return Ok(UnloggedResult::MustBeLogged);
        };
        if record == old {
            return Ok(UnloggedResult::Answer(Ok(outcome)));
        }
        if !takes_no_right(&old, &record) {
            return Ok(UnloggedResult::MustBeLogged);
        }
        if record.attributes.atime != old.attributes.atime
            && self.records(view).distrusts(old.atime_until, time)?
        {
            // Settling would take this `atime` for older than the one that a wrong clock has set.
            return Ok(UnloggedResult::MustBeLogged);
        }
        record.newest_write = newest_write;
        let mut unlogged = self.unlogged(&work, &record, write, offset, before)?;
        let (was, is) = (old.attributes.permissions, record.attributes.permissions);
        if let Some(written) = unlogged.written.as_mut().filter(|_| was != is) {
            written.permissions = Some(is);
        }
        if record.atime_until != old.atime_until {
            let (shown, since) = (record.attributes.atime, record.atime_until);
            unlogged.atime = Some(Access { shown, since });
        }
        Ok(UnloggedResult::Written { outcome, unlogged })
    }

    fn unlogged(
        &self,
        work: &Work<'_>,
        record: &InodeRecord,
        write: &WriteCommand<'_>,
        offset: Option<u64>,
        before: Option<&Unlogged>,
    ) -> Result<Unlogged, KvError> {
        let inode = record.attributes.inode;
        let earlier = before.and_then(|before| before.written.as_ref());
        let content = match write.operation {
            Operation::WriteInline { .. } => Some(work.records().content(inode)?.into()),
            _ => earlier.and_then(|earlier| earlier.content.clone()),
        };
        let mut allocations = earlier.map_or_else(BTreeMap::new, |old| old.allocations.clone());
        if let Operation::ReportWrite { allocated, .. } = write.operation {
            for (chunk, _) in allocated {
                let key = self.keys.allocation(inode, *chunk);
                allocations.insert(*chunk, work.records().read(&key)?.unwrap_or(0));
            }
        }
        let of = &record.attributes;
        let written = WrittenState {
            size: of.size,
            allocated_bytes: of.allocated_bytes,
            permissions: earlier.and_then(|earlier| earlier.permissions),
            data_end: record.data_end,
            mtime: of.mtime,
            ctime: of.ctime,
            newest_write: record.newest_write,
            changed_in: record.changed_in,
            content,
            allocations,
        };
        let mut unlogged = Unlogged {
            inode,
            written: Some(written),
            atime: before.and_then(|before| before.atime),
            writers: before.map_or_else(Vec::new, |before| before.writers.clone()),
            answered: before.map_or_else(Vec::new, |before| before.answered.clone()),
            users: before.map_or_else(BTreeMap::new, |before| before.users.clone()),
        };
        let session = write.session;
        unlogged.note_writer(session);
        unlogged.users.insert((session, write.caller.uid), record.newest_write);
        if let Some(ReplayNumber { slot, sequence }) = write.number {
            unlogged.note(Answered { session, slot, sequence, offset });
        }
        Ok(unlogged)
    }

    /// Writes unlogged changes into the state.
    pub(crate) fn settle(
        &self,
        state: &mut Overlay<'_>,
        unlogged: &[Unlogged],
        users: &[Vec<(SessionId, u32)>],
    ) -> Result<(), KvError> {
        // In an attempt, for the events. The times are in the records, and nothing is rejected.
        let (root, stamp) = (Caller::root(), ChangeStamp { time: Timestamp(0), epoch: Epoch(0) });
        for (at, one) in unlogged.iter().enumerate() {
            let _settled = self.attempt(state, &root, stamp, |work| {
                work.authorship = Authorship::Users(users.get(at).cloned().unwrap_or_default());
                Ok(self.settle_one(&mut work.state, one)?)
            })?;
        }
        Ok(())
    }

    fn settle_one(&self, state: &mut Overlay<'_>, unlogged: &Unlogged) -> Result<(), KvError> {
        let inode = unlogged.inode;
        let Some(mut record) = self.records(state).inode_here(inode)? else { return Ok(()) };
        let written = unlogged.written.as_ref().filter(|_| unlogged.is_news_to(&record));
        let before = record.clone();
        unlogged.lay_over(&mut record);
        if let Some(written) = written {
            if let Some(content) = &written.content {
                let key = self.keys.content(inode);
                if content.is_empty() {
                    state.delete(key)
                } else {
                    state.put(key, content.to_vec())
                }
            }
            for (chunk, bytes) in &written.allocations {
                state.put(self.keys.allocation(inode, *chunk), encode(bytes));
            }
        }
        if record != before {
            state.put(self.keys.inode(inode), encode(&record));
        }
        for answered in &unlogged.answered {
            let Answered { session, slot, sequence, offset } = *answered;
            let records = self.records(state);
            let lives = records.has_session(session)?
                || records.suspension(session)?.is_some_and(|of| of.is_in_grace);
            if lives && matches!(records.turn(session, slot, sequence)?, Turn::New) {
                let attributes = record.attributes.clone();
                let reply = Ok(match offset {
                    Some(offset) => Outcome::Written { offset, attributes },
                    None => Outcome::Attributes(attributes),
                });
                self.keep_reply(state, session, slot, sequence, &reply);
            }
        }
        Ok(())
    }
}

/// The reply of a replay slot to a change that was applied before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Replay {
    /// The change had this result.
    Answered(Result<Outcome, FsError>),
    /// The slot has the reply to a later change, or the slot does not exist.
    Stale,
}

impl Work<'_> {
    /// Applies a write that an earlier minister acknowledged. Fails if the write is lost.
    pub(crate) fn write_again(&mut self, session: SessionId, operation: &Operation) -> Ruled<()> {
        if self.rules == Rules::Legacy {
            return self.legacy_write_again(operation);
        }
        let inode = operation.routing_inode();
        let stamp = ChangeStamp { time: self.time, epoch: self.epoch };
        match self.records().retold(session, operation, stamp)? {
            Retold::Overtaken
                if self.records().refuses_overtaken(session, inode, self.epoch)? =>
            {
                return Err(FsError::Damaged.into());
            }
            Retold::Done | Retold::Covered | Retold::Overtaken => return Ok(()),
            Retold::Due => {}
        }
        match self.carry_out_write(operation, WriteOrigin::EarlierMinister)? {
            Outcome::Written { .. } | Outcome::Attributes(_) => {}
            _ => return Err(FsError::Damaged.into()),
        }
        self.edit_inode(inode, |record| record.newest_write = stamp.time)?;
        Ok(())
    }

    /// Applies an operation that may stay unlogged.
    pub(crate) fn carry_out_write(
        &mut self,
        operation: &Operation,
        origin: WriteOrigin,
    ) -> Ruled<Outcome> {
        match operation {
            Operation::WriteInline { inode, at, data } => self.write_inline(*inode, *at, data),
            Operation::ReportWrite { inode, truncate_sequence, offset, end, allocated, .. } => {
                let (truncate_sequence, offset, end) = (*truncate_sequence, *offset, *end);
                let report = Report { truncate_sequence, offset, end, allocated, origin };
                self.report_write(*inode, &report)
            }
            Operation::SetAttributes { inode, set } if set.size.is_none() => {
                self.set_attributes(*inode, set)
            }
            _ => Err(FsError::Invalid.into()),
        }
    }
}
