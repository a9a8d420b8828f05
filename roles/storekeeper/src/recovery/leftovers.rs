//! Removes the objects of placement groups that this node has left.
//!
//! # Invariants
//!
//! An object is removed only while no request for it is under way, under a cluster map in which this
//! node is not a member of its group. If the node becomes a member again, each request for the object
//! comes after the new map, so the two cannot overlap.
//!
//! # Failure modes
//!
//! What cannot be removed stays until the next attempt.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ministry_types::{ObjectId, PgId};
use tokio::time::Instant;

use crate::disk::local::{ALL_INODES, PAGE_OBJECTS};
use crate::disk::proof::Proof;
use crate::replication::Replication;
use crate::replication::range_locks::Claim;

/// Time for which objects are kept if the disk has room. A node that returns can become a member again
/// meanwhile, and then its objects are compared instead of copied.
const KEPT: Duration = Duration::from_secs(3600);
/// Interval at which the groups and the free space are looked at.
const INTERVAL: Duration = Duration::from_secs(10);

/// Removes leftovers until the storekeeper stops.
pub async fn run(replication: Arc<Replication>) {
    // An earlier process may have left some.
    let mut left_since = Some(Instant::now());
    let mut ranges = Vec::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let map = replication.view.map();
        let groups =
            map.pgs.iter().filter(|(_, group)| group.members.contains(&replication.view.me));
        let mine: BTreeSet<PgId> = groups.map(|(pg, _)| pg).collect();
        let before =
            std::mem::replace(&mut ranges, mine.iter().map(|pg| map.pools.range(*pg)).collect());
        // A group may have split, and one half may have moved, since the last look.
        if before
            .into_iter()
            .flat_map(|range| map.pools.groups_within(range))
            .any(|pg| !mine.contains(&pg))
        {
            left_since = Some(Instant::now());
        }
        let Some(since) = left_since else { continue };
        // A node that does not know its newest map yet could remove what it needs.
        if replication.view.map().pgs.groups.is_empty() || !replication.loans.is_current() {
            continue;
        }
        // A drained node keeps its data until it is wiped.
        let may_keep = since.elapsed() < KEPT || mine.is_empty();
        if may_keep && !replication.local.is_filling_up().await {
            continue;
        }
        match search(&replication, &mine).await {
            Ok(0) => {}
            Ok(removed) => tracing::info!(removed, "removed objects of other nodes"),
            Err(error) => {
                tracing::warn!(%error, "objects of other nodes could not be removed; retrying");
                continue;
            }
        }
        left_since = None;
    }
}

/// Returns the number of removed objects.
async fn search(
    replication: &Replication,
    mine: &BTreeSet<PgId>,
) -> Result<usize, ministry_wire::data::DataError> {
    let (map, mut removed) = (replication.view.map(), 0);
    for (pg, _) in map.pgs.iter().filter(|(pg, _)| !mine.contains(pg)) {
        let (group, mut inodes) = (map.pools.range(pg), ALL_INODES);
        loop {
            let page = replication.local.objects(group, inodes.clone(), PAGE_OBJECTS).await?;
            let Some(last) = page.last() else { break };
            inodes.start = last.0 + 1;
            for inode in page {
                removed +=
                    usize::from(remove(replication, ObjectId { inode, shard: group.shard }).await?);
            }
        }
    }
    Ok(removed)
}

async fn remove(
    replication: &Replication,
    object: ObjectId,
) -> Result<bool, ministry_wire::data::DataError> {
    let mut place = replication.ranges.enter(object, Claim::of_everything())?;
    place.granted().await;
    let view = &replication.view;
    let Some(proof) = Proof::of_departure(object, &view.map(), view.me) else { return Ok(false) };
    replication.local.discard(proof).await?;
    Ok(true)
}
