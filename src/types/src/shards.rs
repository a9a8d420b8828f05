//! Which objects a placement group has.
//!
//! A hash of (inode, chunk) selects one of a pool's *shards*. The chunks of a file in one shard are an *object*. A group
//! begins with a whole shard, and splits by a second hash of the object.
//!
//! # Invariants
//!
//! An object lies whole in one group, and its shard never changes. So a split changes no stored file. The ranges of a
//! shard's groups cover it without overlap, and only shrink.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::ids::{ObjectId, PgId, ShardId};
use crate::limits::GROUPS_PER_SHARD_MAX;

/// The objects of a placement group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct GroupRange {
    /// Their shard.
    pub shard: ShardId,
    /// The lowest [`ObjectId::split_hash`].
    pub first: u32,
    /// The highest one.
    pub last: u32,
}

impl GroupRange {
    /// Returns the range of a group that has never split.
    pub fn whole(shard: ShardId) -> GroupRange {
        GroupRange { shard, first: 0, last: u32::MAX }
    }

    /// Returns its values of [`ObjectId::split_hash`].
    pub fn hashes(self) -> RangeInclusive<u32> {
        self.first..=self.last
    }

    /// Returns whether the object belongs to it.
    pub fn contains(self, object: ObjectId) -> bool {
        object.shard == self.shard && self.hashes().contains(&object.split_hash())
    }

    /// Returns its fraction of the shard.
    pub fn share(self) -> f64 {
        (f64::from(self.last - self.first) + 1.0) / (f64::from(u32::MAX) + 1.0)
    }

    /// Returns the lower and the upper half. `None`: it is too small to split.
    pub fn halves(self) -> Option<[GroupRange; 2]> {
        let middle = self.first.midpoint(self.last);
        (self.last - self.first > u32::MAX / GROUPS_PER_SHARD_MAX).then(|| {
            [GroupRange { last: middle, ..self }, GroupRange { first: middle + 1, ..self }]
        })
    }
}

/// The ranges of all groups. A group without an entry has the whole shard of its own number. Clones are cheap.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "BTreeMap<PgId, GroupRange>", into = "BTreeMap<PgId, GroupRange>")]
pub struct GroupRanges(Arc<Entries>);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Entries {
    by_group: BTreeMap<PgId, GroupRange>,
    by_start: BTreeMap<(ShardId, u32), PgId>,
    splits: usize,
}

impl GroupRanges {
    /// Returns the range of a group.
    pub fn get(&self, pg: PgId) -> GroupRange {
        self.0.by_group.get(&pg).copied().unwrap_or(GroupRange::whole(ShardId(pg.0)))
    }

    /// Returns the group that has this hash of a shard. If the shard does not exist, no group has this number.
    pub fn group_at(&self, shard: ShardId, hash: u32) -> PgId {
        match self.0.by_start.range((shard, 0)..=(shard, hash)).next_back() {
            Some((_, pg)) => *pg,
            None if self.0.by_group.contains_key(&PgId(shard.0)) => PgId(u32::MAX),
            None => PgId(shard.0),
        }
    }

    /// Returns the groups that have objects of the range, in the order of their hashes.
    pub fn within(&self, range: GroupRange) -> impl Iterator<Item = PgId> {
        std::iter::successors(Some(self.group_at(range.shard, range.first)), move |pg| {
            let last = self.get(*pg).last;
            (last < range.last).then(|| self.group_at(range.shard, last + 1))
        })
    }

    /// Returns the number of splits so far. The cluster has so many more groups than shards.
    pub fn splits(&self) -> usize {
        self.0.splits
    }

    /// Adds a group, or shortens its range at the upper end.
    pub fn set(&mut self, pg: PgId, range: GroupRange) {
        if range == self.get(pg) {
            return;
        }
        let entries = Arc::make_mut(&mut self.0);
        let is_new = entries.by_group.insert(pg, range).is_none();
        entries.by_start.insert((range.shard, range.first), pg);
        entries.splits += usize::from(is_new && range.first > 0);
    }
}

impl From<BTreeMap<PgId, GroupRange>> for GroupRanges {
    fn from(entries: BTreeMap<PgId, GroupRange>) -> GroupRanges {
        let mut ranges = GroupRanges::default();
        entries.into_iter().for_each(|(pg, range)| ranges.set(pg, range));
        ranges
    }
}

impl From<GroupRanges> for BTreeMap<PgId, GroupRange> {
    fn from(ranges: GroupRanges) -> BTreeMap<PgId, GroupRange> {
        ranges.0.by_group.clone()
    }
}

impl ObjectId {
    /// Returns the hash that selects its group within its shard. The placement of existing data depends on it.
    pub fn split_hash(self) -> u32 {
        // No chunk has the inverted number, so this is independent of the hash that selects the shard.
        (mix(mix(self.inode.file().0) ^ !u64::from(self.shard.0)) >> 32) as u32
    }
}

/// The finaliser of SplitMix64: each input bit changes half of the output bits on average. It must
/// never change, because the placement of existing data depends on it.
pub fn mix(value: u64) -> u64 {
    let mut z = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::InodeId;

    #[test]
    fn each_object_has_one_group_down_to_the_smallest() {
        let (mut ranges, whole) = (GroupRanges::default(), GroupRange::whole(ShardId(0)));
        let mut count = 1;
        for pg in (0..GROUPS_PER_SHARD_MAX).map(PgId) {
            while let Some([lower, upper]) = ranges.get(pg).halves() {
                ranges.set(pg, lower);
                ranges.set(PgId(count), upper);
                count += 1;
            }
        }
        assert_eq!((count, ranges.splits(), ranges.within(whole).count()), (256, 255, 256));
        let mut sizes = [0; 256];
        for object in (0..102_400).map(|at| ObjectId { inode: InodeId(at), shard: whole.shard }) {
            let pg = ranges.group_at(object.shard, object.split_hash());
            assert!(ranges.get(pg).contains(object));
            sizes[pg.0 as usize] += 1;
        }
        assert!(sizes.iter().all(|size| (320..480).contains(size)), "{sizes:?}");
        assert_eq!(GroupRanges::from(BTreeMap::from(ranges.clone())), ranges);
        assert!(ranges.group_at(ShardId(64), 0).0 >= count, "that shard does not exist");
    }

    #[test]
    fn the_hash_of_stored_objects_stays() {
        assert_eq!(ObjectId { inode: InodeId(1000), shard: ShardId(7) }.split_hash(), 169_810_646);
    }
}
