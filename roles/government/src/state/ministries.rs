//! Ministries: their creation, members, appointments and ranges of inode numbers.

use std::collections::{BTreeMap, BTreeSet};

use ministry_types::government::{Divergence, MinistryCondition};
use ministry_types::inode_set::InodeSet;
use ministry_types::ownership::OwnershipMap;
use ministry_types::pools::PoolId;
use ministry_types::{Epoch, InodeId, MinistryId, NodeId};
use serde::{Deserialize, Serialize};

use super::{Government, refused};
use crate::order::{Order, OrderReply, Replacement};

/// A pending handover of a directory from one ministry to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Handover {
    /// The current owner.
    pub from: MinistryId,
    /// The directory.
    pub inode: InodeId,
    /// Generation of its ownership interval after the handover.
    pub generation: u64,
}

/// A ministry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ministry {
    /// Epoch of the last appointment.
    pub epoch: Epoch,
    /// The appointed minister.
    pub minister: Option<NodeId>,
    /// All members.
    pub members: Vec<NodeId>,
    /// Its condition.
    pub condition: MinistryCondition,
    /// The directory for which it was created. Only a label: it may own other subtrees, and this one no more.
    pub root: InodeId,
    /// That directory's path at the time.
    pub path: String,
    /// Its ranges of inode numbers: first (included) and end (excluded).
    pub ranges: Vec<(InodeId, InodeId)>,
    /// Set until its directory is handed over.
    pub handover: Option<Handover>,
    /// Set while one of its members is being replaced.
    pub replacement: Option<Replacement>,
}

impl Ministry {
    pub(super) fn new(members: Vec<NodeId>, root: InodeId, path: String) -> Ministry {
        Ministry {
            epoch: Epoch(0),
            minister: None,
            members,
            condition: MinistryCondition::Forming("a minister is to be appointed".to_owned()),
            root,
            path,
            ranges: Vec::new(),
            handover: None,
            replacement: None,
        }
    }

    /// Returns the pool that stores the data of its files.
    pub fn pool(&self) -> PoolId {
        self.ranges.first().map_or(PoolId::ROOT, |(first, _)| PoolId::of_inode(*first))
    }

    /// Returns the members after the replacement that is under way.
    pub fn wanted_members(&self) -> BTreeSet<NodeId> {
        let mut members: BTreeSet<NodeId> = self.members.iter().copied().collect();
        if let Some(Replacement { leaving, joining }) = self.replacement {
            members.remove(&leaving);
            members.insert(joining);
        }
        members
    }
}

impl Government {
    /// Returns the member of a ministry whose state differs from that of the others.
    pub fn diverged(&self, ministry: MinistryId) -> Option<Divergence> {
        self.diverged.get(&ministry).copied()
    }

    /// Returns whether the state of this member differs from that of the others.
    pub fn is_diverged(&self, ministry: MinistryId, node: NodeId) -> bool {
        self.diverged(ministry).is_some_and(|diverged| diverged.node == node)
    }

    /// Returns all ministries.
    pub fn ministries(&self) -> &BTreeMap<MinistryId, Ministry> {
        &self.ministries
    }

    /// Returns a ministry, or an error for an operator.
    pub fn ministry(&self, id: MinistryId) -> Result<&Ministry, String> {
        let unknown = || format!("there is no ministry {id}: 'ministryctl ministries' lists them");
        self.ministries.get(&id).ok_or_else(unknown)
    }

    /// Returns which ministry owns which part of the name space.
    pub fn ownership(&self) -> &OwnershipMap {
        &self.ownership
    }

    /// Returns the number of the next ministry.
    pub fn next_ministry(&self) -> MinistryId {
        MinistryId(self.last_ministry.0 + 1)
    }

    pub(super) fn carry_out_for_ministry(&mut self, order: &Order) -> OrderReply {
        match order {
            Order::CreateMinistry { ministry, members, root, path } => {
                self.create_ministry(*ministry, members, *root, path, PoolId::of_inode(*root))
            }
            Order::CreateMinistryWithPool { ministry, members, root, path, pool } => self
                .with_new_pool(pool, |state| {
                    state.create_ministry(*ministry, members, *root, path, pool.id)
                }),
            Order::Appoint { ministry, minister, succeeds } => {
                self.appoint(*ministry, *minister, *succeeds)
            }
            Order::SetMinistryCondition { ministry, condition } => {
                match self.ministries.get_mut(ministry) {
                    Some(known) if known.condition != *condition => {
                        known.condition = condition.clone();
                        OrderReply::Done
                    }
                    Some(_) => refused("the ministry already has this condition"),
                    None => refused("there is no such ministry"),
                }
            }
            Order::GrantRange { ministry } if self.is_merging(*ministry) => {
                refused("the ministry is being merged")
            }
            Order::GrantRange { ministry } => {
                let Some(known) = self.ministries.get(ministry) else {
                    return refused("there is no such ministry");
                };
                self.grant_range(*ministry, known.pool());
                OrderReply::Done
            }
            Order::CompleteHandover { ministry } => self.complete_handover(*ministry),
            Order::AbandonHandover { ministry } => match self.ministries.get(ministry) {
                Some(known) if known.handover.is_some() => {
                    if self.can_migrate() {
                        self.forget_ministry(*ministry);
                    } else {
                        self.ministries.remove(ministry);
                    }
                    OrderReply::Done
                }
                _ => refused("there is no such pending handover"),
            },
            _ => unreachable!("the caller hands over orders about ministries alone"),
        }
    }

    pub(super) fn set_members(
        &mut self,
        ministry: MinistryId,
        members: &BTreeSet<NodeId>,
    ) -> OrderReply {
        if members.is_empty() || members.iter().any(|id| !self.nodes.contains_key(id)) {
            return refused("members of a ministry must be registered nodes");
        }
        let Some(known) = self.ministries.get_mut(&ministry) else {
            return refused("there is no such ministry");
        };
        known.members = members.iter().copied().collect();
        known.replacement = None;
        self.prune_learners(ministry);
        OrderReply::Done
    }

    pub(super) fn replace_member(
        &mut self,
        id: MinistryId,
        replacement: Option<Replacement>,
    ) -> OrderReply {
        let Some(ministry) = self.ministries.get_mut(&id) else {
            return refused("there is no such ministry");
        };
        if let Some(Replacement { leaving, joining }) = replacement {
            if ministry.replacement.is_some() {
                return refused("another member of the ministry is being replaced");
            }
            let grows = leaving == joining && self.revivals.contains_key(&id);
            if !(grows || ministry.members.contains(&leaving))
                || ministry.members.contains(&joining)
            {
                return refused("only a member can be replaced, and only by another node");
            }
            if !self.nodes.contains_key(&joining) {
                return refused("members of a ministry must be registered nodes");
            }
        }
        ministry.replacement = replacement;
        self.prune_learners(id);
        OrderReply::Done
    }

    pub(super) fn set_diverged(
        &mut self,
        id: MinistryId,
        diverged: Option<Divergence>,
    ) -> OrderReply {
        if !self.ministries.contains_key(&id) {
            return refused("there is no such ministry");
        }
        let before = match diverged {
            Some(diverged) => self.diverged.insert(id, diverged),
            None => self.diverged.remove(&id),
        };
        if before == diverged { refused("this is recorded already") } else { OrderReply::Done }
    }

    fn create_ministry(
        &mut self,
        ministry: MinistryId,
        members: &[NodeId],
        root: InodeId,
        path: &str,
        pool: PoolId,
    ) -> OrderReply {
        if ministry != self.next_ministry() {
            return refused("another ministry was created at the same time; try again");
        }
        if members.iter().any(|id| !self.nodes.contains_key(id)) {
            return refused("members of a ministry must be registered nodes");
        }
        // After a migration, a ministry may no longer own the directory for which it was made.
        let has_root = |(id, known): (&MinistryId, &Ministry)| {
            let owns_it = known.handover.is_some() || self.ownership.owner(root) == Some(*id);
            known.root == root && (owns_it || !self.can_migrate())
        };
        let handover = match self.ownership.find(ministry_types::ownership::Point::inode(root)) {
            None if root == InodeId::ROOT => None,
            None => return refused("no ministry owns that directory"),
            Some(_) if self.ministries.iter().any(has_root) => {
                return refused("the directory is already the root of a ministry");
            }
            Some(interval) => Some(Handover {
                from: interval.owner,
                inode: root,
                generation: interval.generation + 1,
            }),
        };
        if let Some(Err(why)) = handover.as_ref().map(|one| self.check_not_migrating(one.from)) {
            return OrderReply::Refused(why);
        }
        self.end_chores(handover.as_ref().map(|one| one.from).as_slice());
        let entry = Ministry::new(members.to_vec(), root, path.to_owned());
        self.add_ministry(Ministry { handover, ..entry }, pool);
        OrderReply::Done
    }

    pub(super) fn add_ministry(&mut self, entry: Ministry, pool: PoolId) {
        self.last_ministry = self.next_ministry();
        self.ministries.insert(self.last_ministry, entry);
        for _ in 0..ministry_types::limits::INODE_RANGES_AHEAD {
            self.grant_range(self.last_ministry, pool);
        }
    }

    pub(super) fn appoint(
        &mut self,
        id: MinistryId,
        minister: NodeId,
        succeeds: Epoch,
    ) -> OrderReply {
        let Some(ministry) = self.ministries.get_mut(&id) else {
            return refused("there is no such ministry");
        };
        if ministry.epoch != succeeds {
            return refused("there is a newer appointment");
        }
        if !ministry.members.contains(&minister) && !ministry.wanted_members().contains(&minister) {
            return refused("only a member can become minister");
        }
        self.last_epoch = self.last_epoch.next();
        ministry.epoch = self.last_epoch;
        ministry.minister = Some(minister);
        ministry.condition = match &ministry.handover {
            Some(_) => MinistryCondition::Forming("its directory is being handed over".to_owned()),
            None => MinistryCondition::Governed,
        };
        OrderReply::Epoch(self.last_epoch)
    }

    fn complete_handover(&mut self, id: MinistryId) -> OrderReply {
        let Some(ministry) = self.ministries.get_mut(&id) else {
            return refused("there is no such ministry");
        };
        let Some(handover) = ministry.handover.take() else {
            return refused("there is no such pending handover");
        };
        ministry.condition = MinistryCondition::Governed;
        let end = InodeId(handover.inode.0 + 1);
        let generation = self.assign(handover.inode, end, id);
        assert!(generation >= handover.generation, "generations of an interval only grow");
        OrderReply::Done
    }

    /// Gives numbers to a ministry. Returns their generation.
    fn assign(&mut self, first: InodeId, end: InodeId, owner: MinistryId) -> u64 {
        if !self.can_migrate() {
            return self.ownership.assign(first, end, owner);
        }
        let numbers: InodeSet = std::iter::once(first..end).collect();
        self.ownership.transfer(&numbers, owner, self.map_version.0);
        self.map_version.0
    }

    pub(super) fn grant_range(&mut self, ministry: MinistryId, pool: PoolId) {
        let std::ops::Range { start: first, end } = if self.can_migrate() {
            self.ranges_granted += 1;
            pool.inode_range_after(self.next_range, self.ranges_granted - 1)
        } else {
            self.next_range += 1;
            pool.inode_range(self.next_range - 1)
        };
        self.assign(first, end, ministry);
        if let Some(known) = self.ministries.get_mut(&ministry) {
            known.ranges.push((first, end));
        }
    }
}
