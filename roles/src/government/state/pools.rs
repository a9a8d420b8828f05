//! The orders that create and change pools.

use ministry_types::limits::{PLACEMENT_GROUPS, POOLS_MAX};
use ministry_types::placement::PlacementGroup;
use ministry_types::pools::{PoolId, Pools, Replication};

use super::{Government, refused};
use crate::government::order::{NewPool, OrderReply};

impl Government {
    /// Returns the replication of each pool.
    pub fn pools(&self) -> &Pools {
        &self.pools
    }

    /// Returns the first pool that no ministry uses. It has no data, or does not exist yet.
    pub fn unused_pool(&self) -> Option<PoolId> {
        let is_unused = |pool: &PoolId| self.ministries.values().all(|one| one.pool() != *pool);
        (1..POOLS_MAX).map(PoolId).find(is_unused)
    }

    /// Creates a ministry and its pool, or neither.
    pub(super) fn with_new_pool(
        &mut self,
        pool: &NewPool,
        create_ministry: impl FnOnce(&mut Government) -> OrderReply,
    ) -> OrderReply {
        let first = pool.id.first_group().0 as usize;
        if self.unused_pool() != Some(pool.id) || self.pgs.groups.len() < first {
            return refused("the pools have changed since this was decided; try again");
        }
        let epoch = self.last_epoch.next();
        let groups = pool
            .groups
            .iter()
            .filter(|members| members.iter().all(|(id, _)| self.nodes.contains_key(id)));
        let groups: Vec<_> =
            groups.filter_map(|members| PlacementGroup::new(epoch, members.clone())).collect();
        if groups.len() != PLACEMENT_GROUPS as usize {
            return refused("each placement group of a pool needs registered members");
        }
        let reply = create_ministry(self);
        if reply == OrderReply::Done {
            self.pools.set(pool.id, pool.replication);
            if self.pgs.groups.len() == first {
                self.last_epoch = epoch;
                self.pgs.groups.extend(groups);
            }
        }
        reply
    }

    pub(super) fn set_replication(&mut self, pool: PoolId, replication: Replication) -> OrderReply {
        if self.pgs.of_pool(pool).is_empty() {
            return refused(&format!("there is no pool {pool}: 'ministryctl pools' lists them"));
        }
        self.pools.set(pool, replication);
        OrderReply::Done
    }
}
