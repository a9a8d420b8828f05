//! Reads a file that this client has for itself, without waiting until storage has its kept data.

use std::ops::Range;

use bytes::Bytes;
use ministry_types::operations::AccessTimes;
use ministry_types::{Attributes, FsError};
use tokio::time::Instant;

use super::{Reader, part};
use crate::files::open_files::FileHandle;
use crate::pending::write_behind::Overlay;
use crate::pending::write_rights::WHOLE_FILE;

impl Reader {
    /// `None`: the read must take the usual way.
    pub(super) async fn read_kept(
        &self,
        handle: &FileHandle,
        wanted: &Range<u64>,
        deadline: Instant,
    ) -> Result<Option<Vec<Bytes>>, FsError> {
        let inode = handle.inode();
        let alone = || self.sessions.alone_since(inode, &WHOLE_FILE);
        let Some(overlay) = self.behind.overlay(inode, wanted, alone) else { return Ok(None) };
        // Boxed, because the future of each read contains this one.
        let stored = Box::pin(self.read_below(handle, &overlay, deadline)).await?;
        Ok(self.behind.has_lasted(inode, &overlay, alone).then(|| overlay.over(stored)))
    }

    /// Sets the access time, which the kept writes have made due. `None`: only a query can do that.
    fn note_access(&self, handle: &FileHandle) -> Option<()> {
        let (session, known) =
            (self.sessions.open_session_of(handle.inode())?, handle.file().known()?);
        let written = Attributes { mtime: known.atime, ..known };
        (!session.journal.has(handle.inode())
            && self.sessions.note_access(&session, &written, self.access(handle, false)))
        .then_some(())
    }

    async fn read_below(
        &self,
        handle: &FileHandle,
        overlay: &Overlay,
        deadline: Instant,
    ) -> Result<Vec<Bytes>, FsError> {
        let Range { start, end } = overlay.stored;
        let needs_minister = overlay.is_first && self.note_access(handle).is_none();
        let (length, access) = (end.saturating_sub(start), self.access(handle, needs_minister));
        if access != AccessTimes::Always {
            if length == 0 {
                return Ok(Vec::new());
            }
            // The record of the inode is not cached during the report of a flush.
            if let Some(known) = handle.file().known().filter(|known| end <= known.size)
                && let Some(wanted) = part(&known, start, length)
                && let Some(bytes) = self.read_leased(handle, &known, &wanted, deadline).await
            {
                return Ok(bytes);
            }
        }
        self.read_current(handle, start, length, access, deadline).await
    }
}
