//! The names and attributes in a snapshot.

use std::sync::Arc;

use bytes::Bytes;
use ministry_namespace::grants::show_xattr;
use ministry_types::inode_flags::{FLAGS_XATTR, InodeFlags};
use ministry_types::operations::{AccessTimes, Answer, Query};
use ministry_types::snapshots::Snapshot;
use ministry_types::{Attributes, Caller, FsError, InodeId};
use ministry_wire::snapshots::{SnapshotAnswer, SnapshotQuery};

use super::file::SnapshotFile;
use super::source::SnapshotSource;
use crate::files::open_files::OpenFlags;
use crate::metadata::names::Listing;
use crate::metadata::unexpected;

/// A snapshot, with the reading calls of a client. Inodes have their live numbers, and the permissions of that time.
/// After its deletion, calls fail with [`FsError::Stale`].
#[derive(Debug, Clone)]
pub struct SnapshotView(Arc<(SnapshotSource, Snapshot)>);

impl SnapshotView {
    pub(crate) fn new(source: SnapshotSource, snapshot: Snapshot) -> SnapshotView {
        SnapshotView(Arc::new((source, snapshot)))
    }

    pub(super) fn source(&self) -> &SnapshotSource {
        &self.0.0
    }

    /// Returns its number, name and time.
    pub fn snapshot(&self) -> &Snapshot {
        &self.0.1
    }

    /// Returns its top directory, which is its own parent.
    pub fn root(&self) -> InodeId {
        self.snapshot().volume.root()
    }

    /// Keeps its schedule from deleting it for 50 to 60 minutes. Repeat the call to hold it longer. `holder` is a random
    /// number that tells this reader from others.
    pub async fn hold(&self, holder: u64) -> Result<(), FsError> {
        self.set_hold(holder, true).await
    }

    /// Ends that hold.
    pub async fn release(&self, holder: u64) -> Result<(), FsError> {
        self.set_hold(holder, false).await
    }

    async fn set_hold(&self, holder: u64, is_held: bool) -> Result<(), FsError> {
        let (id, root) = (self.snapshot().id, self.root());
        self.source().ask(SnapshotQuery::Hold { id, root, holder, is_held }).await.map(drop)
    }

    async fn query(&self, caller: &Caller, query: Query) -> Result<Answer, FsError> {
        let caller = self.source().ministries.grant().ids.caller(caller).into_owned();
        match self.source().ask(SnapshotQuery::At(self.snapshot().id, caller, query)).await? {
            SnapshotAnswer::At(answer) => Ok(answer),
            other => Err(unexpected("snapshot", &other)),
        }
    }

    /// Snapshots do not keep access times.
    pub(super) fn shown(&self, mut attributes: Attributes) -> Attributes {
        self.source().ministries.grant().ids.show(&mut attributes);
        Attributes { atime: attributes.mtime, ..attributes }
    }

    /// Returns the attributes of an object. Its `atime` is its `mtime`.
    pub async fn getattr(&self, caller: &Caller, inode: InodeId) -> Result<Attributes, FsError> {
        match self.query(caller, Query::GetAttributes { inode }).await? {
            Answer::Attributes(attributes) => Ok(self.shown(attributes)),
            other => Err(unexpected("getattr", &other)),
        }
    }

    /// Returns the attributes of the object with a name.
    pub async fn lookup(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &[u8],
    ) -> Result<Attributes, FsError> {
        let name = if parent == self.root() && name == b".." { b"." } else { name };
        match self.query(caller, Query::Lookup { parent, name: name.to_vec() }).await? {
            Answer::Entry { attributes: Some(attributes), .. } => Ok(self.shown(attributes)),
            Answer::Entry { inode, .. } => self.getattr(caller, inode).await,
            other => Err(unexpected("lookup", &other)),
        }
    }

    /// Looks up a path from its top directory. Follows no symbolic link.
    pub async fn resolve(&self, caller: &Caller, path: &[u8]) -> Result<Attributes, FsError> {
        let mut found = self.getattr(caller, self.root()).await?;
        for name in Vec::from_iter(path.split(|byte| *byte == b'/').filter(|name| !name.is_empty()))
        {
            found = self.lookup(caller, found.inode, name).await?;
        }
        Ok(found)
    }

    /// Checks permissions as `access(2)` does.
    pub async fn access(&self, caller: &Caller, inode: InodeId, mask: u32) -> Result<(), FsError> {
        const WRITE: u32 = 2;
        if mask & WRITE != 0 {
            return Err(FsError::ReadOnly);
        }
        self.query(caller, Query::Access { inode, mask }).await.map(drop)
    }

    /// Lists up to `entries_max` entries after a cookie, or after 0. All have their attributes.
    pub async fn list(
        &self,
        caller: &Caller,
        inode: InodeId,
        after: u64,
        entries_max: u32,
    ) -> Result<Listing, FsError> {
        let query =
            Query::List { inode, after, entries_max, attributes: true, access: AccessTimes::Never };
        let (mut entries, end, parent) = match self.query(caller, query).await? {
            Answer::Listing { entries, end, parent } => (entries, end, parent),
            other => return Err(unexpected("list", &other)),
        };
        for entry in &mut entries {
            entry.attributes = Some(match entry.attributes.take() {
                Some(attributes) => self.shown(attributes),
                None => self.getattr(caller, entry.inode).await?,
            });
        }
        Ok(Listing { entries, end, parent: if inode == self.root() { inode } else { parent } })
    }

    /// Returns the target of a symbolic link.
    pub async fn readlink(&self, caller: &Caller, inode: InodeId) -> Result<Vec<u8>, FsError> {
        match self.query(caller, Query::ReadLink { inode, access: AccessTimes::Never }).await? {
            Answer::Target(target) => Ok(target),
            other => Err(unexpected("readlink", &other)),
        }
    }

    /// Returns an extended attribute.
    pub async fn getxattr(
        &self,
        caller: &Caller,
        inode: InodeId,
        name: &[u8],
    ) -> Result<Bytes, FsError> {
        match self.query(caller, Query::GetXattr { inode, name: name.to_vec() }).await? {
            Answer::Value(value) => show_xattr(&self.source().ministries.grant().ids, name, value),
            other => Err(unexpected("getxattr", &other)),
        }
    }

    /// Returns the flags that `lsattr` shows.
    pub async fn inode_flags(
        &self,
        caller: &Caller,
        inode: InodeId,
    ) -> Result<InodeFlags, FsError> {
        match self.getxattr(caller, inode, FLAGS_XATTR).await {
            Err(FsError::NoAttribute) => Ok(InodeFlags::default()),
            letters => Ok(InodeFlags::from_letters(&letters?)),
        }
    }

    /// Returns the names of the extended attributes.
    pub async fn listxattr(
        &self,
        caller: &Caller,
        inode: InodeId,
    ) -> Result<Vec<Vec<u8>>, FsError> {
        match self.query(caller, Query::ListXattrs { inode }).await? {
            Answer::Names(names) => Ok(names),
            other => Err(unexpected("listxattr", &other)),
        }
    }

    /// Opens a regular file. Flags that would change it give [`FsError::ReadOnly`].
    pub async fn open(
        &self,
        caller: &Caller,
        inode: InodeId,
        flags: OpenFlags,
    ) -> Result<SnapshotFile, FsError> {
        if flags.write || flags.truncate {
            return Err(FsError::ReadOnly);
        }
        let open =
            Query::Open { inode, read: !flags.execute, write: false, execute: flags.execute };
        let read = Query::Read { inode, access: AccessTimes::Never };
        let (opened, content) = tokio::join!(self.query(caller, open), self.query(caller, read));
        match opened.and(content)? {
            Answer::Content { attributes, inline } => Ok(SnapshotFile::new(
                self.source(),
                self.snapshot().id,
                self.shown(attributes),
                inline,
            )),
            other => Err(unexpected("read", &other)),
        }
    }
}
