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

use crate::storekeeper::replication::Replication;
use crate::storekeeper::replication::range_locks::Claim;
use crate::storekeeper::replication::view::ClusterView;

/// Time for which objects are kept if the disk has room. A node that returns can become a member again
/// meanwhile, and then its objects are compared instead of copied.
const KEPT: Duration = Duration::from_secs(3600);
/// Interval at which the groups and the free space are looked at.
const INTERVAL: Duration = Duration::from_secs(10);

/// Removes leftovers until the storekeeper stops.
pub async fn run(replication: Arc<Replication>) {
    // An earlier process may have left some.
    let mut left_since = Some(Instant::now());
    let mut mine = BTreeSet::new();
    loop {
        tokio::time::sleep(INTERVAL).await;
        let before = std::mem::replace(&mut mine, groups_of(&replication.view));
        if !before.is_subset(&mine) {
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

fn groups_of(view: &ClusterView) -> BTreeSet<PgId> {
    let map = view.map();
    let groups = map.pgs.groups.iter().enumerate();
    let mine = groups.filter(|(_, group)| group.members.contains(&view.me));
    mine.map(|(number, _)| PgId(number as u32)).collect()
}

/// Returns the number of removed objects.
async fn search(
    replication: &Replication,
    mine: &BTreeSet<PgId>,
) -> Result<usize, ministry_wire::data::DataError> {
    let others = (0..replication.view.map().pgs.groups.len() as u32).map(PgId);
    let others: BTreeSet<PgId> = others.filter(|pg| !mine.contains(pg)).collect();
    let (mut folder, mut removed) = (Some(0), 0);
    while let Some(from) = folder {
        let Some((found, objects)) = replication.local.list(from, others.clone()).await? else {
            break;
        };
        for object in objects {
            removed += usize::from(remove(replication, object).await?);
        }
        folder = found.checked_add(1);
    }
    Ok(removed)
}

async fn remove(
    replication: &Replication,
    object: ObjectId,
) -> Result<bool, ministry_wire::data::DataError> {
    let mut place = replication.ranges.enter((object.pg, object.inode), Claim::of_everything())?;
    place.granted().await;
    if groups_of(&replication.view).contains(&object.pg) {
        return Ok(false);
    }
    replication.local.discard(object).await?;
    Ok(true)
}
