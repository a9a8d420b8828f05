//! Where to look for a node. TLS proves its id, so an address is only a hint, and a wrong one does no harm.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ministry_types::government::ClusterMap;
use ministry_types::{Address, HostNames, NodeId};
use parking_lot::Mutex;

use crate::resolve::Resolver;

#[derive(Debug, Clone)]
struct Entry {
    /// What the node advertises according to the cluster map.
    logged: Address,
    /// Another address, which the node itself has told since.
    told: Option<Address>,
}

/// The addresses of the nodes of the cluster map.
#[derive(Debug, Default)]
pub struct AddressBook(Mutex<BTreeMap<NodeId, Entry>>);

impl AddressBook {
    /// Takes the addresses from a new map.
    pub fn follow(&self, map: &ClusterMap, names: &HostNames) {
        let mut entries = self.0.lock();
        entries.retain(|node, _| map.nodes.contains_key(node));
        for (node, entry) in &map.nodes {
            let logged = names.get(node).cloned().unwrap_or(entry.profile.address.into());
            if entries.get(node).is_none_or(|known| known.logged != logged) {
                entries.insert(*node, Entry { logged, told: None });
            }
        }
    }

    /// Notes the address that a node has told.
    pub fn note(&self, node: NodeId, address: Address) {
        if let Some(entry) = self.0.lock().get_mut(&node) {
            entry.told = (address != entry.logged).then_some(address);
        }
    }

    /// Returns the newest address of each node.
    pub fn all(&self) -> BTreeMap<NodeId, Address> {
        let newest = |entry: &Entry| entry.told.as_ref().unwrap_or(&entry.logged).clone();
        self.0.lock().iter().map(|(node, entry)| (*node, newest(entry))).collect()
    }

    /// Returns the nodes that have told another address than the map has.
    pub fn moved(&self) -> BTreeMap<NodeId, Address> {
        self.0
            .lock()
            .iter()
            .filter_map(|(node, entry)| Some((*node, entry.told.clone()?)))
            .collect()
    }

    /// Returns the socket addresses to try for a node, the best first. `registered` is the one in its profile.
    pub(crate) async fn candidates(
        &self,
        node: NodeId,
        registered: SocketAddr,
        resolver: &Resolver,
    ) -> Vec<SocketAddr> {
        let Some(Entry { logged, told }) = self.0.lock().get(&node).cloned() else {
            return vec![registered];
        };
        let mut found = Vec::new();
        for address in told.iter().chain(logged.host_name().map(|_| &logged)) {
            found.extend(resolver.resolve_quickly(address).await);
        }
        // On its own machine, a name often stands for a loopback address.
        let is_useless =
            logged.host_name().is_some() && registered.ip().is_loopback() && !found.is_empty();
        match found.iter().position(|one| *one == registered) {
            Some(position) if told.is_none() => found.swap(0, position),
            None if !is_useless => found.push(registered),
            _ => {}
        }
        found
    }
}
