//! Moves inodes between the ministries of the cluster, with the real rules. A test gives each step.

use std::collections::{BTreeMap, BTreeSet};

use ministry_namespace::{Command, CommandReply, MigrationStep};
use ministry_types::government::MinistryCondition;
use ministry_types::inode_set::InodeSet;
use ministry_types::migration::BatchNumber;
use ministry_types::operations::{ChangeResult, Outcome};
use ministry_types::{InodeId, MapVersion, MinistryId, SessionId, Timestamp};
use ministry_wire::migration::MigrationNotice;
use ministry_wire::minister::{OwnDirectory, Refusal};

use super::{Cluster, Replica};

/// What a minister knows of migrations, and its faults.
#[derive(Default)]
pub(super) struct MigrationState {
    pub notice: Option<MigrationNotice>,
    /// The sessions that were asked to fetch it.
    pub told: BTreeSet<SessionId>,
    pub confirmed: BTreeMap<SessionId, Option<MigrationNotice>>,
    /// The numbers that have left.
    pub gone: InodeSet,
    pub is_unreachable: bool,
    pub gives_directories: bool,
    /// How far its clock is ahead.
    pub ahead: i64,
}

impl Replica {
    /// Returns a new directory for its creator.
    pub(super) fn give(
        &self,
        session: SessionId,
        result: &ChangeResult,
        time: Timestamp,
    ) -> Option<OwnDirectory> {
        let Ok(Outcome::Attributes(of)) = result else { return None };
        let record = self.rules.new_directory(&self.state, session, of.inode).unwrap()?;
        self.migration.gives_directories.then(|| OwnDirectory {
            volume: Default::default(),
            record: record.into(),
            time,
        })
    }
}

impl Cluster {
    pub(super) fn with<T>(&self, ministry: MinistryId, work: impl FnOnce(&mut Replica) -> T) -> T {
        work(self.inner.replicas.lock().get_mut(&ministry).unwrap())
    }

    /// Refuses a request for an inode that has left, as a minister with an old map does.
    pub(super) fn check_here(&self, ministry: MinistryId, inode: InodeId) -> Result<(), Refusal> {
        let is_gone = self.with(ministry, |replica| replica.migration.gone.contains(inode));
        if is_gone { Err(not_here(ministry)) } else { Ok(()) }
    }

    /// Gives the sessions of a source a notice.
    pub fn announce(&self, source: MinistryId, target: MinistryId, release_below: InodeId) {
        let migration = self.inner.map.borrow().version;
        self.set_notice(source, Some(MigrationNotice { migration, target, release_below }));
    }

    pub fn set_notice(&self, source: MinistryId, notice: Option<MigrationNotice>) {
        self.with(source, |replica| {
            replica.migration.notice = notice;
            replica.migration.told.clear();
        });
        self.inner.noticed.notify_waiters();
    }

    /// Returns whether the last keep-alive of each session has confirmed the notice.
    pub fn is_confirmed(&self, source: MinistryId) -> bool {
        let sessions = self.sessions_at(source);
        self.with(source, |Replica { migration, .. }| {
            sessions
                .iter()
                .all(|session| migration.confirmed.get(session) == Some(&migration.notice))
        })
    }

    pub fn sessions_at(&self, ministry: MinistryId) -> Vec<SessionId> {
        let sessions = self.with(ministry, |replica| replica.rules.sessions(&replica.state));
        sessions.unwrap().into_iter().map(|(session, _)| session).collect()
    }

    /// Returns the end of the reservation that has a number.
    pub fn reserved_until(&self, ministry: MinistryId, inode: InodeId) -> InodeId {
        let numbers = InodeSet::of([inode]);
        let found = self.with(ministry, |of| of.rules.reservations(&of.state, &numbers));
        found.unwrap().into_values().next().unwrap()
    }

    /// Moves inodes in the logs and in the map.
    pub fn migrate(&self, inodes: &[InodeId], source: MinistryId, target: MinistryId) {
        self.move_batch(&InodeSet::of(inodes.iter().copied()), source, target);
    }

    /// Moves all numbers of a ministry that has no inodes.
    pub fn empty(&self, source: MinistryId, target: MinistryId) {
        self.step(source, MigrationStep::RetireRanges);
        let numbers = self.with(source, |replica| replica.rules.owned(&replica.state).unwrap());
        self.move_batch(&numbers, source, target);
    }

    fn move_batch(&self, numbers: &InodeSet, source: MinistryId, target: MinistryId) {
        let batch = BatchNumber(self.inner.map.borrow().version.0);
        let confirmed = self.with(source, |replica| replica.migration.confirmed.clone());
        let released =
            confirmed.into_iter().filter_map(|(of, done)| Some((of, done?.release_below)));
        self.step(source, MigrationStep::ReleaseNumbers(released.collect()));
        self.step(source, MigrationStep::Freeze(batch, numbers.clone()));
        let part = self.with(source, |of| of.rules.export_part(&of.state, numbers, &[]).unwrap());
        let records = part.records;
        self.step(
            target,
            MigrationStep::Import {
                batch,
                is_last: true,
                numbers: numbers.clone(),
                part: 0,
                records,
            },
        );
        self.step(target, MigrationStep::Keep(batch));
        self.step(source, MigrationStep::Discard(batch));
        self.with(source, |of| of.migration.gone = of.migration.gone.union(numbers));
        self.with(target, |of| of.migration.gone = of.migration.gone.without(numbers));
        self.assign(numbers, target);
    }

    fn step(&self, ministry: MinistryId, step: MigrationStep) {
        let reply =
            self.command(ministry, |epoch| Command::Migration { epoch, step: step.clone() });
        assert_eq!(reply, CommandReply::Done, "{step:?}");
    }

    pub(super) fn assign(&self, numbers: &InodeSet, owner: MinistryId) {
        self.change_map(|map| map.ownership.transfer(numbers, owner, map.version.next().0));
    }

    /// Removes a ministry from the map.
    pub fn remove(&self, ministry: MinistryId) {
        self.set_unreachable(ministry, true);
        self.change_map(|map| drop(map.ministries.remove(&ministry)));
    }

    /// Sets whether no node answers for a ministry.
    pub fn set_unreachable(&self, ministry: MinistryId, is_unreachable: bool) {
        self.with(ministry, |replica| replica.migration.is_unreachable = is_unreachable);
    }

    pub fn publish_down(&self, ministry: MinistryId) {
        let down = MinistryCondition::Down(String::new());
        self.change_map(|map| map.ministries.get_mut(&ministry).unwrap().condition = down);
    }

    /// Sets whether only the president tells of new maps.
    pub fn delay_maps(&self, delays: bool) {
        self.inner.delays_maps.send_replace(delays);
    }

    /// From now on, a minister gives new directories to their creators. It never recalls them.
    pub fn give_directories(&self, ministry: MinistryId) {
        self.with(ministry, |replica| replica.migration.gives_directories = true);
    }

    pub fn set_clock_ahead(&self, ministry: MinistryId, nanoseconds: i64) {
        self.with(ministry, |replica| replica.migration.ahead = nanoseconds);
    }
}

/// Returns a refusal that names neither the owner nor a new map.
pub(super) fn not_here(ministry: MinistryId) -> Refusal {
    Refusal::WrongMinistry { owner: ministry, map_version: MapVersion(1) }
}
