//! Ephemeral files, which the cluster removes when the client that has created them ends.

use std::time::Duration;

use bytes::Bytes;
use ministry_types::coordination::{Coordination, EPHEMERAL_XATTR, SEQUENCE_XATTR, Version};
use ministry_types::limits::INLINE_BYTES_MAX;
use ministry_types::operations::{Name, Operation, Outcome};
use ministry_types::{Caller, FsError, InodeId};

use super::client::Client;
use super::conditional::ConditionalError;
use crate::cluster::deadline::timed;
use crate::metadata::names::NewMode;
use crate::metadata::unexpected;

/// An ephemeral file of this client. Dropping this does not remove it, and keeping it keeps the client running.
#[derive(Debug, Clone)]
pub struct EphemeralFile {
    client: Client,
    caller: Caller,
    parent: InodeId,
    name: Name,
    inode: InodeId,
    sequence: u64,
}

impl Client {
    /// Sets whether the files that will be created in an empty directory are ephemeral. Only its owner may.
    pub async fn set_ephemeral(
        &self,
        caller: &Caller,
        directory: InodeId,
        is_on: bool,
    ) -> Result<(), FsError> {
        let operation = Operation::Coordination(Coordination::SetEphemeral { directory, is_on });
        timed("set_ephemeral", |_| self.core.metadata.change(caller, operation)).await.map(drop)
    }

    /// Creates an ephemeral file with up to 4 KiB of content. Fails with [`FsError::Exists`] if the name is taken, and
    /// with [`FsError::NoAttribute`] if the directory is not [for such files](Client::set_ephemeral).
    pub async fn create_ephemeral(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &[u8],
        mode: impl Into<NewMode>,
        data: Bytes,
    ) -> Result<EphemeralFile, FsError> {
        if data.len() > INLINE_BYTES_MAX {
            return Err(FsError::FileTooLarge);
        }
        self.stored_xattr(caller, parent, EPHEMERAL_XATTR).await?;
        let NewMode { permissions, umask } = mode.into();
        let charge = |_| self.core.metadata.charge_name(caller, (parent, name), data.len() as u64);
        let _charge = timed("quota", charge).await?;
        let put = Operation::Put { parent, name: name.to_vec(), permissions, umask, data };
        let made = match timed("put", |_| self.core.metadata.change(caller, put)).await? {
            Outcome::Attributes(made) => made,
            other => return Err(unexpected("put", &other)),
        };
        let sequence = self.sequence(caller, made.inode).await;
        if sequence == Err(FsError::NoAttribute) {
            // The directory was switched off in between, so nobody else would remove it.
            let _removed = self.unlink_if(caller, parent, name, Version::of(&made)).await.is_ok();
        }
        let (client, caller, name) = (self.clone(), caller.clone(), name.to_vec());
        Ok(EphemeralFile { client, caller, parent, name, inode: made.inode, sequence: sequence? })
    }

    /// Returns the fencing token of an ephemeral file of any client.
    pub async fn sequence(&self, caller: &Caller, inode: InodeId) -> Result<u64, FsError> {
        let text = self.stored_xattr(caller, inode, SEQUENCE_XATTR).await?;
        String::from_utf8_lossy(&text).parse().map_err(|_| unexpected("sequence", &text))
    }
}

impl EphemeralFile {
    /// Returns the file.
    pub fn inode(&self) -> InodeId {
        self.inode
    }

    /// Returns its fencing token. No other file gets the same, and later ones of its directory get larger ones.
    pub fn sequence(&self) -> u64 {
        self.sequence
    }

    /// Returns until when the cluster will not remove the file, by the clock in the [`crate::ClientConfig`]. That is less
    /// than 5 s ahead, so ask repeatedly. Fails with [`FsError::NotFound`] if it is gone.
    pub async fn lease(&self) -> Result<Duration, FsError> {
        let EphemeralFile { client, caller, parent, name, .. } = self;
        let lookup = |_| client.core.metadata.lookup_with_lease(caller, *parent, name);
        let (inode, until) = timed("lookup", lookup).await?;
        if inode == self.inode { Ok(until) } else { Err(FsError::NotFound) }
    }

    /// Removes the file unless it is gone. Never removes a later one with its name.
    pub async fn remove(&self) -> Result<(), FsError> {
        let EphemeralFile { client, caller, parent, name, inode, .. } = self;
        let attempts = |_| async {
            while client.lookup(caller, *parent, name).await?.inode == *inode {
                let expected = client.version(caller, *inode).await?;
                match client.unlink_if(caller, *parent, name, expected).await {
                    Ok(()) => break,
                    Err(ConditionalError::Mismatch) => {}
                    Err(ConditionalError::Fs(error)) => return Err(error),
                }
            }
            Ok(())
        };
        match timed("remove_ephemeral", attempts).await {
            Err(FsError::NotFound) => Ok(()),
            other => other,
        }
    }
}
