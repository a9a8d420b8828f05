//! Immutable and append-only files and directories.

use ministry_types::inode_flags::{FLAGS_XATTR, InodeFlags};
use ministry_types::operations::{Operation, XattrMode};
use ministry_types::{Caller, FsError, InodeId};

use super::client::Client;
use crate::cluster::deadline::timed;

impl Client {
    /// Returns the flags that `lsattr` shows.
    pub async fn inode_flags(
        &self,
        caller: &Caller,
        inode: InodeId,
    ) -> Result<InodeFlags, FsError> {
        match self.stored_xattr(caller, inode, FLAGS_XATTR).await {
            Err(FsError::NoAttribute) => Ok(InodeFlags::default()),
            letters => Ok(InodeFlags::from_letters(&letters?)),
        }
    }

    /// Sets them, as `chattr` does. Only root may.
    pub async fn set_inode_flags(
        &self,
        caller: &Caller,
        inode: InodeId,
        flags: InodeFlags,
    ) -> Result<(), FsError> {
        let (name, value) = (FLAGS_XATTR.to_vec(), flags.letters().into());
        let operation = Operation::SetXattr { inode, name, value, mode: XattrMode::Either };
        timed("setxattr", |_| self.core.metadata.change(caller, operation)).await.map(drop)
    }
}
