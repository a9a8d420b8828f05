//! The fragments on the disks of all nodes.

use std::collections::BTreeSet;
use std::future::ready;
use std::ops::Range;

use ministry_roles_node::cold::{
    BoxFuture, Bytes, Candidate, Holders, NoHolders, ShelfCall, ShelfError,
};
use ministry_storage::{Disk, MemoryDisk};
use ministry_types::NodeId;
use ministry_types::cold::{Fragment, SegmentId};

use crate::world::{World, node_count};

/// Reads the disks, also those of nodes that are down.
pub struct Disks(Vec<(NodeId, MemoryDisk)>);

impl Disks {
    pub fn of(world: &World) -> Disks {
        Disks((0..node_count()).map(|node| (world.id(node), world.disk(node).clone())).collect())
    }

    /// Returns the pieces of which any node has a fragment.
    pub fn pieces(&self) -> BTreeSet<String> {
        let mut pieces = BTreeSet::new();
        for (_, disk) in &self.0 {
            for folder in disk.list("fragments").expect("memory can be read") {
                let names = disk.list(&format!("fragments/{folder}")).expect("memory can be read");
                pieces.extend(names.iter().map(|name| name[..32].to_owned()));
            }
        }
        pieces
    }

    pub fn disk(&self, node: NodeId) -> Option<&MemoryDisk> {
        self.0.iter().find(|(id, _)| *id == node).map(|(_, disk)| disk)
    }
}

impl Holders for Disks {
    fn get(&self, id: SegmentId, fragment: Fragment, bytes: Range<u64>) -> ShelfCall<'_, Bytes> {
        let stored = self.disk(fragment.holder).and_then(|disk| {
            let store = ministry_storage::FragmentStore::new(std::sync::Arc::new(disk.clone()));
            store
                .read((id, fragment.serial), bytes.start, (bytes.end - bytes.start) as usize)
                .ok()?
        });
        Box::pin(ready(stored.map(Bytes::from).ok_or(ShelfError::Missing)))
    }

    fn verify(&self, id: SegmentId, fragment: Fragment, bytes: Range<u64>) -> ShelfCall<'_, ()> {
        Box::pin(async move {
            let stored = self.get(id, fragment, bytes.clone()).await?;
            let is_intact =
                ministry_roles_node::cold::is_intact((id, fragment.serial), &bytes, &stored);
            is_intact.then_some(()).ok_or(ShelfError::Missing)
        })
    }

    fn put(&self, id: SegmentId, fragment: Fragment, bytes: Bytes) -> ShelfCall<'_, ()> {
        NoHolders.put(id, fragment, bytes)
    }

    fn delete(&self, id: SegmentId, fragment: Fragment) -> ShelfCall<'_, ()> {
        NoHolders.delete(id, fragment)
    }

    fn candidates(&self) -> BoxFuture<'_, Vec<Candidate>> {
        NoHolders.candidates()
    }

    fn domain(&self, _: NodeId) -> Option<String> {
        None
    }
}
