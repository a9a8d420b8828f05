//! The bytes whose replicas a master has found to differ without a majority. It does not know the right ones, so reads fail.
//!
//! The master tells its slaves, and all store their records. [`super::recount`] ends them.
//!
//! # Failure modes
//!
//! A record is stored within three seconds. A master without it serves its own bytes until it has compared them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use ministry_storage::chunk_store::RegionList;
use ministry_types::stores::NAMED_FILES_MAX;
use ministry_types::{Epoch, InodeId, NodeId, ObjectId, PgId, UncertainRegions};
use ministry_wire::data::Mend;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Recovery;
use super::copies::Copies;
use super::walk::span;
use crate::disk::local::Local;
use crate::replication::Replication;

/// Time after which a read has the replicas compared again. A write may have ended the dispute.
const VALID_FOR: Duration = Duration::from_secs(2);
const OBJECTS_MAX: usize = 1 << 16;

/// See the module.
#[derive(Debug)]
pub struct Disputes(Mutex<BTreeMap<ObjectId, Dispute>>);

#[derive(Debug)]
struct Dispute {
    /// From the first to the last block that differs.
    bytes: Range<u64>,
    /// When this process has last seen that, and in which epoch of the group.
    found: Option<(Instant, Epoch)>,
}

impl Disputes {
    pub(super) fn new(local: &Local) -> Disputes {
        let stored = local.regions(RegionList::Disputed);
        let all = stored.unwrap_or_default().objects.into_iter();
        Disputes(Mutex::new(all.map(|(id, bytes)| (id, Dispute { bytes, found: None })).collect()))
    }

    /// Records what the master says.
    pub fn set(&self, object: ObjectId, disputed: Option<Range<u64>>) {
        let mut all = self.0.lock();
        all.remove(&object);
        if let Some(bytes) = disputed.filter(|_| all.len() < OBJECTS_MAX) {
            all.insert(object, Dispute { bytes, found: None });
        }
    }

    pub fn contains(&self, object: ObjectId) -> bool {
        self.0.lock().contains_key(&object)
    }

    /// Returns the disputed bytes of an object if they overlap `read`, and whether they were compared a moment ago.
    pub(super) fn find(
        &self,
        replication: &Replication,
        object: ObjectId,
        read: &Range<u64>,
    ) -> Option<(Range<u64>, bool)> {
        let (view, all) = (&replication.view, self.0.lock());
        let of =
            all.get(&object).filter(|of| of.bytes.start < read.end && read.start < of.bytes.end)?;
        let now = view.standing(view.group_of(object));
        let is_fresh =
            |(at, epoch): (Instant, Epoch)| epoch == now.epoch && at.elapsed() < VALID_FOR;
        Some((of.bytes.clone(), now.has_slave && of.found.is_some_and(is_fresh)))
    }

    /// Returns the first of the files, in the groups of which this node is master.
    pub(super) fn files(&self, replication: &Replication) -> Vec<InodeId> {
        let (Replication { view, local, .. }, map) = (replication, replication.view.map());
        let is_mine = |object: &&ObjectId| {
            let group = map.pgs.get(map.pools.group_of(**object));
            group.is_some_and(|group| view.is_master(group)) && !local.is_purged(**object)
        };
        let files =
            BTreeSet::from_iter(self.0.lock().keys().filter(is_mine).map(|of| of.inode.file()));
        files.into_iter().take(NAMED_FILES_MAX).collect()
    }

    /// Returns the disputed shadows of these objects.
    pub(super) fn shadows_of(&self, objects: &[ObjectId]) -> Vec<ObjectId> {
        let live = BTreeSet::from_iter(objects);
        let is_wanted = |of: &ObjectId| {
            of.inode.is_shadow() && live.contains(&ObjectId { inode: of.inode.file(), ..*of })
        };
        self.0.lock().keys().copied().filter(is_wanted).collect()
    }

    /// Returns the list to store. Forgets removed files, and groups that this node has left.
    pub(super) fn list(&self, replication: &Replication) -> UncertainRegions {
        let Replication { view, local, loans, .. } = replication;
        let (is_current, map, mut all) = (loans.is_current(), view.map(), self.0.lock());
        let has_left = |object| {
            map.pgs.get(map.pools.group_of(object)).is_some_and(|of| !of.members.contains(&view.me))
        };
        all.retain(|object, _| !(local.is_purged(*object) || is_current && has_left(*object)));
        let objects = all.iter().map(|(object, of)| (*object, of.bytes.clone())).collect();
        UncertainRegions { objects, inodes: Vec::new() }
    }

    /// Returns those that this master has not compared in the present epoch.
    pub(super) fn due(&self, replication: &Replication) -> Vec<(ObjectId, Range<u64>)> {
        let view = &replication.view;
        let is_due = |(object, of): &(&ObjectId, &Dispute)| {
            view.map().pgs.get(view.group_of(**object)).is_some_and(|group| {
                view.is_master(group) && of.found.is_none_or(|(_, epoch)| epoch != group.epoch)
            })
        };
        self.0
            .lock()
            .iter()
            .filter(is_due)
            .map(|(object, of)| (*object, of.bytes.clone()))
            .collect()
    }
}

/// Records the result of a vote on `compared` that has begun in this epoch, and tells the slaves.
pub(super) async fn note(
    copies: Copies<'_>,
    epoch: Epoch,
    compared: Range<u64>,
    disputed: Option<Range<u64>>,
) {
    let Copies { recovery, since, object } = copies;
    let bytes = {
        let mut all = recovery.disputes.0.lock();
        let known = all.remove(&object).map(|known| known.bytes);
        match (&known, &disputed) {
            (None, None) => return,
            (None, Some(_)) => {
                tracing::error!(inode = %object.inode, "the replicas of a file differ, and none has a majority");
            }
            _ => {}
        }
        let left = known.filter(|known| known.start < compared.start || compared.end < known.end);
        let bytes = span(left, disputed);
        if let Some(bytes) = bytes.clone().filter(|_| all.len() < OBJECTS_MAX) {
            all.insert(object, Dispute { bytes, found: Some((Instant::now(), epoch)) });
        }
        bytes
    };
    for node in recovery.replication.view.in_sync_slaves(copies.pg(), since) {
        // A slave that has left hears it when it returns.
        let _heard_or_not = copies.mend(node, Mend::Dispute(bytes.clone())).await;
    }
}

/// Tells a returning member the disputes of a group, because it can be master a moment later.
pub(super) async fn share(recovery: &Recovery, pg: PgId, since: Epoch, node: NodeId) {
    let objects = recovery.replication.view.range(pg);
    for (object, bytes) in recovery.disputes.list(&recovery.replication).objects {
        if objects.contains(object) {
            let copies = Copies { recovery, since, object };
            let _heard_or_failed = copies.mend(node, Mend::Dispute(Some(bytes))).await;
        }
    }
}
