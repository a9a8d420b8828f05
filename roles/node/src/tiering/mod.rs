//! This node's part in cold data, beside those of its ministers and masters. See `docs/design/cold-data.md`.

mod buckets;
mod holders;
mod local;
mod sweeps;
mod troubles;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use ministry_storage::FragmentStore;
use ministry_transport::Peers;

use crate::cluster_log::ClusterLog;
use crate::cold::{Entropy, Pieces, Shelves};
use crate::storekeeper::Threads;
pub(crate) use buckets::Buckets;
use holders::NodeHolders;
pub(crate) use local::LocalFragments;

/// See the module.
pub(crate) struct Tiering {
    pub pieces: Pieces,
    pub fragments: LocalFragments,
    pub buckets: Arc<Buckets>,
    /// While this node is president, the space that the tiers save, as `df` counts it.
    pub saved_bytes: Arc<AtomicU64>,
}

impl Tiering {
    pub fn new(
        log: &ClusterLog,
        peers: Peers,
        (store, threads): (FragmentStore, Threads),
        (shelves, entropy): (Shelves, Entropy),
    ) -> Tiering {
        let fragments = LocalFragments::new(store, threads);
        let buckets = Arc::new(Buckets::new(Arc::clone(&shelves), Arc::clone(&entropy)));
        let pieces = Pieces {
            shelves: buckets.watch(shelves),
            holders: Arc::new(NodeHolders::new(log.me, peers, log.map(), fragments.clone())),
            entropy,
            threads: Arc::new(move |work| Box::pin(async move { _ = threads.call(work).await })),
        };
        Tiering { pieces, fragments, buckets, saved_bytes: Arc::default() }
    }
}
