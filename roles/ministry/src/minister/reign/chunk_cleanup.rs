//! Background truncates and purges that a minister sends to the storage nodes.
//!
//! Every data operation of a client carries the truncate marks that storage has not confirmed, so
//! only [`super::truncations`] waits for these tasks. They let the ministry drop the marks, and free the space of
//! removed files. All of them can be repeated, and unfinished ones stay in the ministry's state.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use ministry_namespace::{PendingPurge, PendingTruncate};
use ministry_transport::data_stream::DataStreams;
use ministry_types::limits::{ATTEMPT_TIMEOUT, UNWRITTEN_BYTES_PER_FILE_MAX};
use ministry_types::pools::PoolId;
use ministry_types::routing::Routing;
use ministry_types::{ChunkNumber, Epoch, InodeId, ObjectId, PgId};
use ministry_wire::data::{
    DataAction, DataError, DataOutcome, DataRequest, PURGE_LIST_MAX, SnapshotAction,
};

use crate::minister::state::cleanup_pacing::CleanupFailure;

/// How far behind the reported data a client that has died may have written: kept data, or a write of a mount.
const UNREPORTED_BYTES_MAX: u64 = 2 * UNWRITTEN_BYTES_PER_FILE_MAX as u64;
/// A larger file ends its list, because a disk needs time to free its blocks.
const LISTED_FILE_BYTES_MAX: u64 = 16 << 20;

/// What storage has to do for one file.
pub enum Cleanup {
    Purge(PendingPurge),
    Truncate(PendingTruncate),
}

impl Cleanup {
    pub fn inode(&self) -> InodeId {
        match self {
            Cleanup::Purge(of) => of.inode,
            Cleanup::Truncate(of) => of.inode,
        }
    }

    fn chunks(&self) -> u64 {
        let (end, chunk_bytes) = match self {
            Cleanup::Purge(of) => (of.data_end + UNREPORTED_BYTES_MAX, of.chunk_bytes),
            Cleanup::Truncate(of) => (of.data_end, of.chunk_bytes),
        };
        end.div_ceil(chunk_bytes.max(1)).max(1)
    }
}

/// Sends requests to the masters of placement groups.
pub struct ChunkCleanup {
    pub map: Arc<Routing>,
    pub data: Arc<DataStreams>,
}

impl ChunkCleanup {
    /// Returns whether the map has the file's pool. If not, there are no requests for it.
    pub fn knows(&self, work: &Cleanup) -> bool {
        self.map.object_of(work.inode(), 0).is_some()
    }

    /// Returns the groups that may have data of the file.
    pub fn groups(&self, work: &Cleanup) -> impl Iterator<Item = (PgId, Epoch)> {
        self.objects(work).into_keys().map(|object| self.group(object))
    }

    /// Returns the requests for each group. Small files share their purges.
    pub fn requests(&self, page: &[Cleanup]) -> BTreeMap<(PgId, Epoch), Vec<DataRequest>> {
        let mut all = BTreeMap::<_, (Vec<DataRequest>, bool)>::new();
        for work in page {
            for (object, chunk) in self.objects(work) {
                let (pg, epoch) = self.group(object);
                let (requests, is_open) = all.entry((pg, epoch)).or_default();
                let new = |action| DataRequest::new(pg, object, epoch, action);
                match (work, requests.last_mut().map(|last| &mut last.action)) {
                    (Cleanup::Purge(_), Some(DataAction::PurgeList { others }))
                        if *is_open && others.len() + 1 < PURGE_LIST_MAX =>
                    {
                        others.push(object.inode);
                    }
                    (Cleanup::Purge(_), _) => {
                        requests.push(new(DataAction::PurgeList { others: Vec::new() }));
                    }
                    (Cleanup::Truncate(of), _) => requests.push(DataRequest {
                        truncates: of.truncates.clone(),
                        ..new(DataAction::Truncate { chunk, chunk_bytes: of.chunk_bytes })
                    }),
                }
                *is_open =
                    matches!(work, Cleanup::Purge(of) if of.data_end <= LISTED_FILE_BYTES_MAX);
            }
        }
        all.into_iter().map(|(group, (requests, _))| (group, requests)).collect()
    }

    /// Truncates the file at all storage nodes that may have it. Returns whether all have done so.
    pub async fn truncate(&self, pending: &PendingTruncate) -> bool {
        let work = Cleanup::Truncate(pending.clone());
        for request in self.requests(std::slice::from_ref(&work)).into_values().flatten() {
            if self.send(&request).await.is_err() {
                return false;
            }
        }
        self.knows(&work)
    }

    /// Makes one attempt.
    pub async fn send(&self, request: &DataRequest) -> Result<(), CleanupFailure> {
        self.ask(request).await.map(drop)
    }

    /// As [`ChunkCleanup::send`], and returns the reply.
    pub async fn ask(&self, request: &DataRequest) -> Result<DataOutcome, CleanupFailure> {
        let master = self.map.pgs.get(request.pg).ok_or(CleanupFailure::Unavailable)?.master;
        let address = self.map.address(master).ok_or(CleanupFailure::Unavailable)?;
        let (inode, word) = (request.inode, request.action.word());
        let sent =
            self.data.request(master, address, request.clone(), Bytes::new(), ATTEMPT_TIMEOUT);
        let result = match sent.await.map(|(reply, _)| reply.result) {
            Ok(Ok(outcome)) => Ok(outcome),
            // A later truncation or the purge includes this one.
            Ok(Err(DataError::Purged | DataError::StaleTruncate { .. }))
                if matches!(
                    request.action,
                    DataAction::Truncate { .. }
                        | DataAction::Snapshot(SnapshotAction::Fence { .. })
                ) =>
            {
                Ok(DataOutcome::Done)
            }
            Ok(Err(error)) => {
                tracing::debug!(%inode, word, %error, "rejected by storage; retrying");
                Err(match error {
                    DataError::WrongEpoch { .. } | DataError::Restarted | DataError::Busy => {
                        CleanupFailure::Unavailable
                    }
                    DataError::Waiting(_) => CleanupFailure::Waiting,
                    _ => CleanupFailure::Refused,
                })
            }
            Err(error) => {
                tracing::debug!(%inode, word, %error, "storage is unreachable; retrying");
                Err(CleanupFailure::Unavailable)
            }
        };
        let outcome = if result.is_ok() { "done" } else { "failed" };
        metrics::counter!("ministry_minister_cleanup_requests_total", "action" => word, "outcome" => outcome)
            .increment(1);
        result
    }

    /// Returns the objects that the file may have, each with one of its chunks.
    fn objects(&self, work: &Cleanup) -> BTreeMap<ObjectId, ChunkNumber> {
        let shards = self.map.shards(PoolId::of_inode(work.inode())) as usize;
        let mut objects = BTreeMap::new();
        for chunk in 0..work.chunks() {
            let Some(object) = self.map.object_of(work.inode(), chunk) else { break };
            objects.entry(object).or_insert(chunk);
            if objects.len() == shards {
                break;
            }
        }
        objects
    }

    /// Returns the group of an object, with its epoch.
    pub fn group(&self, object: ObjectId) -> (PgId, Epoch) {
        let pg = self.map.pools.group_of(object);
        (pg, self.map.pgs.get(pg).map_or(Epoch(0), |group| group.epoch))
    }
}
