//! The way to the ministers and the storage nodes, for all snapshots.

use std::sync::Arc;

use futures::future::BoxFuture;
use ministry_transport::data_stream::router::DataRouter;
use ministry_types::FsError;
use ministry_types::format::{WIRE_VERSION_OF_LEVEL_3, WIRE_VERSION_OF_LEVEL_4};
use ministry_wire::snapshots::{SnapshotAnswer, SnapshotQuery};

use crate::cluster::deadline::timed;
use crate::cluster::retry::{Attempt, Backoff, Refused};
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
        let (ministries, inode, mut backoff) =
            (&self.ministries, query.routing_inode(), Backoff::new());
        let since = match query {
            SnapshotQuery::Hold { .. } => WIRE_VERSION_OF_LEVEL_4,
            _ => WIRE_VERSION_OF_LEVEL_3,
        };
        Box::pin(timed("snapshot", move |_| async move {
            loop {
                let attempt = match ministries.owner(inode) {
                    None if ministries.is_owned_by_none(inode).await => return Err(FsError::Stale),
                    None => Attempt::NotDone(Refused::NobodyKnown),
                    Some(ministry) => {
                        let query = query.clone();
                        let attempt = ministries.attempt_since(
                            since,
                            ministry,
                            |client, context| async move {
                                client.snapshot(context, ministry, query).await
                            },
                        );
                        attempt.await
                    }
                };
                match attempt.or_denial() {
                    Attempt::Done(answer) => return answer,
                    Attempt::NotDone(refused) => {
                        ministries.after_refusal(refused, &mut backoff).await
                    }
                    Attempt::Unknown(doubt) => ministries.after_doubt(doubt, &mut backoff).await,
                }
            }
        }))
    }
}
