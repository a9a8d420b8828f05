//! Quotas and recursive totals.

use ministry_types::quota::QuotaStatus;
use ministry_types::totals::Totals;
use ministry_types::{Caller, FileKind, FsError, InodeId};

use super::client::Client;
use crate::cluster::deadline::timed;

/// The permissions to list and to search a directory, as in access(2).
const LIST_AND_SEARCH: u32 = 5;

impl Client {
    /// Returns limits, usage and room of an object's volume. `None`: no quota applies to it.
    pub async fn quota(&self, inode: InodeId) -> Result<Option<QuotaStatus>, FsError> {
        timed("quota", |_| self.core.metadata.quota(inode)).await
    }

    /// Returns the sums of all that is below a directory, or those of one file. The permissions of
    /// subdirectories are not checked. The first call for a large tree can take minutes.
    pub async fn totals(&self, caller: &Caller, inode: InodeId) -> Result<Totals, FsError> {
        self.totals_with_progress(caller, inode, &|_| {}).await
    }

    /// As [`Client::totals`]. `progress` gets what is counted so far.
    pub async fn totals_with_progress(
        &self,
        caller: &Caller,
        inode: InodeId,
        progress: &(dyn Fn(Totals) + Sync),
    ) -> Result<Totals, FsError> {
        let top = self.getattr(caller, inode).await?;
        if top.kind != FileKind::Directory {
            return Ok(Totals::from(&top));
        }
        self.access(caller, inode, LIST_AND_SEARCH).await?;
        let mut totals = self.core.metadata.totals(inode, progress).await?;
        totals.directories = totals.directories.saturating_sub(1);
        Ok(totals)
    }
}
