//! Pools: sets of placement groups with their own number of replicas, as in Ceph.
//!
//! The number of an inode contains its pool. The president gives a ministry only numbers of the ministry's pool.
//! So every node and client computes the placement of a file without a table.
//!
//! # Invariants
//!
//! The pool of a file never changes. Pool `n` has the [`PLACEMENT_GROUPS`] shards from `n × PLACEMENT_GROUPS` on.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use serde::{Deserialize, Serialize};

use crate::ids::{InodeId, ObjectId, PgId, ShardId};
use crate::layout::ChunkNumber;
use crate::limits::{INODE_RANGE, PLACEMENT_GROUPS, POOLS_MAX, REPLICAS, REPLICAS_MAX};
use crate::shards::{GroupRange, GroupRanges, mix};

/// The least number of copies of an acknowledged change.
pub const COPIES_MIN: usize = 2;

/// Consecutive inode numbers of one pool. The first span of each pool ends below 2^53, so that programs which keep
/// inode numbers as floating point numbers can tell files apart.
const SPAN: u64 = (1 << 53) / POOLS_MAX as u64;

/// Inode numbers in a range of feature level 1. With these, the first span has room for only 256 ministries.
const LEVEL_1_RANGE: u64 = 1 << 40;

/// Number of a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct PoolId(pub u8);

impl fmt::Display for PoolId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl PoolId {
    /// The pool of the root directory.
    pub const ROOT: PoolId = PoolId(0);

    /// Returns the pool that stores the data of a file.
    pub fn of_inode(inode: InodeId) -> PoolId {
        PoolId((inode.0 / SPAN % u64::from(POOLS_MAX)) as u8)
    }

    /// Returns the pool of a shard.
    pub fn of_shard(shard: ShardId) -> PoolId {
        PoolId((shard.0 / PLACEMENT_GROUPS) as u8)
    }

    /// Returns its first shard.
    pub fn first_shard(self) -> ShardId {
        ShardId(u32::from(self.0) * PLACEMENT_GROUPS)
    }

    /// Returns the shard of a chunk, if the pool has so many shards.
    pub(crate) fn shard_of(
        self,
        shards: u32,
        inode: InodeId,
        chunk: ChunkNumber,
    ) -> Option<ShardId> {
        let mask = shards.checked_sub(1)?;
        Some(ShardId(self.first_shard().0 + (mix(mix(inode.0) ^ chunk) as u32 & mask)))
    }

    /// Returns a range of inode numbers in this pool, as of level 1. Ranges with different numbers do not overlap.
    pub fn inode_range(self, number: u64) -> Range<InodeId> {
        self.numbers(number * LEVEL_1_RANGE, LEVEL_1_RANGE)
    }

    /// Returns a range of a later level. These ascend with their numbers, above that many ranges of level 1.
    pub fn inode_range_after(self, level_1_ranges: u64, number: u64) -> Range<InodeId> {
        self.numbers(level_1_ranges * LEVEL_1_RANGE + number * INODE_RANGE, INODE_RANGE)
    }

    fn numbers(self, offset: u64, count: u64) -> Range<InodeId> {
        let span = offset / SPAN * u64::from(POOLS_MAX) + u64::from(self.0);
        let first = span * SPAN + offset % SPAN;
        // Inode 0 is not assigned.
        InodeId(first.max(1))..InodeId(first + count)
    }
}

/// The replicas of a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    /// Changes wait while fewer replicas would have them.
    pub min: usize,
    /// Number of replicas, if there are enough nodes.
    pub max: usize,
}

impl Default for Replication {
    fn default() -> Replication {
        Replication { min: COPIES_MIN, max: REPLICAS }
    }
}

impl Replication {
    /// Checks the numbers. The error says which ones are possible.
    pub fn check(self) -> Result<(), String> {
        let Replication { min, max } = self;
        if !(REPLICAS..=REPLICAS_MAX).contains(&max) {
            return Err(format!(
                "a pool cannot have {max} replicas: give {REPLICAS} to {REPLICAS_MAX}"
            ));
        }
        if !(COPIES_MIN..=max).contains(&min) {
            return Err(format!(
                "the minimum of {max} replicas cannot be {min}: give {COPIES_MIN} to {max}"
            ));
        }
        Ok(())
    }

    /// Returns how many storage nodes the pool needs. Its groups never shrink below that.
    pub fn nodes_min(self) -> usize {
        self.min.max(REPLICAS)
    }
}

impl fmt::Display for Replication {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} replicas, at least {}", self.max, self.min)
    }
}

/// The replication of all pools, and the ranges of their groups. The stored encoding is fixed, and omits the ranges.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Pools(BTreeMap<PoolId, Replication>, #[serde(skip)] GroupRanges);

impl Pools {
    /// Returns the replication of a pool: the default, until another one is set.
    pub fn get(&self, pool: PoolId) -> Replication {
        self.0.get(&pool).copied().unwrap_or_default()
    }

    /// Returns the replication of a placement group.
    pub fn of_group(&self, pg: PgId) -> Replication {
        self.get(self.pool_of(pg))
    }

    /// Sets the replication of a pool.
    pub fn set(&mut self, pool: PoolId, replication: Replication) {
        self.0.insert(pool, replication);
    }

    /// Returns the pool of a placement group.
    pub fn pool_of(&self, pg: PgId) -> PoolId {
        PoolId::of_shard(self.range(pg).shard)
    }

    /// Returns the objects of a placement group.
    pub fn range(&self, pg: PgId) -> GroupRange {
        self.1.get(pg)
    }

    /// Returns the placement group of an object. If its pool does not exist, no group has this number.
    pub fn group_of(&self, object: ObjectId) -> PgId {
        self.1.group_at(object.shard, object.split_hash())
    }

    /// Returns the object of a file in the shard of a placement group.
    pub fn object(&self, pg: PgId, inode: InodeId) -> ObjectId {
        ObjectId { inode, shard: self.range(pg).shard }
    }

    /// Returns the groups into which a range has split.
    pub fn groups_within(&self, range: GroupRange) -> impl Iterator<Item = PgId> {
        self.1.within(range)
    }

    /// Returns the ranges of all groups.
    pub fn ranges(&self) -> &GroupRanges {
        &self.1
    }

    /// Replaces the ranges of all groups.
    pub fn set_ranges(&mut self, ranges: GroupRanges) {
        self.1 = ranges;
    }

    /// See [`GroupRanges::set`].
    pub fn set_range(&mut self, pg: PgId, range: GroupRange) {
        self.1.set(pg, range);
    }
}

/// Encodes [`Pools`] with their ranges, for `#[serde(with)]`.
pub(crate) mod with_ranges {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    use super::Pools;

    pub fn serialize<S: Serializer>(pools: &Pools, target: S) -> Result<S::Ok, S::Error> {
        (&pools.0, &pools.1).serialize(target)
    }

    pub fn deserialize<'a, D: Deserializer<'a>>(source: D) -> Result<Pools, D::Error> {
        Deserialize::deserialize(source).map(|(replication, ranges)| Pools(replication, ranges))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_ranges_of_a_pool_ascend_and_have_only_inodes_of_that_pool() {
        for pool in (0..POOLS_MAX).map(PoolId) {
            for number in [0, 1, 511, 512, 100_000] {
                let Range { start, end } = pool.inode_range(number);
                assert_eq!([start, InodeId(end.0 - 1)].map(PoolId::of_inode), [pool; 2]);
                assert!(end <= pool.inode_range(number + 1).start);
                let [first, next] = [0, 1].map(|later| pool.inode_range_after(number + 1, later));
                assert!(end <= first.start && first.end == next.start);
                assert_eq!(PoolId::of_inode(next.start), pool);
            }
            assert!(pool.inode_range(511).end.0 <= 1 << 53);
            assert!(pool.inode_range_after(4, 32_000).end.0 <= 1 << 53);
        }
        assert_eq!(PoolId::ROOT.inode_range(0).start, InodeId::ROOT);
        assert_eq!(PoolId::ROOT.inode_range(511).start.0, 511 << 40, "as before pools existed");
    }
}
