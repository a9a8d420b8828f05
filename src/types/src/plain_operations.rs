//! Relates each [`Coordination`] to an ordinary operation, so that routing, leases and rights need no cases for it.

use bytes::Bytes;

use crate::coordination::{Coordination, EPHEMERAL_XATTR};
use crate::operations::{Operation, RenameMode, SetAttributes, XattrMode};

impl Coordination {
    /// Returns the operation that changes the same inodes and names, and has the same outcome.
    pub fn plain(&self) -> Operation {
        match self {
            Coordination::RenameIf { from, to, .. } => {
                let ((parent, name), (new_parent, new_name)) = (from.clone(), to.clone());
                Operation::Rename { parent, name, new_parent, new_name, mode: RenameMode::Replace }
            }
            Coordination::UnlinkIf { parent, name, .. } | Coordination::Expire { parent, name } => {
                Operation::Unlink { parent: *parent, name: name.clone() }
            }
            Coordination::WriteIf { expected, data } => Operation::SetAttributes {
                inode: expected.inode(),
                set: SetAttributes { size: Some(data.len() as u64), ..SetAttributes::default() },
            },
            Coordination::SetEphemeral { directory, .. } => Operation::SetXattr {
                inode: *directory,
                name: EPHEMERAL_XATTR.to_vec(),
                value: Bytes::new(),
                mode: XattrMode::Either,
            },
        }
    }
}

impl Operation {
    /// Returns whether a minister makes it by itself. It is harmless twice, so it has no session and no replay slot.
    pub fn is_sessionless(&self) -> bool {
        matches!(self, Operation::Coordination(Coordination::Expire { .. }))
    }
}
