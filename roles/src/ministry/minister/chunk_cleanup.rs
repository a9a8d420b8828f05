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
use ministry_types::government::ClusterMap;
use ministry_types::limits::{ATTEMPT_TIMEOUT, UNWRITTEN_BYTES_PER_FILE_MAX};
use ministry_types::pools::PoolId;
use ministry_types::routing::Routing;
use ministry_types::{ChunkNumber, InodeId, ObjectId, PgId, TruncateMark};
use ministry_wire::data::{DataAction, DataError, DataRequest};

/// How far behind the reported data a client that has died may have written: kept data, or a write of a mount.
const UNREPORTED_BYTES_MAX: u64 = 2 * UNWRITTEN_BYTES_PER_FILE_MAX as u64;

/// Returns one chunk of the file for each placement group that may have any.
fn groups(
    map: &ClusterMap,
    inode: InodeId,
    chunk_bytes: u64,
    data_end: u64,
) -> Option<BTreeMap<PgId, ChunkNumber>> {
    let chunks = data_end.div_ceil(chunk_bytes.max(1)).max(1);
    let mut groups = BTreeMap::new();
    for chunk in 0..chunks {
        groups.entry(map.pgs.group_of(inode, chunk)?).or_insert(chunk);
        // All groups are included already.
        if groups.len() == map.pgs.of_pool(PoolId::of_inode(inode)).len() {
            break;
        }
    }
    Some(groups)
}

/// Sends requests to the masters of placement groups.
#[derive(Clone)]
pub(super) struct ChunkCleanup {
    pub map: Arc<Routing>,
    pub data: Arc<DataStreams>,
}

impl ChunkCleanup {
    /// Purges the inode at all storage nodes that may have it. Returns whether all have done so.
    pub async fn purge(&self, purge: &PendingPurge) -> bool {
        let (inode, chunk_bytes) = (purge.inode, purge.chunk_bytes);
        let Some(groups) =
            groups(&self.map, inode, chunk_bytes, purge.data_end + UNREPORTED_BYTES_MAX)
        else {
            return false;
        };
        for pg in groups.into_keys() {
            if !self.ask(pg, inode, Vec::new(), DataAction::Purge).await {
                return false;
            }
        }
        true
    }

    /// Truncates the file at all storage nodes that may have it. Returns whether all have done so.
    pub async fn truncate(&self, pending: &PendingTruncate) -> bool {
        let (inode, chunk_bytes) = (pending.inode, pending.chunk_bytes);
        let Some(groups) = groups(&self.map, inode, chunk_bytes, pending.data_end) else {
            return false;
        };
        for (pg, chunk) in groups {
            let action = DataAction::Truncate { chunk, chunk_bytes };
            if !self.ask(pg, inode, pending.truncates.clone(), action).await {
                return false;
            }
        }
        true
    }

    async fn ask(
        &self,
        pg: PgId,
        inode: InodeId,
        truncates: Vec<TruncateMark>,
        action: DataAction,
    ) -> bool {
        let Some(group) = self.map.pgs.get(pg) else { return false };
        let Some(address) = self.map.address(group.master) else { return false };
        let word = action.word();
        let object = ObjectId { inode, pg };
        let request = DataRequest { truncates, ..DataRequest::new(object, group.epoch, action) };
        match self.data.request(group.master, address, request, Bytes::new(), ATTEMPT_TIMEOUT).await
        {
            // A later truncation or the purge includes this one.
            Ok((reply, _)) => match reply.result {
                Ok(_) | Err(DataError::Purged | DataError::StaleTruncate { .. }) => true,
                Err(error) => {
                    tracing::debug!(%inode, word, %error, "rejected by storage; retrying");
                    false
                }
            },
            Err(error) => {
                tracing::debug!(%inode, word, %error, "storage is unreachable; retrying");
                false
            }
        }
    }
}
