//! The bytes whose replicas a master has found to differ without a majority. It does not know the right ones, so reads fail.
//!
//! # Failure modes
//!
//! The records are in memory. A new master serves its own bytes until it has compared them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ministry_types::limits::BLOCK_BYTES;
use ministry_types::stores::NAMED_FILES_MAX;
use ministry_types::{Epoch, InodeId, ObjectId, mutant};
use ministry_wire::data::DataError;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::walk::span;
use super::{Recovery, scrub};
use crate::storekeeper::replication::Replication;

/// Time after which a read has the replicas compared again. A write or a third member may have ended the dispute.
const VALID_FOR: Duration = Duration::from_secs(2);
const OBJECTS_MAX: usize = 1 << 16;

#[derive(Debug, Default)]
pub(super) struct Disputes(Mutex<BTreeMap<ObjectId, Dispute>>);

#[derive(Debug)]
struct Dispute {
    /// Epoch since which this node is master.
    since: Epoch,
    /// From the first to the last block that differs.
    bytes: Range<u64>,
    found: Instant,
}

impl Disputes {
    /// Records the result of a vote on `compared`.
    pub(super) fn note(
        &self,
        object: ObjectId,
        since: Epoch,
        compared: Range<u64>,
        disputed: Option<Range<u64>>,
    ) {
        let mut all = self.0.lock();
        let known =
            all.remove(&object).filter(|known| known.since == since).map(|known| known.bytes);
        if known.is_none() && disputed.is_some() {
            tracing::error!(inode = %object.inode, "the replicas of a file differ, and none has a majority");
        }
        let left = known.filter(|known| known.start < compared.start || compared.end < known.end);
        if let Some(bytes) = span(left, disputed).filter(|_| all.len() < OBJECTS_MAX) {
            all.insert(object, Dispute { since, bytes, found: Instant::now() });
        }
    }

    /// Returns the first of the files.
    pub(super) fn files(&self, replication: &Replication) -> Vec<InodeId> {
        let (Replication { view, local, .. }, mut all) = (replication, self.0.lock());
        all.retain(|object, of| {
            view.is_master_since(view.group_of(*object), of.since) && !local.is_purged(*object)
        });
        BTreeSet::from_iter(all.keys().map(|object| object.inode))
            .into_iter()
            .take(NAMED_FILES_MAX)
            .collect()
    }
}

/// Fails if the replicas are known to differ in these bytes.
pub fn before_read(
    recovery: &Arc<Recovery>,
    object: ObjectId,
    read: Range<u64>,
) -> Result<(), DataError> {
    let all = recovery.disputes.0.lock();
    let overlaps = |of: &&Dispute| of.bytes.start < read.end && read.start < of.bytes.end;
    let Some(dispute) =
        all.get(&object).filter(overlaps).filter(|_| !mutant!("disputed-bytes-are-served"))
    else {
        return Ok(());
    };
    if dispute.found.elapsed() < VALID_FOR {
        return Err(DataError::Damaged {
            block: dispute.bytes.start.max(read.start) / BLOCK_BYTES as u64,
        });
    }
    scrub::repair(recovery, object, dispute.bytes.clone());
    Err(DataError::Waiting("the replicas have differed, and are compared again".to_owned()))
}
