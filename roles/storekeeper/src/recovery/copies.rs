//! A master's access to the copies of an object: its own, and those of the other members.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use ministry_storage::{DAMAGED_DIGEST, Digest};
use ministry_transport::data_stream::ANSWER_WITHIN;
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::stores::Replica;
use ministry_types::{Epoch, NodeId, ObjectId, PgId, TruncateMark};
use ministry_wire::data::{
    Alignment, DataAction, DataError, DataOutcome, DataRequest, Forwarded, Mend, SnapshotAction,
    checksums,
};

use super::Recovery;
use super::failure::Failure;
use crate::disk::local::Digested;
use crate::disk::proof::{Proof, Registered};
use crate::replication::Replication;
use crate::replication::forwarding::{Delivery, deliver};
use crate::replication::loans::lend;

/// Stands for a damaged block with [`NO_CHECKSUM`](crate::disk::local::NO_CHECKSUM) in the reply to a comparison.
const TIED_DIGEST: Digest = [0xfe; 16];

const BLOCK: u64 = BLOCK_BYTES as u64;

/// A reply. `None`: the member has left the group's in-sync set meanwhile.
pub(super) type Reply = Option<(DataOutcome, Bytes)>;

/// Sends a request of a master to another member. One that is in sync is asked until it replies, any other once.
pub(super) async fn ask(
    replication: &Replication,
    since: Epoch,
    node: NodeId,
    mut request: DataRequest,
) -> Result<Reply, DataError> {
    let (view, pg) = (&replication.view, request.pg);
    if view.in_sync_slaves(pg, since).contains(&node) {
        let delivery = Delivery { replication, node, since, number: 0 };
        return deliver(&delivery, request, &Bytes::new(), |_| {}).await;
    }
    request.epoch = view.standing(pg).epoch;
    if !view.is_master_since(pg, since) {
        return Err(DataError::WrongEpoch { current: request.epoch });
    }
    let waiting = |reason: String| DataError::Waiting(format!("node {}: {reason}", node.short()));
    let to = lend(replication, node).await.map_err(waiting)?.incarnation;
    request.forwarded = Some(Forwarded { to, number: 0, complete_below: 0 });
    let Some(address) = view.map().address(node) else { return Ok(None) };
    match replication.streams.request(node, address, request, Bytes::new(), 2 * ANSWER_WITHIN).await
    {
        Ok((reply, bytes)) => match reply.result {
            Ok(outcome) => Ok(Some((outcome, bytes))),
            Err(
                error @ (DataError::WrongEpoch { .. } | DataError::Restarted | DataError::Busy),
            ) => Err(waiting(error.to_string())),
            Err(error) => Err(error),
        },
        Err(error) => Err(waiting(error.to_string())),
    }
}

/// As [`ask`], but a member that is being brought up to date is asked until it replies too, and an error ends its return.
pub(super) async fn ask_of_group(
    replication: &Replication,
    since: Epoch,
    pg: PgId,
    node: NodeId,
    action: DataAction,
) -> Result<Reply, DataError> {
    let request = DataRequest::of_group(pg, since, action);
    if !replication.groups.is_joining(pg, node) {
        return ask(replication, since, node, request).await;
    }
    deliver(&Delivery { replication, node, since, number: 0 }, request, &Bytes::new(), |_| {}).await
}

/// Tells a returning member that the object exists. If it has no files, it is then compared as a whole.
pub(super) async fn expect(
    replication: &Replication,
    since: Epoch,
    object: ObjectId,
    node: NodeId,
) -> Result<(), DataError> {
    let action = DataAction::Mend(Mend::Expect);
    let request = DataRequest::new(replication.view.group_of(object), object, since, action);
    let delivery = Delivery { replication, node, since, number: 0 };
    deliver(&delivery, request, &Bytes::new(), |_| {}).await.map(drop)
}

/// Answers a master that compares a range of blocks.
pub async fn answer_compare(
    replication: &Replication,
    request: &DataRequest,
    offset: u64,
    blocks: u32,
    align: Option<Alignment>,
) -> Result<(DataOutcome, Bytes), DataError> {
    let (object, standing) = (request.object(), replication.view.standing(request.pg));
    // The holes of a member that has no usable files say nothing.
    if matches!(align, Some(Alignment::Exactly(_)))
        && replication.local.examine(object).await?.sequence().is_none()
    {
        replication.dirty.note_lack(object);
    }
    let changes = Arc::clone(&replication.changes);
    let record = move || changes.align(object, standing);
    let compared =
        replication.local.compare(request, offset, blocks, align, standing.is_in_sync, record);
    let Digested { mut digests, tied, next, .. } = compared.await?;
    tied.into_iter().for_each(|at| digests[at] = TIED_DIGEST);
    let was_aligned = replication.changes.is_aligned(object);
    let payload = digests.as_flattened().to_vec();
    Ok((DataOutcome::Compared { next, was_aligned }, payload.into()))
}

/// Returns the digests in the reply to a comparison, and the places of the blocks that wait for the end of a dispute.
pub(super) fn digests_in(payload: &[u8]) -> (Vec<Digest>, BTreeSet<usize>) {
    let mut digests: Vec<Digest> = payload.as_chunks().0.to_vec();
    let tied = BTreeSet::from_iter((0..digests.len()).filter(|at| digests[*at] == TIED_DIGEST));
    tied.iter().for_each(|at| digests[*at] = DAMAGED_DIGEST);
    (digests, tied)
}

/// Returns the content of a reply to [`DataAction::Examine`].
pub(super) fn examined(reply: Reply) -> Result<Option<Replica>, Failure> {
    match reply {
        Some((DataOutcome::Examined(replica), _)) => Ok(Some(replica)),
        Some((other, _)) => Err(Failure::unexpected(&other)),
        None => Ok(None),
    }
}

/// The digests of a region at one node.
#[derive(Debug)]
pub(super) struct Ballot {
    pub node: NodeId,
    pub digests: Vec<Digest>,
    /// The places of the blocks that it has not got because they were disputed.
    pub tied: BTreeSet<usize>,
    /// Where its next data may begin behind the region.
    pub next: Option<u64>,
}

/// The copies of an object. The caller has the lock on the bytes that it uses.
#[derive(Clone, Copy)]
pub(super) struct Copies<'a> {
    pub recovery: &'a Recovery,
    /// Epoch since which this node is master.
    pub since: Epoch,
    pub object: ObjectId,
}

impl Copies<'_> {
    pub(super) fn me(&self) -> NodeId {
        self.recovery.replication.view.me
    }

    pub(super) fn pg(&self) -> PgId {
        self.recovery.replication.view.group_of(self.object)
    }

    /// Returns this node and its in-sync slaves.
    pub(super) fn in_sync(&self) -> Vec<NodeId> {
        let slaves = self.recovery.replication.view.in_sync_slaves(self.pg(), self.since);
        std::iter::once(self.me()).chain(slaves).collect()
    }

    /// Returns whether a node is this one, or in sync.
    pub(super) fn is_in_sync(&self, node: NodeId) -> bool {
        let view = &self.recovery.replication.view;
        node == self.me() || view.in_sync_slaves(self.pg(), self.since).contains(&node)
    }

    /// Fails if a member is neither in sync nor returning.
    pub(super) fn ensure_present(&self, node: NodeId) -> Result<(), Failure> {
        let is_joining = self.recovery.replication.groups.is_joining(self.pg(), node);
        match is_joining || self.is_in_sync(node) {
            true => Ok(()),
            false => Err(Failure::left(node)),
        }
    }

    fn request(&self, action: DataAction) -> DataRequest {
        DataRequest::new(self.pg(), self.object, self.since, action)
    }

    /// Asks a node something that changes nothing.
    async fn ask(&self, node: NodeId, action: DataAction) -> Result<Reply, Failure> {
        self.send(node, self.request(action)).await
    }

    async fn send(&self, node: NodeId, request: DataRequest) -> Result<Reply, Failure> {
        let replication = &self.recovery.replication;
        let local = &replication.local;
        let reply = match request.action {
            _ if node != self.me() => ask(replication, self.since, node, request).await,
            DataAction::Compare { offset, blocks, align } => {
                answer_compare(replication, &request, offset, blocks, align).await.map(Some)
            }
            DataAction::Fetch { offset, length } => {
                local.fetch(&request, offset, length).await.map(Some)
            }
            _ => local
                .examine(self.object)
                .await
                .map(|found| Some((DataOutcome::Examined(found), Bytes::new()))),
        };
        reply.map_err(|error| Failure::at(node, error))
    }

    /// Changes the copy of a node that is in sync.
    pub(super) async fn change(
        &self,
        node: NodeId,
        action: DataAction,
        payload: Bytes,
    ) -> Result<(), Failure> {
        self.apply(node, self.request(action), payload).await
    }

    async fn apply(
        &self,
        node: NodeId,
        request: DataRequest,
        payload: Bytes,
    ) -> Result<(), Failure> {
        let replication = &self.recovery.replication;
        let changed = if node == self.me() {
            replication.effects.forget(self.object);
            replication.local.change(&request, &payload).await.map(drop)
        } else {
            let delivery = Delivery { replication, node, since: self.since, number: 0 };
            match deliver(&delivery, request, &payload, |_| {}).await {
                Ok(None) => return Err(Failure::left(node)),
                delivered => delivered.map(drop),
            }
        };
        match changed {
            // Only a request with marks is refused so. The node has made their truncations.
            Err(DataError::StaleTruncate { .. }) => Ok(()),
            changed => changed.map_err(|error| Failure::at(node, error)),
        }
    }

    /// Prepares a node that is in sync for the cut to zero that follows these marks, unless it has made that.
    pub(super) async fn prepare_move(
        &self,
        node: NodeId,
        marks: &[TruncateMark],
        cut: u64,
    ) -> Result<(), Failure> {
        let action = DataAction::Snapshot(SnapshotAction::PrepareMove { cut });
        let request = DataRequest { truncates: marks.to_vec(), ..self.request(action) };
        self.apply(node, request, Bytes::new()).await
    }

    pub(super) async fn mend(&self, node: NodeId, step: Mend) -> Result<(), Failure> {
        self.change(node, DataAction::Mend(step), Bytes::new()).await
    }

    /// Makes a member drop its tombstones. It need not be in sync: after a blackout, none is until the master has read its copies.
    pub(super) async fn forget_removals(&self, node: NodeId) -> Result<(), Failure> {
        if node == self.me() {
            return self.mend(node, Mend::ForgetRemovals).await;
        }
        let reply = self.send(node, self.request(DataAction::Mend(Mend::ForgetRemovals))).await?;
        reply.map(drop).ok_or_else(|| Failure::left(node))
    }

    /// Sends a [`DataAction::Compare`] for its effect on the truncations of a node.
    pub(super) async fn align(
        &self,
        node: NodeId,
        action: DataAction,
        marks: &[TruncateMark],
    ) -> Result<(), Failure> {
        let request = DataRequest { truncates: marks.to_vec(), ..self.request(action) };
        self.send(node, request).await.map(drop)
    }

    /// Makes a node apply these marks of the ministry.
    pub(super) async fn truncate(
        &self,
        node: NodeId,
        marks: &[TruncateMark],
    ) -> Result<(), Failure> {
        self.align(node, DataAction::Compare { offset: 0, blocks: 0, align: None }, marks).await
    }

    /// Returns what a node has. `None`: it has left.
    pub(super) async fn examine(&self, node: NodeId) -> Result<Option<Replica>, Failure> {
        examined(self.ask(node, DataAction::Examine).await?)
    }

    /// Returns what this node and these others have, as far as they answer. This node is the first.
    pub(super) async fn survey(
        &self,
        others: &[NodeId],
    ) -> Result<Vec<(NodeId, Replica)>, Failure> {
        let nodes = std::iter::once(self.me()).chain(others.iter().copied());
        let asked = nodes.map(async |node| (node, self.examine(node).await));
        let mut found = Vec::new();
        for (node, reply) in join_all(asked).await {
            match reply? {
                Some(Replica::Purged) => return Err(Failure::Removed),
                replica => found.extend(replica.map(|replica| (node, replica))),
            }
        }
        Ok(found)
    }

    pub(super) async fn survey_in_sync(&self) -> Result<Vec<(NodeId, Replica)>, Failure> {
        self.survey(&self.recovery.replication.view.in_sync_slaves(self.pg(), self.since)).await
    }

    /// Returns a proof against the copy of a node, if two in-sync members among `found` have one that `denies` it. If the
    /// node is away, both must have been in sync ever since. Otherwise one of them can have its copy from the other.
    pub(super) fn witnessed(
        &self,
        node: NodeId,
        found: &[(NodeId, Replica)],
        denies: impl Fn(Replica) -> bool,
    ) -> Option<Proof> {
        let map = self.recovery.replication.view.map();
        let absence = map.pgs.get(self.pg())?.away.get(&node);
        let counts = |(other, copy): &&(NodeId, Replica)| {
            *other != node && denies(*copy) && absence.is_none_or(|of| of.witnesses.contains(other))
        };
        Proof::of_members(self.object, found.iter().filter(counts).map(|(other, _)| *other))
    }

    /// Returns what the ministry has logged about the object.
    pub(super) async fn registered(&self) -> Result<Registered, Failure> {
        let logged = (self.recovery.registry)(self.object.inode).await;
        logged.ok_or_else(|| {
            Failure::Failed("its ministry must decide, but does not answer".to_owned())
        })
    }

    /// Returns the digests of a region at these nodes. Leaves out those that leave the in-sync set meanwhile, because they
    /// may have missed a change before.
    pub(super) async fn ballots(
        &self,
        nodes: &[NodeId],
        bytes: &Range<u64>,
    ) -> Result<Vec<Ballot>, Failure> {
        let blocks = ((bytes.end - bytes.start) / BLOCK) as u32;
        let action = DataAction::Compare { offset: bytes.start, blocks, align: None };
        let asked = nodes.iter().map(async |node| {
            let was_in_sync = self.is_in_sync(*node);
            (*node, was_in_sync, self.ask(*node, action.clone()).await)
        });
        let mut ballots = Vec::new();
        for (node, was_in_sync, reply) in join_all(asked).await {
            match reply? {
                Some((DataOutcome::Compared { next, .. }, payload))
                    if payload.len() == blocks as usize * size_of::<Digest>() =>
                {
                    let (digests, tied) = digests_in(&payload);
                    let counts = !was_in_sync || self.is_in_sync(node);
                    ballots.extend(counts.then_some(Ballot { node, digests, tied, next }));
                }
                Some((other, _)) => return Err(Failure::unexpected(&other)),
                None => {}
            }
        }
        Ok(ballots)
    }

    /// Reads whole blocks at a node.
    pub(super) async fn fetch(&self, node: NodeId, bytes: &Range<u64>) -> Result<Bytes, Failure> {
        let (offset, length) = (bytes.start, (bytes.end - bytes.start) as u32);
        match self.ask(node, DataAction::Fetch { offset, length }).await? {
            Some((DataOutcome::Data { checksums: sums }, data))
                if data.len() == length as usize && sums == checksums(offset, &data) =>
            {
                Ok(data)
            }
            _ => Err(Failure::Failed(format!("node {} has not sent its blocks", node.short()))),
        }
    }

    /// Replaces whole blocks at a node. `length`: that of the data file which they come from.
    pub(super) async fn write(
        &self,
        node: NodeId,
        offset: u64,
        data: Bytes,
        length: Option<u64>,
    ) -> Result<(), Failure> {
        let bytes = data.len() as u64;
        let end = length.filter(|length| (offset..offset + bytes).contains(length));
        let checksums = checksums(offset, &data);
        self.change(
            node,
            DataAction::Restore { offset, length: bytes as u32, checksums, end },
            data,
        )
        .await?;
        self.recovery.count_copied(bytes);
        Ok(())
    }

    /// Makes holes of whole blocks at a node, whatever they were.
    pub(super) async fn punch(
        &self,
        node: NodeId,
        bytes: &Range<u64>,
        length: Option<u64>,
    ) -> Result<(), Failure> {
        let (offset, count) = (bytes.start, (bytes.end - bytes.start) as u32);
        // To make a hole does not repair a damaged block, but to write it does.
        self.write(node, offset, vec![0; count as usize].into(), length).await?;
        let action =
            DataAction::Restore { offset, length: count, checksums: Vec::new(), end: None };
        self.change(node, action, Bytes::new()).await
    }
}
