//! What a suspension records from feature level 4 on, so that time alone costs its client no change.

use std::collections::BTreeSet;
use std::ops::{ControlFlow, Range};

use ministry_types::format::FeatureLevel;
use ministry_types::inode_set::InodeSet;
use ministry_types::kv::{KvError, KvRead};
use ministry_types::{ClientId, Epoch, InodeId, SessionId};
use serde::{Deserialize, Serialize};

use crate::state::records::{Records, Work, read_number};
use crate::{Claim, Namespace, Suspension};

/// What a suspension still keeps. Each stage includes the later ones.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SuspensionStage {
    /// Its open files, and the place of the inodes that it may have changed.
    Files,
    /// Its locks.
    Locks,
    /// What its client needs to send its changes: replay slots, reserved numbers and staged content.
    Changes,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SuspensionDetails {
    stage: SuspensionStage,
    /// A lock or an ephemeral file is gone on which its unsent changes could have relied.
    pub(super) has_lost: bool,
    /// The last reign that began without its reports.
    late_in: Option<Epoch>,
    /// These numbers do not migrate, because its changes and locks could not follow them.
    pub(super) pinned: InodeSet,
    /// The numbers that it had pinned at first. Its journal can have changes of them at any stage.
    used: InodeSet,
}

impl SuspensionDetails {
    pub(super) fn enter(&mut self, stage: SuspensionStage) {
        (self.stage, self.pinned) = (stage, InodeSet::default());
    }
}

impl Namespace {
    /// Returns what a suspension keeps. `None`: it began below feature level 4.
    pub fn suspension_stage(
        &self,
        state: &dyn KvRead,
        session: SessionId,
    ) -> Result<Option<SuspensionStage>, KvError> {
        Ok(self.records(state).suspension_details(session)?.map(|details| details.stage))
    }

    /// Returns the absent clients for which some numbers cannot migrate.
    pub fn pinning_clients(&self, state: &dyn KvRead) -> Result<BTreeSet<ClientId>, KvError> {
        let (records, mut clients) = (self.records(state), BTreeSet::new());
        for (session, details) in
            records.by_session::<SuspensionDetails>(&self.keys.all_suspension_details())?
        {
            let suspension = records.suspension(session)?.filter(|_| !details.pinned.is_empty());
            clients.extend(suspension.map(|of| of.client));
        }
        Ok(clients)
    }
}

impl Records<'_> {
    pub(crate) fn suspension_details(
        &self,
        session: SessionId,
    ) -> Result<Option<SuspensionDetails>, KvError> {
        self.read(&self.keys.suspension_details(session))
    }

    /// Returns the numbers that stay in this ministry until their clients return.
    pub(crate) fn pinned_numbers(&self) -> Result<InodeSet, KvError> {
        let all = self.by_session::<SuspensionDetails>(&self.keys.all_suspension_details())?;
        Ok(all.iter().flat_map(|(_, details)| details.pinned.intervals()).cloned().collect())
    }

    /// Returns whether an absent client may have a change of an inode in its journal.
    pub(crate) fn may_be_journaled(&self, inode: InodeId) -> Result<bool, KvError> {
        for (session, _) in self.by_session::<Suspension>(&self.keys.suspensions())? {
            if self.suspension_details(session)?.is_none_or(|details| details.used.contains(inode))
            {
                return Ok(true);
            }
        }
        Ok(!self.numbers(&self.keys.late_sessions(), 1)?.is_empty())
    }

    /// Returns whether a suspended session must keep its reserved numbers.
    pub(crate) fn pins_any(
        &self,
        session: SessionId,
        numbers: &[(InodeId, InodeId)],
    ) -> Result<bool, KvError> {
        let Some(details) = self.suspension_details(session)? else { return Ok(false) };
        let is_pinned = |(first, end): &(InodeId, InodeId)| {
            InodeSet::from_iter([*first..*end]).without(&details.pinned).is_empty()
        };
        Ok(numbers.iter().any(is_pinned))
    }

    /// Returns whether a reign after this epoch began without the reports of a suspended session of the same client.
    pub(crate) fn had_late_predecessor(
        &self,
        heir: SessionId,
        after: Epoch,
    ) -> Result<bool, KvError> {
        let Range { start, end } = Namespace::predecessors(heir);
        let range = (self.keys.suspended(start), self.keys.suspended(end));
        for (session, of) in self.by_session::<Suspension>(&range)? {
            let was_late = match self.suspension_details(session)? {
                Some(details) => details.late_in > Some(after),
                // Below level 4, only the rejection of its journal shows that it may have been late.
                None => !of.accepts_journal && !of.is_inherited,
            };
            if was_late {
                return Ok(true);
            }
        }
        // Nothing tells whose session that was, so this can report a loss too many.
        Ok(self.read::<Epoch>(&self.keys.forgotten_late())? > Some(after))
    }

    /// Returns the inodes that an open session has locked, or may have changed without the log.
    fn numbers_in_use(&self, session: SessionId) -> Result<InodeSet, KvError> {
        let (mut numbers, mut may_own_directories) = (Vec::new(), false);
        for (_, claim) in self.claims_in(&self.keys.claims_of(session))? {
            if claim != Claim::All {
                may_own_directories |= !matches!(claim, Claim::Files(_));
                let (first, last) = claim.numbers().into_inner();
                numbers.push(first..InodeId(last.0.saturating_add(1)));
            }
        }
        if may_own_directories {
            // The new files in these have no claims.
            let reserved: Vec<(InodeId, InodeId)> =
                self.read(&self.keys.reserved(session))?.unwrap_or_default();
            numbers.extend(reserved.into_iter().map(|(first, end)| first..end));
        }
        Ok(InodeSet::of(self.locked_inodes(session)?).union(&numbers.into()))
    }
}

impl Work<'_> {
    /// Records what the end of an open session would erase.
    pub(super) fn begin_details(&mut self, session: SessionId) -> Result<(), KvError> {
        let (records, mut late_in) = (self.records(), None);
        if records.level()? < FeatureLevel::OUTAGES {
            return Ok(());
        }
        records.each(&self.keys.late_all(session), |key, _| {
            late_in = Some(Epoch(read_number(key)?));
            Ok(ControlFlow::Continue(()))
        })?;
        let used = records.numbers_in_use(session)?;
        let details = SuspensionDetails {
            stage: SuspensionStage::Files,
            has_lost: records.has_ephemerals(session)?,
            late_in,
            pinned: used.clone(),
            used,
        };
        self.write(self.keys.suspension_details(session), &details);
        Ok(())
    }

    /// Removes the details of a suspension. Its client must still learn that its unlogged writes may be lost.
    pub(super) fn end_details(
        &mut self,
        session: SessionId,
        of: Suspension,
    ) -> Result<(), KvError> {
        let Some(details) = self.records().suspension_details(session)? else { return Ok(()) };
        self.state.delete(self.keys.suspension_details(session));
        let key = self.keys.forgotten_late();
        if !of.is_inherited
            && self.records().level()? >= FeatureLevel::FORGOTTEN_LATE_SESSIONS
            && details.late_in > self.records().read(&key)?
        {
            self.write(key, &details.late_in.unwrap_or_default());
        }
        Ok(())
    }

    pub(super) fn edit_details(
        &mut self,
        session: SessionId,
        edit: impl FnOnce(&mut SuspensionDetails),
    ) -> Result<(), KvError> {
        if let Some(mut details) = self.records().suspension_details(session)? {
            edit(&mut details);
            self.write(self.keys.suspension_details(session), &details);
        }
        Ok(())
    }
}
