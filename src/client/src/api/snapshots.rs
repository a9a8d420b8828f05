//! Finds the snapshots of a volume.

use ministry_types::snapshots::Snapshot;
use ministry_types::{Caller, FileKind, FsError, InodeId};
use ministry_wire::snapshots::{SnapshotAnswer, SnapshotQuery};

use super::client::Client;
use crate::metadata::unexpected;
use crate::snapshots::SnapshotView;

impl Client {
    /// Returns the snapshots of the volume with this top directory, the oldest first. Any other directory has none.
    pub async fn snapshots(&self, root: InodeId) -> Result<Vec<Snapshot>, FsError> {
        match self.core.snapshots.ask(SnapshotQuery::List(root)).await {
            Ok(SnapshotAnswer::List(all)) => Ok(all),
            Ok(other) => Err(unexpected("snapshots", &other)),
            Err(FsError::NotFound) => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }

    /// Opens one of them. Fails with [`FsError::NotFound`] if none has this name.
    pub async fn snapshot(&self, root: InodeId, name: &str) -> Result<SnapshotView, FsError> {
        let found = self.snapshots(root).await?.into_iter().find(|of| of.name == name);
        Ok(self.view_of(found.ok_or(FsError::NotFound)?))
    }

    /// Returns the snapshots of the volumes around a path, each with the path below its top. The innermost volume is the last.
    /// The end of the path need not exist.
    pub async fn snapshots_around(
        &self,
        caller: &Caller,
        path: &[u8],
    ) -> Result<Vec<(Snapshot, Vec<u8>)>, FsError> {
        let names =
            Vec::from_iter(path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()));
        let (mut directory, mut rest, mut found) = (self.root(), &names[..], Vec::new());
        loop {
            let rows = self.snapshots(directory).await?;
            found.extend(rows.into_iter().map(|row| (row, rest.join(&b'/'))));
            let Some(name) = rest.split_off_first() else { return Ok(found) };
            match self.lookup(caller, directory, name).await {
                Ok(next) if next.kind == FileKind::Directory => directory = next.inode,
                Ok(_) | Err(FsError::NotFound) => return Ok(found),
                Err(error) => return Err(error),
            }
        }
    }

    /// Opens a listed snapshot, without a message.
    pub fn view_of(&self, snapshot: Snapshot) -> SnapshotView {
        SnapshotView::new(self.core.snapshots.clone(), snapshot)
    }
}
