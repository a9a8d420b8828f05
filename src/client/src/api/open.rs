//! Opens and closes files.
//!
//! Permissions are checked at open, and not again for reads and writes through the handle.

use ministry_types::{Attributes, Caller, FsError, InodeId};

use super::client::Client;
use crate::cluster::deadline::timed;
use crate::files::open_files::{FileHandle, OpenFlags, Opened};
use crate::metadata::names::NewMode;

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
        let opener = self.core.opener();
        timed("open", |deadline| opener.open(caller, inode, flags, deadline)).await
    }

    /// Keeps an object as if it were open, without a message and without access to it. `None`: it was removed
    /// already, or too many files are open.
    pub fn hold(&self, inode: InodeId) -> Option<Hold> {
        self.core.sessions.files.open.begin(inode).ok().map(|opened| Hold { _opened: opened })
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
        let (opener, mode) = (self.core.opener(), mode.into());
        let create =
            |deadline| opener.create(caller, (parent, name), mode, flags, exclusive, deadline);
        let (attributes, file) = timed("create_and_open", create).await?;
        Ok((self.shown(attributes), file))
    }

    /// Creates a regular file without a name and opens it, as `O_TMPFILE` does. It inherits from `parent`. It is removed when
    /// it is closed or this client fails, unless this client has given it a name with [`Client::link`].
    pub async fn create_unnamed(
        &self,
        caller: &Caller,
        parent: InodeId,
        mode: impl Into<NewMode>,
        flags: OpenFlags,
    ) -> Result<(Attributes, FileHandle), FsError> {
        let (opener, mode) = (self.core.opener(), mode.into());
        let (attributes, file) =
            timed("create_unnamed", |_| opener.create_unnamed(caller, parent, mode, flags)).await?;
        Ok((self.shown(attributes), file))
    }

    /// Reports lost writes, as `close(2)` does for one descriptor. Waits until storage has all data and the log has the
    /// size that it needs, but not until the data is durable. The content of a small new file can stay in this client.
    pub async fn flush(&self, handle: &FileHandle) -> Result<(), FsError> {
        self.core.writer.flush(handle).await
    }

    /// Closes the handle after a [`Client::flush`], also if that fails. The file is closed with its last handle, and the
    /// nodes sync its data a moment later.
    pub async fn close(&self, handle: FileHandle) -> Result<(), FsError> {
        let flushed = if handle.flags.write { self.flush(&handle).await } else { Ok(()) };
        self.release(handle);
        flushed
    }

    /// As [`Client::close`], for a handle that was flushed.
    #[doc(hidden)]
    pub fn release(&self, handle: FileHandle) {
        if let Some(path) = self.core.sessions.data.as_path().filter(|_| handle.flags.write) {
            path.sync_soon(handle.inode());
        }
    }
}
