//! The records in which the government is stored.
//!
//! The encoding of the main record is fixed, and it is written with each order. Everything else has a record of its own,
//! which is written when it changes. From level 2 on, so has the ownership map.

use ministry_raft::StateError;
use ministry_types::format::FeatureLevel;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::Government;
use crate::government::order::{decode, encode};
use crate::snapshot::check_level;

/// The state machine itself uses the tags `a` and `e`.
pub(in crate::government) const MAIN: u8 = b's';
pub(in crate::government) const LEVEL: u8 = b'l';
const OWNERSHIP: u8 = b'o';
const RANGES: u8 = b'r';
const MIGRATIONS: u8 = b'm';
const MIGRATION_HISTORY: u8 = b'h';
const LEARNERS: u8 = b'c';
const BALANCE: u8 = b'b';
const HOST_NAMES: u8 = b'n';
const UPGRADE: u8 = b'u';

impl Government {
    /// Reads the state. `get` returns the record with a tag.
    pub(in crate::government) fn from_records(
        max_level: FeatureLevel,
        get: impl Fn(u8) -> Result<Option<Vec<u8>>, StateError>,
    ) -> Result<Government, StateError> {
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
            upgrade: or_default(get(UPGRADE)?)?,
            ..or_default(get(MAIN)?)?
        };
        if let Some(bytes) = get(OWNERSHIP)? {
            (state.ownership, state.has_ownership_record) = (decode(&bytes)?, true);
        }
        Ok(state)
    }

    /// Returns the records to write, with their tags, if those of `stored` are in the store.
    pub(in crate::government) fn changed_records(
        &mut self,
        stored: &Government,
    ) -> Vec<(u8, Vec<u8>)> {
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
            if_changed(UPGRADE, &self.upgrade, old.map(|old| &old.upgrade)),
            if_changed(HOST_NAMES, &self.host_names, old.map(|old| &old.host_names)),
            if_changed(BALANCE, &self.balance, old.map(|old| &old.balance)),
        ];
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
