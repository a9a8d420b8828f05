//! Opens and closes files.
//!
//! Reads are in [`crate::read`], writes in [`crate::write`]. The minister checks the caller's
//! permissions at open, and not again for reads and writes through the handle, as in POSIX.
//!
//! # Invariants
//!
//! The inode is in the table of open files before the minister is asked ([`crate::open_files`]
//! explains why), and leaves it when the last handle is closed.

use ministry_types::operations::{Answer, Query, SetAttributes};
use ministry_types::{Attributes, Caller, FileKind, FsError, InodeId};
use tokio::time::Instant;

use crate::Client;
use crate::calls::{ClientInner, unexpected};
use crate::names::{NewMode, NewObject};
use crate::open_files::{FileHandle, OpenFlags, Opened};
use crate::retry::Backoff;

/// Keeps an object after the removal of its last name, until it is dropped.
#[derive(Debug)]
pub struct Hold {
    _opened: Opened,
}

impl Client {
    /// Opens a file. The minister checks the caller's permissions.
    pub async fn open(
        &self,
        caller: &Caller,
        inode: InodeId,
        flags: OpenFlags,
    ) -> Result<FileHandle, FsError> {
        let core = &self.core;
        core.operation("open", |deadline| core.open(caller, inode, flags, deadline)).await
    }

    /// Keeps an object as if it were open, without a message and without access to it. `None`: it was removed
    /// already, or too many files are open.
    pub fn hold(&self, inode: InodeId) -> Option<Hold> {
        self.core.open_files.begin(inode).ok().map(|opened| Hold { _opened: opened })
    }

    /// Creates a regular file and opens it. The creator gets the requested access, whatever the
    /// permissions of the new file are. If the file exists, it is opened instead, unless
    /// `exclusive` is set.
    pub async fn create_and_open(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &[u8],
        mode: impl Into<NewMode>,
        flags: OpenFlags,
        exclusive: bool,
    ) -> Result<(Attributes, FileHandle), FsError> {
        let core = &self.core;
        let NewMode { permissions, umask } = mode.into();
        let create = async |deadline| {
            let mut backoff = Backoff::new();
            loop {
                let new = NewObject { umask, ..NewObject::file(permissions) };
                let _creation = core.open_files.begin_creation();
                let error = match core.create(caller, parent, name, new).await {
                    Ok(attributes) => return core.opened_new(caller, attributes, flags),
                    Err(FsError::Exists) if exclusive => return Err(FsError::Exists),
                    Err(FsError::Exists) => {
                        match core.open_existing(caller, parent, name, flags, deadline).await {
                            Ok(opened) => return Ok(opened),
                            Err(error) => error,
                        }
                    }
                    Err(error) => return Err(error),
                };
                // Removed between the two calls: it can be created now.
                if !matches!(error, FsError::NotFound | FsError::Stale) {
                    return Err(error);
                }
                core.wait(&mut backoff).await;
            }
        };
        core.operation("create_and_open", create).await
    }

    /// Reports lost writes, as `close(2)` does for one descriptor. Waits until storage has all data, but not until
    /// it is durable: the minister has all writes in memory and logs them soon. If it fails before, this client
    /// sends them to the next one.
    pub async fn flush(&self, handle: &FileHandle) -> Result<(), FsError> {
        self.core.behind.settle(handle.inode()).await;
        if handle.flags.write
            && let Some(session) = self.core.open_session_of(handle.inode())
        {
            session.write_rights.closed(handle.inode());
        }
        handle.check_losses_at_close()
    }

    /// Closes the handle. The file is closed with its last handle.
    pub async fn close(&self, handle: FileHandle) {
        drop(handle);
    }
}

impl ClientInner {
    async fn open(
        &self,
        caller: &Caller,
        inode: InodeId,
        flags: OpenFlags,
        deadline: Instant,
    ) -> Result<FileHandle, FsError> {
        let opened = self.open_files.begin(inode)?;
        self.behind.settle(inode).await;
        let OpenFlags { read, write, execute, .. } = flags;
        let query = Query::Open { inode, read, write: write || flags.truncate, execute };
        let attributes = match self.query(caller, query).await? {
            Answer::Attributes(attributes) => self.learned(attributes),
            other => return Err(unexpected("open", &other)),
        };
        if flags.truncate && attributes.kind == FileKind::Regular {
            let set = SetAttributes { size: Some(0), size_by_handle: true, ..Default::default() };
            let _pause = self.behind.pause(inode).await;
            self.set_attributes(caller, inode, set, deadline).await?;
        }
        Ok(handle(opened, caller, flags))
    }

    async fn open_existing(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &[u8],
        flags: OpenFlags,
        deadline: Instant,
    ) -> Result<(Attributes, FileHandle), FsError> {
        let found = self.lookup(caller, parent, name).await?;
        let handle = self.open(caller, found.inode, flags, deadline).await?;
        let attributes = handle.file().known().unwrap_or(found);
        Ok((attributes, handle))
    }

    fn opened_new(
        &self,
        caller: &Caller,
        attributes: Attributes,
        flags: OpenFlags,
    ) -> Result<(Attributes, FileHandle), FsError> {
        let opened = self.open_files.begin(attributes.inode)?;
        let handle = handle(opened, caller, flags);
        handle.file().learn(&attributes);
        handle.file().is_new.lock().get_or_insert(true);
        Ok((attributes, handle))
    }
}

fn handle(opened: Opened, caller: &Caller, flags: OpenFlags) -> FileHandle {
    FileHandle { opened: std::sync::Arc::new(opened), caller: caller.clone(), flags }
}
