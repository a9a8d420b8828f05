//! Changes of a cluster that do not overwrite those of others.

use std::any::Any;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ministry_client::{
    ConditionalError, FsError, InodeId, LeaseKind, LockKind, LockMode, LockOwner, LockRange,
    LockRequest, OpenFlags, RenameMode, Version, WaitFor,
};
use tokio::time::{Instant, sleep};

use super::{ClusterFile, Top};
use crate::entry::{BLOCK_BYTES, Id, Stat, as_bytes};
use crate::trees::tree::{File, Guard};

/// A minister hears of a `close` only with the next keep-alive.
const CLOSE_DELAY: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(200);

fn version(of: Stat) -> Version {
    Version::new(InodeId(of.id.inode), of.ctime, of.mtime)
}

fn has_matched(result: Result<(), ConditionalError>) -> Result<bool, FsError> {
    match result {
        Err(ConditionalError::Fs(error)) => Err(error),
        other => Ok(other.is_ok()),
    }
}

impl Top {
    pub(super) async fn rename_if(
        &self,
        from: &Path,
        to: &Path,
        guard: Guard,
    ) -> Result<bool, FsError> {
        let Top { client, caller, .. } = self;
        let (from, to) = (self.place(from).await?, self.place(to).await?);
        let mode = match guard {
            Guard::Unchanged(seen) => {
                return has_matched(client.replace_if(caller, from, to, version(seen)).await);
            }
            Guard::Vacant => RenameMode::NoReplace,
            Guard::Exchange => RenameMode::Exchange,
        };
        match client.rename(caller, from, to, mode).await {
            Err(FsError::Exists) => Ok(false),
            renamed => renamed.map(|()| true),
        }
    }

    pub(super) async fn remove_if(&self, path: &Path, seen: Stat) -> Result<bool, FsError> {
        let (Top { client, caller, .. }, (directory, name)) = (self, self.place(path).await?);
        if !seen.is_directory() {
            return has_matched(client.unlink_if(caller, directory, name, version(seen)).await);
        }
        match client.rmdir(caller, directory, name).await {
            Err(FsError::NotEmpty) => Ok(false),
            removed => removed.map(|()| true),
        }
    }

    /// The file has no name, so an interrupted upload leaves nothing behind.
    pub(super) async fn draft(&self, path: &Path) -> Result<Box<dyn File>, FsError> {
        let (Top { client, caller, .. }, (directory, _)) = (self, self.place(path).await?);
        let (_, handle) =
            client.create_unnamed(caller, directory, 0o600, OpenFlags::READ_WRITE).await?;
        Ok(Box::new(ClusterFile { top: self.clone(), handle }))
    }

    pub(super) async fn reveal(
        &self,
        file: &dyn File,
        path: &Path,
        replaces: Option<Id>,
    ) -> Result<(), FsError> {
        let file = (file as &dyn Any).downcast_ref::<ClusterFile>().ok_or(FsError::Invalid)?;
        let ClusterFile { top: Top { client, caller, .. }, handle } = file;
        // The temporary name would otherwise last as long as that sync.
        if file.attributes().await?.size > BLOCK_BYTES {
            client.fsync(handle, false).await?;
        }
        if let Some(old) = replaces {
            client.inherit_attributes(caller, InodeId(old.inode), handle.inode()).await?;
        }
        let (directory, name) = self.place(path).await?;
        client.link(caller, handle.inode(), directory, name).await.map(drop)
    }

    /// `path` begins at the root of the client.
    pub(super) async fn is_in_use(&self, path: PathBuf) -> Result<bool, FsError> {
        let began = Instant::now();
        loop {
            let found = match self.client.leases(&self.caller, as_bytes(&path)).await {
                Err(FsError::NotFound) => return Ok(false),
                found => found?,
            };
            let has_writer = found.leases.iter().any(|of| {
                matches!(of.kind, LeaseKind::Write | LeaseKind::WriteLater)
                    && found.open.contains(&of.client)
            });
            let is_in_use = has_writer || !found.locks.is_empty();
            if !is_in_use || began.elapsed() > CLOSE_DELAY {
                return Ok(is_in_use);
            }
            if found.locks.iter().any(|lock| lock.kind == LockKind::Lease) {
                // A mount manages the locks, and may have none. A test makes it tell the minister.
                let (owner, range) =
                    (LockOwner { number: 0, kind: LockKind::Posix }, LockRange::WHOLE);
                let request = LockRequest {
                    inode: found.inode,
                    handle: 0,
                    owner,
                    pid: 0,
                    range,
                    mode: LockMode::Exclusive,
                    wait: WaitFor::Nothing,
                };
                self.client.test_lock(&self.caller, &request).await?;
            }
            sleep(PAUSE).await;
        }
    }
}
