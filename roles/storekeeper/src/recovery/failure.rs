//! Why the copies of an object could not be made equal.

use ministry_types::NodeId;
use ministry_wire::data::{DataError, DataOutcome};

use crate::disk::proof::Proof;

/// See the module.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Failure {
    /// This node is no longer the master.
    #[error("this node is no longer the master")]
    Replaced,
    /// The disk of a member is full.
    #[error("no space left on a storage node")]
    NoSpace,
    /// A member has a tombstone of the file.
    #[error("the file was removed")]
    Removed,
    /// A node cannot use its files of the object, for this reason.
    #[error("node {}: {}", .0.short(), .1)]
    Unusable(NodeId, DataError),
    /// A node differs from a majority in its data and its truncations, so it needs a whole new copy.
    #[error("node {} has other truncations than the majority", .0.node.short())]
    Outvoted(Victim),
    /// The in-sync members differ in their data and their truncations, and must get the same ones first.
    #[error("the replicas have different truncations")]
    Unaligned,
    /// The reason.
    #[error("{0}")]
    Failed(String),
}

/// A node that gets a new copy of an object.
#[derive(Debug, Clone, Copy)]
pub(super) struct Victim {
    pub node: NodeId,
    /// Its disk is to blame.
    pub is_damage: bool,
    pub proof: Proof,
}

impl Failure {
    /// Returns the failure for a member that has left the group during the work.
    pub(super) fn left(node: NodeId) -> Failure {
        Failure::Failed(format!("node {} has left", node.short()))
    }

    /// Converts an error of a node.
    pub(super) fn at(node: NodeId, error: DataError) -> Failure {
        match error {
            DataError::Damaged { .. } | DataError::Disk(_) => Failure::Unusable(node, error),
            error => error.into(),
        }
    }

    pub(super) fn unexpected(outcome: &DataOutcome) -> Failure {
        Failure::Failed(format!("unexpected reply {outcome:?}"))
    }
}

impl From<DataError> for Failure {
    fn from(error: DataError) -> Failure {
        match error {
            DataError::WrongEpoch { .. } => Failure::Replaced,
            DataError::NoSpace => Failure::NoSpace,
            DataError::Purged => Failure::Removed,
            error => Failure::Failed(error.to_string()),
        }
    }
}
