//! Asks the ministers what they have logged about files, for the storekeeper of this node.

use std::sync::Arc;

use futures::FutureExt;
use ministry_transport::{CallError, Peers, Service, Target};
use ministry_types::check::Probed;
use ministry_types::government::ClusterMap;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::shadows::Shadow;
use ministry_types::{InodeId, MinistryId};
use ministry_wire::node::NodeClient;
use ministry_wire::volumes::{TaskReply, VolumeTask};
use tarpc::client::RpcError;
use tarpc::context::Context;
use tokio::sync::watch;

use crate::storekeeper::{Ledger, Registered, Registry};

/// Returns the registry of a node with this map.
pub fn at_ministers(peers: Peers, map: watch::Receiver<Arc<ClusterMap>>) -> Registry {
    Arc::new(move |inode| {
        let owner = Owner::of(&peers, &map.borrow(), inode.file());
        async move {
            let owner = owner?;
            if inode.is_shadow() { owner.shadow(inode).await } else { owner.file(inode).await }
        }
        .boxed()
    })
}

/// Returns the ledger of cold data for a node with this map.
pub fn ledger(peers: Peers, map: watch::Receiver<Arc<ClusterMap>>) -> Ledger {
    Arc::new(move |request| {
        let owner = Owner::of(&peers, &map.borrow(), request.inode);
        async move {
            let owner = owner?;
            let ministry = owner.ministry;
            let asked = owner.call(|node, context| async move {
                node.cold_ledger(context, ministry, request).await
            });
            asked.await.ok()?.ok()
        }
        .boxed()
    })
}

/// The minister of a file.
struct Owner {
    peers: Peers,
    ministry: MinistryId,
    minister: Target,
}

impl Owner {
    fn of(peers: &Peers, map: &ClusterMap, file: InodeId) -> Option<Owner> {
        let ministry = map.ownership.owner(file)?;
        let node = map.ministries.get(&ministry)?.minister?;
        let minister = Target::node(node, map.address(node)?);
        Some(Owner { peers: peers.clone(), ministry, minister })
    }

    async fn file(&self, inode: InodeId) -> Option<Registered> {
        let ministry = self.ministry;
        // Before the probe, because the announcement ends when the file gets its content.
        let announced = self
            .call(|node, context| async move { node.is_announced(context, ministry, inode).await });
        if announced.await.ok()?.ok()? {
            return Some(Registered::Pending);
        }
        let probed = self.call(|node, context| async move {
            node.volume_task(context, ministry, VolumeTask::Probe(vec![inode])).await
        });
        let TaskReply::Probed(mut found) = probed.await.ok()?.ok()? else { return None };
        let logged = match found.pop()? {
            Probed::Absent => return Some(Registered::Removed),
            Probed::Found(facts) => facts.truncate_sequence,
            Probed::Unknown | Probed::Unreadable => return None,
        };
        // Only the probe is linearizable, and only the attributes have the marks.
        let read = self.call(|node, context| async move {
            node.attributes(context, ministry, vec![inode]).await
        });
        let layout = read.await.ok()?.pop()?.layout;
        (layout.truncate_sequence() >= logged).then(|| match layout.is_chunked() {
            true => Registered::Exists(layout.marks().to_vec()),
            false => Registered::Pending,
        })
    }

    async fn shadow(&self, number: InodeId) -> Option<Registered> {
        let (ministry, file) = (self.ministry, number.file());
        let listed =
            self.call(|node, context| async move { node.shadows(context, ministry, file).await });
        let is_meant = |shadow: &Shadow| file.shadow(shadow.slot) == number;
        let found = listed.await.ok()?.ok()?.into_iter().find(is_meant);
        Some(found.map_or(Registered::Removed, |of| Registered::Exists(vec![of.own_mark()])))
    }

    async fn call<R, F: Future<Output = Result<R, RpcError>>>(
        &self,
        request: impl FnOnce(NodeClient, Context) -> F,
    ) -> Result<R, CallError> {
        let Owner { peers, minister, .. } = self;
        peers.call(*minister, Service::Node, ATTEMPT_TIMEOUT, request).await
    }
}
