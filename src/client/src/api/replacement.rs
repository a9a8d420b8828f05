//! Makes the data of a file durable before a rename lets it replace another one.
//!
//! Editors save by writing a new file and renaming it over the old one, often without `fsync`. If the log had the rename
//! first, a power cut would leave zeros in the place of both versions. ext4 prevents that too (`auto_da_alloc`).

use ministry_types::operations::RenameMode;
use ministry_types::{Caller, FileKind, FsError, InodeId};

use super::client::Client;
use crate::cluster::deadline::timed;

/// A directory, and a name in it.
type Place<'a> = (InodeId, &'a [u8]);

impl Client {
    /// Syncs what a rename needs. Returns the mode to try, which replaces nothing if the source is not synced.
    pub(super) async fn prepare_rename(
        &self,
        caller: &Caller,
        from: Place<'_>,
        to: Place<'_>,
        mode: RenameMode,
    ) -> Result<RenameMode, FsError> {
        let without_replacing = match mode {
            RenameMode::NoReplace | RenameMode::WhiteoutNoReplace => return Ok(mode),
            RenameMode::Replace => RenameMode::NoReplace,
            RenameMode::Whiteout => RenameMode::WhiteoutNoReplace,
            RenameMode::Exchange => {
                self.sync_before_replacing(caller, from).await?;
                return self.sync_before_replacing(caller, to).await.map(|()| mode);
            }
        };
        let Some(source) = self.file_at_risk(caller, from).await? else { return Ok(mode) };
        match timed("lookup", |_| self.core.names.lookup(caller, to.0, to.1)).await {
            Ok(_) => self.core.writer.syncer.sync_source(caller, source).await.map(|()| mode),
            Err(FsError::TimedOut) => Err(FsError::TimedOut),
            Err(_) => Ok(without_replacing),
        }
    }

    /// Lets no later change into the log before the data of the file with a name is durable.
    pub(super) async fn sync_before_replacing(
        &self,
        caller: &Caller,
        place: Place<'_>,
    ) -> Result<(), FsError> {
        match self.file_at_risk(caller, place).await? {
            Some(file) => self.core.writer.syncer.sync_source(caller, file).await,
            None => Ok(()),
        }
    }

    /// Returns the file with a name, if the log alone does not make its data durable.
    async fn file_at_risk(
        &self,
        caller: &Caller,
        (parent, name): Place<'_>,
    ) -> Result<Option<InodeId>, FsError> {
        match timed("lookup", |_| self.core.names.lookup(caller, parent, name)).await {
            Ok(found) => {
                let is_file = found.kind == FileKind::Regular;
                Ok((is_file && self.core.writer.syncer.may_lack_data(&found))
                    .then_some(found.inode))
            }
            Err(FsError::TimedOut) => Err(FsError::TimedOut),
            // The rename itself reports an error that matters to it.
            Err(_) => Ok(None),
        }
    }
}
