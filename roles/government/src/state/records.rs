//! The records in which the government is stored.
//!
//! The encoding of the main record is fixed, and it is written with each order. Everything else has a record of its own,
//! which is written when it changes. From level 2 on, so have the ownership map and each placement group.

use std::mem::take;

use ministry_raft::StateError;
use ministry_roles_common::snapshot::check_level;
use ministry_types::format::FeatureLevel;
use ministry_types::{Epoch, PgId};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Government;
use crate::order::{decode, encode};

/// The state machine itself uses the tags `a` and `e`.
pub(crate) const MAIN: u8 = b's';
pub(crate) const LEVEL: u8 = b'l';
const OWNERSHIP: u8 = b'o';
const RANGES: u8 = b'r';
const MIGRATIONS: u8 = b'm';
const MIGRATION_HISTORY: u8 = b'h';
const LEARNERS: u8 = b'c';
const BALANCE: u8 = b'b';
const HOST_NAMES: u8 = b'n';
const REVIVALS: u8 = b'v';
const UPGRADE: u8 = b'u';
const VOLUMES: u8 = b't';
const GRANTS: u8 = b'g';
const STEP_RESOURCES: u8 = b'k';
const SPREADING: u8 = b'd';
const SNAPSHOTS: u8 = b'f';
const RETENTION: u8 = b'w';
const REGISTER: u8 = b'i';
const ROTATION: u8 = b'x';
const TIERS: u8 = b'y';
/// With the number of the group. All other records have the number 0.
const GROUP: u8 = b'p';

impl Government {
    /// Reads the state. `read` returns the record with a tag and a number.
    pub(crate) fn from_records(
        max_level: FeatureLevel,
        read: impl Fn(u8, u64) -> Result<Option<Vec<u8>>, StateError>,
    ) -> Result<Government, StateError> {
        let get = |tag| read(tag, 0);
        let level = or_default(get(LEVEL)?)?;
        check_level(level, max_level)?;
        let mut state = Government {
            level,
            ranges_granted: or_default(get(RANGES)?)?,
            migrations: or_default(get(MIGRATIONS)?)?,
            migration_history: or_default(get(MIGRATION_HISTORY)?)?,
            learners: or_default(get(LEARNERS)?)?,
            balance: or_default(get(BALANCE)?)?,
            host_names: or_default(get(HOST_NAMES)?)?,
            revivals: or_default(get(REVIVALS)?)?,
            upgrade: or_default(get(UPGRADE)?)?,
            volumes: or_default(get(VOLUMES)?)?,
            snapshots: or_default(get(SNAPSHOTS)?)?,
            retention: or_default(get(RETENTION)?)?,
            tiers: or_default(get(TIERS)?)?,
            register: or_default(get(REGISTER)?)?,
            rotation: or_default(get(ROTATION)?)?,
            grants: or_default(get(GRANTS)?)?,
            step_resources: or_default(get(STEP_RESOURCES)?)?,
            spreading: or_default(get(SPREADING)?)?,
            ..or_default(get(MAIN)?)?
        };
        if let Some(bytes) = get(OWNERSHIP)? {
            (state.ownership, state.has_ownership_record) = (decode(&bytes)?, true);
        }
        while let Some(bytes) = read(GROUP, state.pgs.groups.len() as u64)? {
            let pg = PgId(state.pgs.groups.len() as u32);
            let (group, range, departures, loss): (_, _, Option<_>, Option<_>) = decode(&bytes)?;
            state.add_group(group, range);
            state.departures.extend(departures.map(|departures| (pg, departures)));
            state.losses.extend(loss.map(|epoch: Epoch| (pg, epoch)));
            state.has_group_records = true;
        }
        Ok(state)
    }

    /// Returns the records to write, with their tags and numbers, if those of `stored` are in the store.
    pub(crate) fn changed_records(&mut self, stored: &Government) -> Vec<((u8, u64), Vec<u8>)> {
        self.has_group_records = self.can_migrate() && !self.pgs.groups.is_empty();
        let (mut records, mut groups) = (Vec::new(), None);
        if self.has_group_records {
            for (pg, _) in self.pgs.iter() {
                let (new, old) = (self.group_record(pg), stored.group_record(pg));
                if new != old || !stored.has_group_records {
                    records.extend(new.map(|new| ((GROUP, pg.0.into()), encode(&new))));
                }
            }
            groups =
                Some((take(&mut self.pgs), take(&mut self.departures), take(&mut self.losses)));
        }
        let others = self.changed_single_records(stored).into_iter();
        records.extend(others.map(|(tag, record)| ((tag, 0), record)));
        if let Some(groups) = groups {
            (self.pgs, self.departures, self.losses) = groups;
        }
        records
    }

    fn group_record(&self, pg: PgId) -> Option<impl Serialize + PartialEq> {
        Some((
            self.pgs.get(pg)?,
            self.pools.range(pg),
            self.departures.get(&pg),
            self.losses.get(&pg),
        ))
    }

    fn changed_single_records(&mut self, stored: &Government) -> Vec<(u8, Vec<u8>)> {
        // All are written at once. Else it would depend on the batches whether an empty one exists.
        let old = Some(stored).filter(|stored| stored.has_ownership_record || !self.can_migrate());
        let mut records = vec![
            if_changed(LEVEL, &self.level, old.map(|old| &old.level)),
            if_changed(RANGES, &self.ranges_granted, old.map(|old| &old.ranges_granted)),
            if_changed(MIGRATIONS, &self.migrations, old.map(|old| &old.migrations)),
            if_changed(
                MIGRATION_HISTORY,
                &self.migration_history,
                old.map(|old| &old.migration_history),
            ),
            if_changed(LEARNERS, &self.learners, old.map(|old| &old.learners)),
            if_changed(REVIVALS, &self.revivals, old.map(|old| &old.revivals)),
            if_changed(GRANTS, &self.grants, Some(&stored.grants)),
            // Its version only grows, so the record exists from its first change on.
            if_changed(VOLUMES, &self.volumes, Some(&stored.volumes)),
            if_changed(ROTATION, &self.rotation, Some(&stored.rotation)),
            if_changed(SNAPSHOTS, &self.snapshots, Some(&stored.snapshots)),
            if_changed(TIERS, &self.tiers, Some(&stored.tiers)),
            if_changed(UPGRADE, &self.upgrade, old.map(|old| &old.upgrade)),
            if_changed(HOST_NAMES, &self.host_names, old.map(|old| &old.host_names)),
            if_changed(BALANCE, &self.balance, old.map(|old| &old.balance)),
        ];
        if self.can_spread() {
            let old = Some(stored).filter(|stored| stored.can_spread());
            records.push(if_changed(
                STEP_RESOURCES,
                &self.step_resources,
                old.map(|old| &old.step_resources),
            ));
            records.push(if_changed(SPREADING, &self.spreading, old.map(|old| &old.spreading)));
        }
        if self.level >= FeatureLevel::RETENTION {
            let old = Some(stored).filter(|stored| stored.level >= FeatureLevel::RETENTION);
            records.push(if_changed(RETENTION, &self.retention, old.map(|old| &old.retention)));
        }
        if self.has_register() {
            let old = Some(stored).filter(|stored| stored.has_register());
            records.push(if_changed(REGISTER, &self.register, old.map(|old| &old.register)));
        }
        self.has_ownership_record = self.can_migrate();
        let ownership = self.ownership.clone();
        if self.has_ownership_record {
            let is_due = !stored.has_ownership_record || ownership != stored.ownership;
            records.push(is_due.then(|| (OWNERSHIP, encode(&ownership))));
            self.ownership = Default::default();
        }
        records.push(Some((MAIN, encode(self))));
        self.ownership = ownership;
        records.into_iter().flatten().collect()
    }
}

fn or_default<T: DeserializeOwned + Default>(record: Option<Vec<u8>>) -> Result<T, StateError> {
    Ok(record.map(|bytes| decode(&bytes)).transpose()?.unwrap_or_default())
}

fn if_changed<T: Serialize + PartialEq>(
    tag: u8,
    new: &T,
    old: Option<&T>,
) -> Option<(u8, Vec<u8>)> {
    (Some(new) != old).then(|| (tag, encode(new)))
}
