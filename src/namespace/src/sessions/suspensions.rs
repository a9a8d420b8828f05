//! Suspended sessions: those that have expired, with what their clients may come back for. See `docs/design/pauses.md`.
//!
//! # Invariants
//!
//! For all other rules, a suspended session has ended. Its locks are outside the lock tables, so nobody waits for them.
//! They conflict with no held lock: the grant of such a lock drops all that the session keeps on that file.

mod details;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};

use ministry_types::coordination::INSTANCE_BYTES;
use ministry_types::kv::{KvError, KvRead};
use ministry_types::locks::LockKind;
use ministry_types::{ClientId, InodeId, SessionId, Timestamp, mutant};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use self::details::SuspensionStage;
use crate::locks::lock_table::{LockTable, Wanted};
use crate::sessions::journal::Admission;
use crate::state::keys;
use crate::state::records::{Records, Ruled, SessionRecord, Work, read_value};
use crate::{CommandReply, Namespace, SuspensionStep};

/// A suspended session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Suspension {
    /// Its client.
    pub client: ClientId,
    /// When it has expired.
    pub since: Timestamp,
    /// It still has its open files, its reserved numbers and its replay slots.
    pub is_in_grace: bool,
    /// No lock and no ephemeral file is gone on which its unsent changes could have relied.
    pub accepts_journal: bool,
    /// Its client has returned.
    pub is_inherited: bool,
}

/// What a session keeps of one inode.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Kept {
    is_open: bool,
    locks: Vec<Wanted>,
}

impl Kept {
    fn conflicts_with(&self, table: &LockTable) -> bool {
        // Only its client knows the locks under a lease.
        let is_leased = self.locks.iter().any(|lock| lock.holder.owner.kind == LockKind::Lease);
        (is_leased && !table.held.is_empty())
            || self.locks.iter().any(|lock| table.conflict_now(lock).is_some())
    }
}

impl Namespace {
    /// Returns all suspended sessions.
    pub fn suspensions(&self, state: &dyn KvRead) -> Result<Vec<(SessionId, Suspension)>, KvError> {
        self.records(state).by_session(&self.keys.suspensions())
    }

    /// Returns one of them.
    pub fn suspension(
        &self,
        state: &dyn KvRead,
        session: SessionId,
    ) -> Result<Option<Suspension>, KvError> {
        self.records(state).suspension(session)
    }

    /// Returns the ids that earlier sessions of the same running client have.
    pub fn predecessors(session: SessionId) -> Range<SessionId> {
        let mut first = session;
        first.0[INSTANCE_BYTES..].fill(0);
        first..session
    }

    /// Returns the files on which a session has locks or requests.
    pub fn locked_by(
        &self,
        state: &dyn KvRead,
        session: SessionId,
    ) -> Result<Vec<InodeId>, KvError> {
        self.records(state).locked_inodes(session)
    }
}

impl Records<'_> {
    pub(crate) fn suspension(&self, session: SessionId) -> Result<Option<Suspension>, KvError> {
        self.read(&self.keys.suspended(session))
    }

    /// Returns which steps of this late journal may be repeated.
    pub(crate) fn admission<'a>(
        &self,
        session: SessionId,
        journal: &'a SuspensionStep,
    ) -> Result<Admission<'a>, KvError> {
        let Some(of) = self.suspension(session)? else { return Ok(Admission::None) };
        let details = self.suspension_details(session)?;
        match journal {
            SuspensionStep::ConditionalJournal { preconditions, .. }
                if details.map_or(of.accepts_journal, |details| !details.has_lost) =>
            {
                Ok(Admission::If(preconditions))
            }
            SuspensionStep::Journal { .. } if of.accepts_journal => {
                self.unless_late(session, Admission::UnchangedSince(of.since))
            }
            _ => Ok(Admission::None),
        }
    }

    fn by_session<T: DeserializeOwned>(
        &self,
        range: &(Vec<u8>, Vec<u8>),
    ) -> Result<Vec<(SessionId, T)>, KvError> {
        let mut found = Vec::new();
        self.each(range, |key, value| {
            found.extend(keys::session_of(key).zip(Some(read_value(key, value)?)));
            Ok(ControlFlow::Continue(()))
        })?;
        Ok(found)
    }

    fn kept(&self, inode: InodeId) -> Result<BTreeMap<SessionId, Kept>, KvError> {
        Ok(self.read(&self.keys.kept(inode))?.unwrap_or_default())
    }

    /// Returns whether a suspended session may have an inode open.
    pub(crate) fn is_kept_open(&self, inode: InodeId) -> Result<bool, KvError> {
        Ok(self.kept(inode)?.values().any(|kept| kept.is_open)
            && !mutant!("paused-client-loses-its-orphans"))
    }

    pub(crate) fn has_kept_locks(&self, inode: InodeId) -> Result<bool, KvError> {
        Ok(self.kept(inode)?.values().any(|kept| !kept.locks.is_empty()))
    }
}

impl Work<'_> {
    /// Of a journal, this applies only what comes before its steps.
    pub(crate) fn change_suspension(
        &mut self,
        session: SessionId,
        step: &SuspensionStep,
    ) -> Ruled<CommandReply> {
        let present = self.records().suspension(session)?;
        match (step, present) {
            (SuspensionStep::Begin { time, open, heir }, _) => {
                self.suspend(session, *time, open, *heir)?
            }
            (SuspensionStep::Inherit(locked), _) => return self.inherit_kept(session, locked),
            (
                SuspensionStep::Journal { open, .. }
                | SuspensionStep::ConditionalJournal { open, .. },
                Some(of),
            ) if of.is_in_grace && !of.is_inherited => self.keep_open(session, open)?,
            (SuspensionStep::Journal { .. } | SuspensionStep::ConditionalJournal { .. }, _) => {
                return Ok(CommandReply::UnknownSession);
            }
            (SuspensionStep::Release { locks }, Some(_)) => {
                let has_locks = self.release_kept(session, !locks)?;
                let stage =
                    if has_locks { SuspensionStage::Locks } else { SuspensionStage::Changes };
                self.edit_details(session, |details| details.enter(stage))?
            }
            (_, Some(of)) => self.end_grace(session, of, *step == SuspensionStep::EndGrace)?,
            (_, None) => {}
        }
        Ok(CommandReply::Done)
    }

    fn edit_kept<T>(
        &mut self,
        session: SessionId,
        inode: InodeId,
        edit: impl FnOnce(&mut Kept) -> T,
    ) -> Result<T, KvError> {
        let mut all = self.records().kept(inode)?;
        let mut kept = all.remove(&session).unwrap_or_default();
        let result = edit(&mut kept);
        let is_empty = kept == Kept::default();
        all.extend((!is_empty).then_some((session, kept)));
        self.write_or_delete(self.keys.kept_by(session, inode), &(), is_empty);
        self.write_or_delete(self.keys.kept(inode), &all, all.is_empty());
        Ok(result)
    }

    fn keep_open(&mut self, session: SessionId, inodes: &[InodeId]) -> Result<(), KvError> {
        inodes
            .iter()
            .try_for_each(|inode| self.edit_kept(session, *inode, |kept| kept.is_open = true))
    }

    fn suspend(
        &mut self,
        session: SessionId,
        since: Timestamp,
        open: &[InodeId],
        heir: Option<SessionId>,
    ) -> Ruled<()> {
        let records = self.records();
        let Some(SessionRecord { client }) = records.read(&self.keys.session(session))? else {
            return Ok(());
        };
        let accepts_journal = !records.is_late(session)? && !records.has_ephemerals(session)?;
        let suspension =
            Suspension { client, since, is_in_grace: true, accepts_journal, is_inherited: false };
        self.write(self.keys.suspended(session), &suspension);
        self.begin_details(session)?;
        self.keep_open(session, open)?;
        for inode in self.records().locked_inodes(session)? {
            let before = self.records().locks(inode)?;
            let mut table = before.clone();
            let locks =
                Vec::from_iter(table.held.extract_if(.., |lock| lock.holder.session == session));
            match heir {
                Some(heir) if self.records().has_session(heir)? => table.adopt(heir, locks),
                _ => {
                    self.edit_kept(session, inode, |kept| *kept = Kept { is_open: true, locks })?
                }
            }
            table.end_session(session);
            self.store_locks(inode, &before, &table)?;
        }
        self.stop_waiting_for(session)?;
        self.remove_session(session)
    }

    /// Ends the records for which others would wait. The steps of a late journal add such records too.
    pub(crate) fn stop_waiting_for(&mut self, session: SessionId) -> Ruled<()> {
        let awaited = self.records().numbers(&self.keys.awaited_all(session), usize::MAX)?;
        self.keep_open(session, &awaited)?;
        awaited.into_iter().try_for_each(|inode| self.close_orphan(session, inode))?;
        Ok(self.end_claims(session)?)
    }

    /// Drops the kept locks that conflict with the new table of a file.
    pub(crate) fn break_kept_locks(
        &mut self,
        inode: InodeId,
        table: &LockTable,
    ) -> Result<(), KvError> {
        for (session, kept) in self.records().kept(inode)? {
            if kept.conflicts_with(table) && !mutant!("kept-lock-outlasts-a-conflict") {
                self.drop_kept_locks(session, inode)?;
            }
        }
        Ok(())
    }

    fn drop_kept_locks(&mut self, session: SessionId, inode: InodeId) -> Result<(), KvError> {
        let locks = self.edit_kept(session, inode, |kept| std::mem::take(&mut kept.locks))?;
        if locks.is_empty() { Ok(()) } else { self.reject_journal(session) }
    }

    /// The session has lost a lock, on which its unsent changes may rely.
    fn reject_journal(&mut self, session: SessionId) -> Result<(), KvError> {
        let Some(of) = self.records().suspension(session)? else { return Ok(()) };
        let accepts_journal = mutant!("journal-outlasts-its-lock");
        self.write(self.keys.suspended(session), &Suspension { accepts_journal, ..of });
        self.edit_details(session, |details| details.has_lost |= !accepts_journal)
    }

    /// Forgets what is kept of inodes that are removed or have migrated.
    pub(crate) fn forget_kept(&mut self, inodes: &[InodeId]) -> Result<(), KvError> {
        for &inode in inodes {
            for session in self.records().kept(inode)?.into_keys() {
                self.drop_kept_locks(session, inode)?;
                self.edit_kept(session, inode, std::mem::take)?;
            }
        }
        Ok(())
    }

    fn inherit_kept(&mut self, heir: SessionId, locked: &BTreeSet<InodeId>) -> Ruled<CommandReply> {
        let Some(SessionRecord { client }) = self.records().read(&self.keys.session(heir))? else {
            return Ok(CommandReply::UnknownSession);
        };
        let Range { start, end } = Namespace::predecessors(heir);
        let all = self
            .records()
            .by_session::<Suspension>(&(self.keys.suspended(start), self.keys.suspended(end)))?;
        for (session, of) in
            all.into_iter().filter(|(_, of)| of.client == client && !of.is_inherited)
        {
            for inode in self.records().numbers(&self.keys.kept_all(session), usize::MAX)? {
                let Kept { locks, .. } = self.edit_kept(session, inode, std::mem::take)?;
                if locked.contains(&inode) && !self.records().has_frozen([&inode])? {
                    let before = self.records().locks(inode)?;
                    let mut table = before.clone();
                    table.adopt(heir, locks);
                    self.store_locks(inode, &before, &table)?;
                }
                self.check_orphan_again(inode)?;
            }
            self.end_reservations(session)?;
            self.edit_details(session, |details| details.pinned = Default::default())?;
            // Its slots stay, because calls may still ask for their outcomes.
            self.write(self.keys.suspended(session), &Suspension { is_inherited: true, ..of });
        }
        Ok(CommandReply::Done)
    }

    /// Frees the open files of a session. Returns whether it has locks left.
    fn release_kept(&mut self, session: SessionId, keeps_locks: bool) -> Ruled<bool> {
        let (mut has_locks, mut has_lost) = (false, false);
        for inode in self.records().numbers(&self.keys.kept_all(session), usize::MAX)? {
            self.edit_kept(session, inode, |kept| {
                kept.is_open = false;
                has_lost |= !keeps_locks && !std::mem::take(&mut kept.locks).is_empty();
                has_locks |= !kept.locks.is_empty();
            })?;
            self.check_orphan_again(inode)?;
        }
        if has_lost {
            self.reject_journal(session)?;
        }
        Ok(has_locks)
    }

    fn end_grace(&mut self, session: SessionId, of: Suspension, keeps_locks: bool) -> Ruled<()> {
        let has_locks = self.release_kept(session, keeps_locks)?;
        self.end_details(session, of)?;
        self.end_reservations(session)?;
        self.end_slots(session)?;
        self.write_or_delete(
            self.keys.suspended(session),
            &Suspension { is_in_grace: false, ..of },
            !has_locks,
        );
        Ok(())
    }
}
