//! The way to the ministers and the storage nodes, for all snapshots.

use std::sync::Arc;

use futures::future::BoxFuture;
use ministry_transport::data_stream::router::DataRouter;
use ministry_types::FsError;
use ministry_wire::snapshots::{SnapshotAnswer, SnapshotQuery};

use crate::cluster::deadline::timed;
use crate::cluster::retry::{Attempt, Refused};
use crate::cluster::routing::Ministries;

#[derive(Clone)]
pub(crate) struct SnapshotSource {
    pub ministries: Arc<Ministries>,
    /// It has its own connections, so that a backup does not delay other reads.
    pub storage: DataRouter,
}

impl std::fmt::Debug for SnapshotSource {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SnapshotSource")
    }
}

impl SnapshotSource {
    /// Retries until a minister answers. Cancel safe.
    pub fn ask(&self, query: SnapshotQuery) -> BoxFuture<'_, Result<SnapshotAnswer, FsError>> {
        let (ministries, inode) = (&self.ministries, query.routing_inode());
        Box::pin(timed("snapshot", move |_| async move {
            let attempt = || async {
                let (owner, query) = (ministries.owner(inode), query.clone());
                let Some(ministry) = owner else {
                    return match ministries.is_owned_by_none(inode).await {
                        true => Attempt::Done(Err(FsError::Stale)),
                        false => Attempt::NotDone(Refused::NobodyKnown),
                    };
                };
                ministries
                    .attempt(ministry, |client, context| async move {
                        client.snapshot(context, ministry, query).await
                    })
                    .await
            };
            ministries.until_answered(attempt).await?
        }))
    }
}
