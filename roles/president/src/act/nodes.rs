//! The calls of the president to the nodes. The node that runs it provides them.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::BoxFuture;
use ministry_transport::CallError;
use ministry_types::{Incarnation, MinistryId, NodeId};
use ministry_wire::checkup::Checkup;
use ministry_wire::migration::{BatchRequest, BatchStatus};
use ministry_wire::minister::Refusal;
use ministry_wire::node::{Appointment, Handover, MemberChange, NodeRefusal, NodeReport, Ping};
use ministry_wire::snapshots::SnapshotTask;
use ministry_wire::volumes::{TaskReply, VolumeTask};

/// The answer of a node that can refuse the call.
pub type Answered<T> = Result<Result<T, NodeRefusal>, CallError>;

/// Calls any node by its id, also this one. A [`CallError`] means that no answer arrived in time. All calls can be repeated.
pub trait Nodes: Send + Sync {
    /// Asks a node for its report.
    fn ping(
        &self,
        to: NodeId,
        ping: Ping,
        limit: Duration,
    ) -> BoxFuture<'_, Result<NodeReport, CallError>>;

    /// Asks a node for its health.
    fn checkup<'a>(
        &'a self,
        to: NodeId,
        ended: &'a BTreeSet<Incarnation>,
        large: &'a BTreeSet<MinistryId>,
    ) -> BoxFuture<'a, Result<Checkup, CallError>>;

    /// Tells a member that it is appointed.
    fn appoint(&self, appointment: Appointment) -> BoxFuture<'_, Answered<()>>;

    /// Makes a minister replace a member.
    fn change_members(&self, minister: NodeId, change: MemberChange)
    -> BoxFuture<'_, Answered<()>>;

    /// Makes a minister carry out a step of a handover.
    fn hand_over(&self, minister: NodeId, step: Handover) -> BoxFuture<'_, Answered<Vec<u8>>>;

    /// Asks the minister of a migration's source for the open batch.
    fn migrate(
        &self,
        minister: NodeId,
        request: BatchRequest,
    ) -> BoxFuture<'_, Result<BatchStatus, NodeRefusal>>;

    /// Gives a minister a task for volumes.
    fn volume_task(
        &self,
        minister: NodeId,
        ministry: MinistryId,
        task: VolumeTask,
    ) -> BoxFuture<'_, Result<Result<TaskReply, Refusal>, CallError>>;

    /// Gives a minister a task for snapshots.
    fn snapshot_task(
        &self,
        minister: NodeId,
        ministry: MinistryId,
        task: SnapshotTask,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Result<(), String>, CallError>>;

    /// Returns those of the nodes that answer this one, itself included.
    fn reached(&self, nodes: BTreeSet<NodeId>) -> BoxFuture<'_, BTreeSet<NodeId>>;

    /// Returns those of the nodes that answer `other`: none, if it does not answer itself.
    fn reached_by(&self, other: NodeId, nodes: BTreeSet<NodeId>)
    -> BoxFuture<'_, BTreeSet<NodeId>>;
}
