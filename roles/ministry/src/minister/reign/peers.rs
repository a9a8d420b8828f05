//! Calls to the president, and to the ministers of other ministries.

use std::collections::BTreeSet;
use std::sync::Arc;

use ministry_roles_common::disconnect;
use ministry_transport::{Service, Target};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{ClientId, MinistryId, mutant};
use ministry_wire::admin::{AdminClient, AdminError};
use ministry_wire::minister::Refusal;
use ministry_wire::node::NodeClient;
use tarpc::client::RpcError;
use tarpc::context::Context;

use super::Reign;
use super::chunk_cleanup::ChunkCleanup;
use crate::minister::state::leases::busy;

impl Reign {
    /// `None`: there is no president, or it has not agreed.
    pub(crate) async fn call_president<T, F>(
        &self,
        send: impl FnOnce(AdminClient, Context) -> F,
    ) -> Option<T>
    where
        F: Future<Output = Result<Result<T, AdminError>, RpcError>>,
    {
        let node = &self.member.context;
        let president = node.cluster_log.president()?;
        let target = Target::node(president, node.map.borrow().address(president)?);
        Box::pin(node.peers.call(target, Service::Admin, ATTEMPT_TIMEOUT, send)).await.ok()?.ok()
    }

    /// Any failure is [`Refusal::Busy`]: the refusal of another ministry would mislead a client of this one.
    pub(crate) async fn call_minister<T, F>(
        &self,
        ministry: MinistryId,
        send: impl FnOnce(NodeClient, Context) -> F,
    ) -> Result<T, Refusal>
    where
        F: Future<Output = Result<Result<T, Refusal>, RpcError>>,
    {
        let context = &self.member.context;
        let map = context.map.borrow().clone();
        let minister = map.ministries.get(&ministry).and_then(|entry| entry.minister);
        let minister = minister.ok_or_else(busy)?;
        let target = Target::node(minister, map.address(minister).ok_or_else(busy)?);
        let mut maps = context.map.clone();
        let replaced = async {
            let is_replaced = maps.wait_for(|map| {
                map.ministries.get(&ministry).is_none_or(|entry| entry.minister != Some(minister))
            });
            drop(is_replaced.await);
        };
        let reply = tokio::select! {
            biased;
            reply = context.peers.call(target, Service::Node, ATTEMPT_TIMEOUT, send) => reply,
            () = replaced => return Err(busy()),
        };
        match reply {
            Ok(Ok(reply)) => Ok(reply),
            failure => {
                let failure = failure.map(Result::err);
                tracing::debug!(%ministry, ?failure, "a call to another minister has failed");
                Err(busy())
            }
        }
    }

    /// Closes the data connections of silent clients, whose writes may still be on the way. It replaces fences where this
    /// minister does not know the files. Fails while a master has not confirmed it, and others must not get the files then.
    pub(crate) async fn disconnect(&self, clients: BTreeSet<ClientId>) -> Result<(), Refusal> {
        let context = &self.member.context;
        let map = Arc::clone(&context.map.borrow());
        let confirmed = disconnect::everywhere(&context.peers, &map, &clients).await;
        // A master that was replaced meanwhile refuses the write, and so do the other members.
        let masters = disconnect::masters(&context.map.borrow());
        let silent = &(&masters & &disconnect::masters(&map)) - &confirmed;
        match silent.first().filter(|_| !mutant!("silent-master-is-left-out")) {
            None => Ok(()),
            Some(node) => {
                tracing::warn!(ministry = %self.member.ministry, node = node.short(),
                    "a master does not answer; the files of a silent client wait until it does or is replaced");
                Err(busy())
            }
        }
    }

    pub(crate) fn cleanup(&self) -> ChunkCleanup {
        let map = self.member.context.map.borrow().clone();
        ChunkCleanup { map, data: Arc::clone(&self.member.context.data) }
    }
}
