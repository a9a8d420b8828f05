//! Errors of this crate.

use std::io;

use ministry_types::NodeId;

/// The state could not be read or written, or a log entry is invalid. The process ends.
#[derive(Debug, Clone, thiserror::Error)]
#[error("the state machine failed: {0}")]
pub struct StateError(pub String);

/// The log on disk could not be opened. Nothing was changed.
#[derive(Debug, Clone, thiserror::Error)]
pub enum LogError {
    /// The log lacks acknowledged writes: a disk lost confirmed writes, or files were changed.
    #[error(
        "the log ends before what was acknowledged (found {found}, acknowledged {acknowledged}); \
         remove the node and join it again under a new id; nothing was changed"
    )]
    Shorter {
        /// Number of the last write found.
        found: u64,
        /// Number of the last write that was acknowledged.
        acknowledged: u64,
    },
    /// A file or record is damaged, or of a format that this program does not know.
    #[error(
        "the log is damaged ({0}); remove the node and join it again under a new id; \
         nothing was changed"
    )]
    Damaged(String),
    /// The operating system reported an error.
    #[error("the log at {path} could not be opened: {reason}")]
    Disk {
        /// Path of the log.
        path: String,
        /// The system's error message.
        reason: String,
    },
}

impl From<LogError> for io::Error {
    fn from(error: LogError) -> io::Error {
        io::Error::other(error.to_string())
    }
}

/// A request did not reach its node, or no reply arrived. It may have been carried out.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NetworkError {
    /// The node cannot be reached. Retry after a pause.
    #[error("unreachable: {0}")]
    Unreachable(String),
    /// No reply arrived in time.
    #[error("timed out")]
    TimedOut,
    /// The connection broke.
    #[error("connection lost: {0}")]
    Broken(String),
}

/// A command was not applied, or its outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node does not lead (yet), or is transferring leadership. The command was not applied.
    /// The hint may be this node itself if it leads but its lease has expired: retry then.
    #[error("this node is not the leader of the group")]
    NotLeader {
        /// The leader, if known here.
        leader: Option<NodeId>,
    },
    /// Too many commands are pending. The command was not applied.
    #[error("too many commands are pending")]
    Busy,
    /// The command exceeds [`ministry_types::limits::COMMAND_BYTES_MAX`]. It was not applied.
    #[error("the command of {0} bytes is too large")]
    TooLarge(usize),
    /// Leadership was lost before the reply. The command may have been applied or may still be.
    /// Retry only with the same request identity.
    #[error("leadership lost: the command may have been applied")]
    Unknown,
    /// The group has stopped on this node. The command may have been applied.
    #[error("the group has stopped: {0}")]
    Fatal(String),
}

/// This node cannot serve a linearizable read now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This node does not lead the group.
    #[error("this node is not the leader of the group")]
    NotLeader {
        /// The leader, if known here.
        leader: Option<NodeId>,
    },
    /// This node could not confirm its leadership in time.
    #[error("no majority confirmed the leadership in time")]
    TimedOut,
    /// The group has stopped on this node.
    #[error("the group has stopped: {0}")]
    Fatal(String),
}

/// A group could not be started or changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RaftError {
    /// This node does not lead the group.
    #[error("this node is not the leader of the group")]
    NotLeader {
        /// The leader, if known here.
        leader: Option<NodeId>,
    },
    /// Leadership was lost before the reply. The change may have been made.
    #[error("leadership lost: the change may have been made")]
    Unknown,
    /// The group rejected the change for the given reason. Nothing was changed.
    #[error("not allowed: {0}")]
    NotAllowed(String),
    /// The state of the leader could not be copied. Nothing was changed.
    #[error("the leader's state could not be copied: {0}")]
    Refill(String),
    /// The call timed out. The change may still be made.
    #[error("timed out")]
    TimedOut,
    /// The group has stopped on this node, or its storage failed.
    #[error("the group has stopped: {0}")]
    Fatal(String),
}
