//! Calls the holders of fragments. Calls to this node do not use the network.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use ministry_transport::{Peers, Service, Target};
use ministry_types::NodeId;
use ministry_types::cold::{Fragment, HolderRoom, SegmentId};
use ministry_types::government::{ClusterMap, NodeCondition};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::tiers::SEGMENT_BYTES;
use ministry_wire::fragments::{FragmentError, FragmentName, FragmentsClient, PART_BYTES_MAX};
use ministry_wire::tiers::may_have_successor;
use tarpc::client::RpcError;
use tarpc::context::Context;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout};

use super::local::LocalFragments;
use super::sweeps::Sweeps;
use crate::cold::{Candidate, FRAGMENT_BLOCK_BYTES, Holders, ShelfCall, ShelfError, is_intact};

/// Time limit of a call that syncs.
const SYNC_TIMEOUT: Duration = Duration::from_secs(20);
/// Time for which the room of the nodes is remembered.
const ROOMS_KEPT_FOR: Duration = Duration::from_secs(1);
/// Time for which a node gets hardly any fragments after it has failed to store one.
const AVOIDED_FOR: Duration = Duration::from_mins(10);
/// The whole blocks that fit into a message.
const PART_BYTES: u64 = PART_BYTES_MAX / FRAGMENT_BLOCK_BYTES * FRAGMENT_BLOCK_BYTES;

/// See the module.
pub(super) struct NodeHolders {
    me: NodeId,
    peers: Peers,
    map: watch::Receiver<Arc<ClusterMap>>,
    local: LocalFragments,
    /// When each node has last failed to store a fragment.
    failed: parking_lot::Mutex<BTreeMap<NodeId, Instant>>,
    sweeps: parking_lot::Mutex<Sweeps>,
    candidates: Mutex<Option<(Instant, Vec<Candidate>)>>,
}

/// Returns the offset and length of each message for these bytes.
fn parts(bytes: Range<u64>) -> impl Iterator<Item = (u64, u64)> {
    let end = bytes.end;
    bytes.step_by(PART_BYTES as usize).map(move |start| (start, PART_BYTES.min(end - start)))
}

impl NodeHolders {
    pub fn new(
        me: NodeId,
        peers: Peers,
        map: watch::Receiver<Arc<ClusterMap>>,
        local: LocalFragments,
    ) -> NodeHolders {
        NodeHolders {
            me,
            peers,
            map,
            local,
            failed: Default::default(),
            sweeps: Default::default(),
            candidates: Mutex::default(),
        }
    }

    /// Makes one of two equal calls. Nobody waits for a node that is known to be down.
    async fn call<T, F: Future<Output = Result<Result<T, FragmentError>, RpcError>>>(
        &self,
        (to, limit): (NodeId, Duration),
        here: impl Future<Output = Result<T, FragmentError>>,
        there: impl FnOnce(FragmentsClient, Context) -> F,
    ) -> Result<T, ShelfError> {
        let unavailable =
            |why: &str| ShelfError::Unavailable(format!("node {}: {why}", to.short()));
        let known = self.map.borrow().nodes.get(&to).map(|of| (of.condition, of.profile.address));
        let answer = match known {
            _ if to == self.me => {
                timeout(limit, here).await.map_err(|_| unavailable("its disk is slow"))?
            }
            Some((NodeCondition::Alive, address)) => {
                let (target, service) = (Target::node(to, address), Service::Fragments);
                let asked = self.peers.call(target, service, limit, there);
                asked.await.map_err(|_| unavailable("it does not answer"))?
            }
            Some((NodeCondition::Down, _)) => return Err(unavailable("it is down")),
            Some((NodeCondition::Revoked, _)) | None => return Err(ShelfError::Missing),
        };
        answer.map_err(|error| match error {
            FragmentError::Missing => ShelfError::Missing,
            FragmentError::Unavailable(why) => unavailable(&why),
        })
    }

    async fn delete_at(&self, node: NodeId, name: FragmentName) -> Result<(), ShelfError> {
        let there = move |holder: FragmentsClient, context| async move {
            holder.delete(context, name).await
        };
        match self.call((node, SYNC_TIMEOUT), self.local.remove(name), there).await {
            Err(ShelfError::Missing) => Ok(()),
            deleted => deleted,
        }
    }

    async fn candidate(&self, node: NodeId, domain: String) -> Option<Candidate> {
        let room = self.room(node).await?;
        let mut failed = self.failed.lock();
        failed.retain(|_, at| at.elapsed() < AVOIDED_FOR);
        // It is still chosen where no other node fits.
        let most = if failed.contains_key(&node) { SEGMENT_BYTES } else { u64::MAX };
        Some(Candidate { node, domain, room: room.bytes.min(most), spare_room: room.spare_bytes })
    }
}

impl Holders for NodeHolders {
    fn put(&self, id: SegmentId, fragment: Fragment, bytes: Bytes) -> ShelfCall<'_, ()> {
        let (name, size) = ((id, fragment.serial), bytes.len() as u64);
        Box::pin(async move {
            for (at, length) in parts(0..size) {
                let (part, is_last) =
                    (bytes.slice(at as usize..(at + length) as usize), at + length == size);
                let here = self.local.write_part(name, at, part.clone(), is_last);
                let there = |holder: FragmentsClient, context| async move {
                    holder.write(context, name, at, part, is_last).await
                };
                let written = self.call((fragment.holder, SYNC_TIMEOUT), here, there).await;
                written.inspect_err(|_| {
                    _ = self.failed.lock().insert(fragment.holder, Instant::now())
                })?;
            }
            Ok(())
        })
    }

    fn get(&self, id: SegmentId, fragment: Fragment, bytes: Range<u64>) -> ShelfCall<'_, Bytes> {
        let name = (id, fragment.serial);
        Box::pin(async move {
            let mut found = Vec::new();
            for (at, length) in parts(bytes) {
                let there = |holder: FragmentsClient, context| async move {
                    holder.read(context, name, at, length).await
                };
                let here = self.local.read_part(name, at, length);
                found.push(self.call((fragment.holder, ATTEMPT_TIMEOUT), here, there).await?);
            }
            Ok(if found.len() == 1 { found.remove(0) } else { found.concat().into() })
        })
    }

    /// A node that has joined again after damage keeps the fragments of its old identity until they are replaced.
    fn search(&self, id: SegmentId, fragment: Fragment, bytes: Range<u64>) -> ShelfCall<'_, Bytes> {
        let map = Arc::clone(&self.map.borrow());
        Box::pin(async move {
            let mut found = self.get(id, fragment, bytes.clone()).await;
            if map.nodes.get(&fragment.holder).is_none_or(|of| of.condition != NodeCondition::Alive)
            {
                let others =
                    map.nodes.iter().filter(|(_, of)| of.condition == NodeCondition::Alive);
                let asked = others.map(|(&holder, _)| {
                    self.get(id, Fragment { holder, ..fragment }, bytes.clone())
                });
                let copies = join_all(asked).await.into_iter().flatten();
                let quality = |of: &Bytes| (is_intact((id, fragment.serial), &bytes, of), of.len());
                found = copies.max_by_key(quality).map_or(found, Ok);
            }
            found
        })
    }

    fn verify(&self, id: SegmentId, fragment: Fragment, bytes: Range<u64>) -> ShelfCall<'_, ()> {
        let name = (id, fragment.serial);
        Box::pin(async move {
            for (at, length) in parts(bytes) {
                let there = |holder: FragmentsClient, context| async move {
                    holder.verify(context, name, at, length).await
                };
                let here = self.local.verify_part(name, at, length);
                self.call((fragment.holder, ATTEMPT_TIMEOUT), here, there).await?;
            }
            Ok(())
        })
    }

    /// Any node can be the new identity of a holder that is leaving or has left. No two fragments have the same name.
    fn delete(&self, id: SegmentId, fragment: Fragment) -> ShelfCall<'_, ()> {
        let (name, map) = ((id, fragment.serial), Arc::clone(&self.map.borrow()));
        if !may_have_successor(&map, fragment.holder) {
            return Box::pin(self.delete_at(fragment.holder, name));
        }
        Box::pin(async move {
            let (nodes, is_final) =
                self.sweeps.lock().begin(&map, fragment.holder, name, Instant::now());
            let deleted =
                join_all(Vec::from_iter(nodes.iter().map(|node| self.delete_at(*node, name))));
            deleted.await.into_iter().collect::<Result<(), _>>()?;
            self.sweeps.lock().end(&nodes, name);
            let doubt =
                || ShelfError::Unavailable("a node that is away may have a fragment".to_owned());
            is_final.then_some(()).ok_or_else(doubt)
        })
    }

    fn candidates(&self) -> BoxFuture<'_, Vec<Candidate>> {
        Box::pin(async move {
            let (mut known, map) = (self.candidates.lock().await, Arc::clone(&self.map.borrow()));
            let takes = |node: &NodeId| map.nodes.get(node).is_some_and(|of| of.takes_fragments());
            if known.as_ref().is_none_or(|(since, _)| since.elapsed() >= ROOMS_KEPT_FOR) {
                let nodes = map.nodes.iter().filter(|(node, _)| takes(node));
                let asked = nodes
                    .map(|(node, of)| self.candidate(*node, of.profile.failure_domain.clone()));
                let found = join_all(asked).await.into_iter().flatten().collect();
                *known = Some((Instant::now(), found));
            }
            known.iter().flat_map(|(_, all)| all).filter(|of| takes(&of.node)).cloned().collect()
        })
    }

    fn room(&self, node: NodeId) -> BoxFuture<'_, Option<HolderRoom>> {
        let there = |holder: FragmentsClient, context| async move { holder.room(context).await };
        Box::pin(async move {
            self.call((node, ATTEMPT_TIMEOUT), self.local.free_space(), there).await.ok()
        })
    }

    fn domain(&self, node: NodeId) -> Option<String> {
        self.map.borrow().nodes.get(&node).map(|of| of.profile.failure_domain.clone())
    }
}
