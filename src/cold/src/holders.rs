//! What a node needs from the other nodes for coded pieces, and how it chooses among them.

use std::future::ready;
use std::ops::Range;

use bytes::Bytes;
use futures::future::BoxFuture;
use ministry_types::NodeId;
use ministry_types::cold::{Fragment, HolderRoom, SegmentId};
use ministry_types::tiers::Code;

use crate::{ShelfCall, ShelfError};

/// The nodes that hold fragments. Each call has a time limit. A node that has left the cluster lacks all fragments.
pub trait Holders: Send + Sync {
    /// Stores a new fragment durably.
    fn put(&self, id: SegmentId, fragment: Fragment, bytes: Bytes) -> ShelfCall<'_, ()>;

    /// Returns these bytes of a fragment, as far as it has them.
    fn get(&self, id: SegmentId, fragment: Fragment, bytes: Range<u64>) -> ShelfCall<'_, Bytes>;

    /// As [`Holders::get`]. If the holder is down or has left the cluster, it looks for the fragment at the other nodes.
    fn search(&self, id: SegmentId, fragment: Fragment, bytes: Range<u64>) -> ShelfCall<'_, Bytes> {
        self.get(id, fragment, bytes)
    }

    /// Has the holder verify these blocks. A damaged fragment counts as missing.
    fn verify(&self, id: SegmentId, fragment: Fragment, bytes: Range<u64>) -> ShelfCall<'_, ()>;

    /// Deletes a fragment, if it exists.
    fn delete(&self, id: SegmentId, fragment: Fragment) -> ShelfCall<'_, ()>;

    /// Returns the nodes that take new fragments.
    fn candidates(&self) -> BoxFuture<'_, Vec<Candidate>>;

    /// Returns the free space of a node, if that is known.
    fn room(&self, _node: NodeId) -> BoxFuture<'_, Option<HolderRoom>> {
        Box::pin(ready(None))
    }

    /// Returns the failure domain of a node.
    fn domain(&self, node: NodeId) -> Option<String>;
}

/// A node that takes new fragments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidate {
    /// The node.
    pub node: NodeId,
    /// Its failure domain.
    pub domain: String,
    /// The bytes that it has for them.
    pub room: u64,
    /// See [`HolderRoom::spare_bytes`].
    pub spare_room: u64,
}

/// Chooses the holder of one further fragment, beside those that are `taken` with their domains. The chance of a node follows its
/// room, so all disks are full at the same time.
pub(crate) fn choose<'a>(
    code: Code,
    candidates: &'a [Candidate],
    taken: &[(NodeId, String)],
    random: u64,
) -> Option<&'a Candidate> {
    let is_free = |of: &&Candidate| {
        taken.iter().all(|(node, _)| *node != of.node)
            && taken.iter().filter(|(_, domain)| *domain == of.domain).count() < code.parity.into()
    };
    let free = || candidates.iter().filter(is_free);
    let mut left = u128::from(random).checked_rem(free().map(|of| u128::from(of.room)).sum())?;
    free().find(|of| left.checked_sub(of.room.into()).map(|rest| left = rest).is_none())
}

/// The holders of a program that has no other nodes.
pub struct NoHolders;

fn refuse<T: Send + 'static>() -> ShelfCall<'static, T> {
    Box::pin(ready(Err(ShelfError::Unavailable("no node holds fragments".to_owned()))))
}

impl Holders for NoHolders {
    fn put(&self, _: SegmentId, _: Fragment, _: Bytes) -> ShelfCall<'_, ()> {
        refuse()
    }

    fn get(&self, _: SegmentId, _: Fragment, _: Range<u64>) -> ShelfCall<'_, Bytes> {
        refuse()
    }

    fn verify(&self, _: SegmentId, _: Fragment, _: Range<u64>) -> ShelfCall<'_, ()> {
        refuse()
    }

    fn delete(&self, _: SegmentId, _: Fragment) -> ShelfCall<'_, ()> {
        refuse()
    }

    fn candidates(&self) -> BoxFuture<'_, Vec<Candidate>> {
        Box::pin(ready(Vec::new()))
    }

    fn domain(&self, _: NodeId) -> Option<String> {
        None
    }
}
