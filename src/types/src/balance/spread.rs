//! Spread directories: their subdirectories fall into buckets, and each bucket belongs to a ministry.
//!
//! The table only says where subdirectories should go. The ownership map alone says where they are.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::{InodeId, MinistryId};

/// Buckets of a spread directory.
pub const BUCKETS: usize = 64;
const DIRECTORIES_MAX: usize = 256;

/// Returns the bucket of a subdirectory. It does not depend on the name, so a rename moves nothing. Fibonacci hashing deals
/// consecutive numbers out evenly. Logged commands depend on it, so it never changes.
pub fn bucket_of(directory: InodeId) -> usize {
    (directory.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - BUCKETS.ilog2())) as usize
}

/// Why a directory is spread, which decides the subdirectories that move.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SpreadKind {
    /// An operator has asked for it. The existing ones move, and new ones are made at their holders.
    Manual,
    /// It has many subdirectories with little load each. The existing ones move, and new ones when they are busy.
    Crowded,
    /// Its subdirectories are busy for a short time. New ones are made at their holders, and only those that last move.
    ShortLived,
}

/// Where the subdirectories of a bucket go.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Holder {
    /// To the owner of the spread directory.
    Owner,
    /// To this ministry.
    Ministry(MinistryId),
    /// To a ministry that is made for the first of them. Buckets with the same number share it.
    Planned(u8),
}

/// Some buckets of a directory, which need not be spread yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Buckets {
    /// The directory.
    pub directory: InodeId,
    /// Why it would be spread.
    pub kind: SpreadKind,
    /// The buckets.
    pub numbers: BTreeSet<usize>,
}

/// A spread directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spread {
    /// Its path when it was spread, as a label.
    pub path: String,
    /// Why it is spread.
    pub kind: SpreadKind,
    holders: Vec<Holder>,
}

impl Spread {
    fn new(path: &str, kind: SpreadKind) -> Spread {
        Spread { path: path.to_owned(), kind, holders: vec![Holder::Owner; BUCKETS] }
    }

    /// Returns the holder of a bucket, if `owner` has the spread directory. It is never [`Holder::Owner`].
    pub fn holder(&self, bucket: usize, owner: MinistryId) -> Holder {
        match self.holders[bucket] {
            Holder::Owner => Holder::Ministry(owner),
            other => other,
        }
    }

    /// Returns the same for all buckets.
    pub fn holders(&self, owner: MinistryId) -> BTreeSet<Holder> {
        (0..BUCKETS).map(|bucket| self.holder(bucket, owner)).collect()
    }

    /// Returns whether a ministry hands subdirectories on. Others keep those that they were given.
    pub fn binds(&self, ministry: MinistryId, owner: MinistryId) -> bool {
        ministry == owner || self.holders.contains(&Holder::Ministry(ministry))
    }

    fn replace(&mut self, old: Holder, new: Holder) {
        self.holders.iter_mut().filter(|holder| **holder == old).for_each(|holder| *holder = new);
    }
}

/// Gives holders equal parts of the buckets. Each keeps as many of its old ones as it may, because their trees would move.
fn deal(old: &[Holder], mut holders: Vec<Holder>) -> Vec<Holder> {
    holders.sort_by_key(|holder| Reverse(old.iter().filter(|of| *of == holder).count()));
    let parts = holders.len();
    let share = |rank: usize| BUCKETS / parts + usize::from(rank < BUCKETS % parts);
    let mut places: Vec<Holder> =
        (0..parts).flat_map(|rank| vec![holders[rank]; share(rank)]).collect();
    let mut keep = |holder| Some(places.remove(places.iter().position(|of| of == holder)?));
    let kept: Vec<Option<Holder>> = old.iter().map(&mut keep).collect();
    kept.into_iter().map(|holder| holder.unwrap_or_else(|| places.remove(0))).collect()
}

/// All spread directories.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Spreads(BTreeMap<InodeId, Spread>);

impl Spreads {
    /// Returns them by their inodes.
    pub fn all(&self) -> &BTreeMap<InodeId, Spread> {
        &self.0
    }

    /// Returns a spread directory, if its new subdirectories are made at their holders.
    pub fn placing(&self, directory: InodeId) -> Option<&Spread> {
        self.0.get(&directory).filter(|spread| spread.kind != SpreadKind::Crowded)
    }

    /// Fails if the table has no room for a directory.
    pub fn check_room(&self, directory: InodeId) -> Result<(), String> {
        match self.0.len() < DIRECTORIES_MAX || self.0.contains_key(&directory) {
            true => Ok(()),
            false => Err(format!("{DIRECTORIES_MAX} directories are spread, and no more can be")),
        }
    }

    /// Returns the buckets that a ministry could give away of a directory that `owner` has.
    pub fn held(&self, directory: InodeId, owner: MinistryId, by: MinistryId) -> Vec<usize> {
        let is_held = |bucket: &usize| match self.0.get(&directory) {
            Some(spread) => spread.holder(*bucket, owner) == Holder::Ministry(by),
            None => owner == by && self.0.len() < DIRECTORIES_MAX,
        };
        (0..BUCKETS).filter(is_held).collect()
    }

    /// Returns whether any bucket names a ministry.
    pub fn has_holder(&self, ministry: MinistryId) -> bool {
        self.0.values().any(|spread| spread.holders.contains(&Holder::Ministry(ministry)))
    }

    /// Divides a directory into equal parts, for its owner, its present holders and new ministries.
    pub fn divide(&mut self, directory: InodeId, path: &str, parts: usize) -> Result<(), String> {
        self.check_room(directory)?;
        if !(2..=BUCKETS).contains(&parts) {
            return Err(format!("a directory is spread over 2 to {BUCKETS} ministries"));
        }
        let old =
            self.0.get(&directory).map_or(vec![Holder::Owner; BUCKETS], |of| of.holders.clone());
        let mut chosen = vec![Holder::Owner];
        for holder in old.iter().copied().chain((0..BUCKETS as u8).map(Holder::Planned)) {
            if !chosen.contains(&holder) && chosen.len() < parts {
                chosen.push(holder);
            }
        }
        let holders = deal(&old, chosen);
        self.0.insert(directory, Spread { holders, ..Spread::new(path, SpreadKind::Manual) });
        Ok(())
    }

    /// Gives buckets to a ministry.
    pub fn assign(&mut self, buckets: &Buckets, path: &str, to: MinistryId) {
        let spread = self.0.entry(buckets.directory).or_insert(Spread::new(path, buckets.kind));
        for number in buckets.numbers.range(..BUCKETS) {
            spread.holders[*number] = Holder::Ministry(to);
        }
    }

    /// Names the ministry that was made for a planned holder.
    pub fn realize(&mut self, directory: InodeId, planned: Holder, ministry: MinistryId) {
        if let Some(spread) = self.0.get_mut(&directory) {
            spread.replace(planned, Holder::Ministry(ministry));
        }
    }

    /// Hands all buckets of a ministry to its heir. An automatic spread ends when the owner has them all.
    pub fn bequeath(&mut self, from: MinistryId, heir: MinistryId, owns: impl Fn(InodeId) -> bool) {
        self.0.retain(|directory, spread| {
            let heir = if owns(*directory) { Holder::Owner } else { Holder::Ministry(heir) };
            spread.replace(Holder::Ministry(from), heir);
            spread.kind == SpreadKind::Manual || spread.holders != [Holder::Owner; BUCKETS]
        });
    }

    /// Ends a spread. Returns whether there was one.
    pub fn remove(&mut self, directory: InodeId) -> bool {
        self.0.remove(&directory).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_number_of_parts_moves_only_the_buckets_that_must() {
        for (before, after) in (2..=9).flat_map(|before| (2..=9).map(move |after| (before, after)))
        {
            let (mut spreads, directory) = (Spreads::default(), InodeId(2));
            let [old, new] = [before, after].map(|parts| {
                spreads.divide(directory, "/", parts).unwrap();
                spreads.0[&directory].holders.clone()
            });
            let holders = BTreeSet::from_iter(&new);
            assert_eq!(holders.len(), after);
            for holder in holders {
                let [had, has] =
                    [&old, &new].map(|all| all.iter().filter(|of| *of == holder).count());
                let kept = old.iter().zip(&new).filter(|pair| *pair == (holder, holder)).count();
                assert!((BUCKETS / after..=BUCKETS.div_ceil(after)).contains(&has));
                assert_eq!(kept, had.min(has), "from {before} to {after} parts");
            }
            assert!(before != after || old == new);
        }
    }
}
