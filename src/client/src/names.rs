//! Operations on names and attributes.
//!
//! The mount makes one of these calls for each request of the kernel. Like the kernel, they
//! identify an object by its inode, or by a directory and a name. The minister checks the
//! permissions of the [`Caller`]. A call that is not done within
//! [`ministry_types::limits::OPERATION_TIMEOUT`] fails with [`FsError::TimedOut`].

use bytes::Bytes;
use futures::StreamExt;
use ministry_types::limits::{LISTING_ENTRIES_MAX, PATH_STEPS_MAX};
use ministry_types::operations::{
    Answer, Entry, Name, Operation, Outcome, Query, RenameMode, SetAttributes, XattrMode,
};
use ministry_types::{Attributes, Caller, FileKind, FsError, InodeId};

use crate::Client;
use crate::calls::{ClientInner, unexpected};
use crate::open_files::FileHandle;
use crate::retry::Backoff;

/// Maximum number of concurrent attribute queries for one listing.
const LISTING_QUESTIONS: usize = 16;

/// Parameters of a new object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewObject {
    /// Type of the object.
    pub kind: FileKind,
    /// Requested permission bits.
    pub permissions: u32,
    /// Bits to clear, unless the directory has a default access control list.
    pub umask: u32,
    /// Device number of a device node, else 0.
    pub device: u64,
    /// Target of a symbolic link, else empty.
    pub target: Vec<u8>,
}

/// Mode of a new file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NewMode {
    /// Requested permission bits.
    pub permissions: u32,
    /// Bits to clear, unless the directory has a default access control list.
    pub umask: u32,
}

impl From<u32> for NewMode {
    fn from(permissions: u32) -> NewMode {
        NewMode { permissions, umask: 0 }
    }
}

impl NewObject {
    /// Parameters of a regular file.
    pub fn file(permissions: u32) -> NewObject {
        let target = Vec::new();
        NewObject { kind: FileKind::Regular, permissions, umask: 0, device: 0, target }
    }

    /// Parameters of a directory.
    pub fn directory(permissions: u32) -> NewObject {
        NewObject { kind: FileKind::Directory, ..NewObject::file(permissions) }
    }

    /// Parameters of a symbolic link.
    pub fn symlink(target: impl Into<Vec<u8>>) -> NewObject {
        NewObject { kind: FileKind::Symlink, target: target.into(), ..NewObject::file(0o777) }
    }
}

/// A part of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listing {
    /// The entries, in order of their cookies, without `.` and `..`.
    pub entries: Vec<Entry>,
    /// Whether this is the end of the directory.
    pub end: bool,
    /// The parent of this directory. The root is its own parent.
    pub parent: InodeId,
}

impl Client {
    /// Looks up a name in a directory. Accepts `.` and `..`.
    pub async fn lookup(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &[u8],
    ) -> Result<Attributes, FsError> {
        self.core.operation("lookup", |_| self.core.lookup(caller, parent, name)).await
    }

    /// Returns the attributes of an object.
    pub async fn getattr(&self, caller: &Caller, inode: InodeId) -> Result<Attributes, FsError> {
        self.core.behind.settle(inode).await;
        self.core.operation("getattr", |_| self.core.attributes(caller, inode)).await
    }

    /// Sets attributes. A new size truncates or extends the file. With
    /// [`SetAttributes::size_by_handle`], the caller guarantees that it has the file open for
    /// writing.
    pub async fn setattr(
        &self,
        caller: &Caller,
        inode: InodeId,
        set: SetAttributes,
    ) -> Result<Attributes, FsError> {
        let core = &self.core;
        let _pause = core.behind.pause(inode).await;
        core.operation("setattr", |deadline| core.set_attributes(caller, inode, set, deadline))
            .await
    }

    /// As [`Client::setattr`], through an open file. A new size counts as a write through it.
    pub async fn setattr_by(
        &self,
        caller: &Caller,
        file: &FileHandle,
        set: SetAttributes,
    ) -> Result<Attributes, FsError> {
        if set.size.is_none() {
            return self.setattr(caller, file.inode(), set).await;
        }
        let core = &self.core;
        let _pause = core.behind.pause(file.inode()).await;
        let cut = |deadline| {
            let cut = core.set_attributes(caller, file.inode(), set, deadline);
            core.locks.guard(file.locks(), cut)
        };
        core.operation("setattr", cut).await
    }

    /// Creates an object.
    pub async fn create(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &[u8],
        new: NewObject,
    ) -> Result<Attributes, FsError> {
        self.core.operation("create", |_| self.core.create(caller, parent, name, new)).await
    }

    /// Creates a hard link to an object that is not a directory.
    pub async fn link(
        &self,
        caller: &Caller,
        inode: InodeId,
        parent: InodeId,
        name: &[u8],
    ) -> Result<Attributes, FsError> {
        self.core.behind.settle(inode).await;
        let operation = Operation::Link { inode, parent, name: name.to_vec() };
        let change = self.core.operation("link", |_| self.core.change(caller, operation));
        match change.await? {
            Outcome::Attributes(attributes) => Ok(self.core.learned(attributes)),
            other => Err(unexpected("link", &other)),
        }
    }

    /// Removes a name of an object that is not a directory. Its open files stay usable.
    pub async fn unlink(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &[u8],
    ) -> Result<(), FsError> {
        let operation = Operation::Unlink { parent, name: name.to_vec() };
        let change = self.core.operation("unlink", |_| self.core.change(caller, operation));
        match change.await? {
            Outcome::Unlinked { inode, orphan } => {
                if orphan {
                    self.core.orphaned(inode);
                }
                Ok(())
            }
            other => Err(unexpected("unlink", &other)),
        }
    }

    /// Removes an empty directory.
    pub async fn rmdir(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &[u8],
    ) -> Result<(), FsError> {
        let operation = Operation::RemoveDirectory { parent, name: name.to_vec() };
        let change = self.core.operation("rmdir", |_| self.core.change(caller, operation));
        match change.await? {
            Outcome::Done => Ok(()),
            other => Err(unexpected("rmdir", &other)),
        }
    }

    /// Renames an object.
    pub async fn rename(
        &self,
        caller: &Caller,
        (parent, name): (InodeId, &[u8]),
        (new_parent, new_name): (InodeId, &[u8]),
        mode: RenameMode,
    ) -> Result<(), FsError> {
        if !self.core.behind.unwritten().is_empty() {
            // This writes the data of the file. If the client dies, the new name must not show the file without it. An
            // error is that of the rename, too.
            let _found = self.core.lookup(caller, parent, name).await.is_ok();
        }
        let (name, new_name) = (name.to_vec(), new_name.to_vec());
        let operation = Operation::Rename { parent, name, new_parent, new_name, mode };
        let change = self.core.operation("rename", |_| self.core.change(caller, operation));
        match change.await? {
            Outcome::Renamed { displaced, orphan } => {
                if let (Some(inode), true) = (displaced, orphan) {
                    self.core.orphaned(inode);
                }
                Ok(())
            }
            other => Err(unexpected("rename", &other)),
        }
    }

    /// Returns the target of a symbolic link.
    pub async fn readlink(&self, caller: &Caller, inode: InodeId) -> Result<Vec<u8>, FsError> {
        let access = self.core.access_rules.lock().files;
        let query = Query::ReadLink { inode, access };
        match self.core.operation("readlink", |_| self.core.query(caller, query)).await? {
            Answer::Target(target) => Ok(target),
            other => Err(unexpected("readlink", &other)),
        }
    }

    /// Lists up to `max` entries of a directory after the cookie `after` (0: from the beginning),
    /// with their attributes if requested. If an entry is removed before its attributes are
    /// fetched, the listing contains it without them.
    pub async fn list(
        &self,
        caller: &Caller,
        directory: InodeId,
        after: u64,
        max: usize,
        attributes: bool,
    ) -> Result<Listing, FsError> {
        let entries_max = max.clamp(1, LISTING_ENTRIES_MAX) as u32;
        let access = self.core.access_rules.lock().directories;
        let query = Query::List { inode: directory, after, entries_max, attributes, access };
        let list = async |_| {
            let unwritten = self.core.behind.unwritten();
            let (entries, end, parent) = match self.core.query(caller, query).await? {
                Answer::Listing { entries, end, parent } => (entries, end, parent),
                other => return Err(unexpected("list", &other)),
            };
            let mut listing = Listing { entries, end, parent };
            if attributes {
                for entry in &mut listing.entries {
                    if unwritten.contains(&entry.inode) || self.core.behind.has(entry.inode) {
                        self.core.behind.settle(entry.inode).await;
                        entry.attributes = None;
                    }
                }
                self.core.fill_in(caller, &mut listing.entries).await?;
            }
            Ok(listing)
        };
        self.core.operation("list", list).await
    }

    /// Returns the value of an extended attribute.
    pub async fn getxattr(
        &self,
        caller: &Caller,
        inode: InodeId,
        name: &[u8],
    ) -> Result<Bytes, FsError> {
        let query = Query::GetXattr { inode, name: name.to_vec() };
        match self.core.operation("getxattr", |_| self.core.query(caller, query)).await? {
            Answer::Value(value) => Ok(value),
            other => Err(unexpected("getxattr", &other)),
        }
    }

    /// Returns the names of the extended attributes.
    pub async fn listxattr(
        &self,
        caller: &Caller,
        inode: InodeId,
    ) -> Result<Vec<Vec<u8>>, FsError> {
        let query = Query::ListXattrs { inode };
        match self.core.operation("listxattr", |_| self.core.query(caller, query)).await? {
            Answer::Names(names) => Ok(names),
            other => Err(unexpected("listxattr", &other)),
        }
    }

    /// Sets an extended attribute.
    pub async fn setxattr(
        &self,
        caller: &Caller,
        inode: InodeId,
        name: &[u8],
        value: Bytes,
        mode: XattrMode,
    ) -> Result<(), FsError> {
        // A write that came later would remove `security.capability`.
        self.core.behind.settle(inode).await;
        let operation = Operation::SetXattr { inode, name: name.to_vec(), value, mode };
        match self.core.operation("setxattr", |_| self.core.change(caller, operation)).await? {
            Outcome::Done => Ok(()),
            other => Err(unexpected("setxattr", &other)),
        }
    }

    /// Removes an extended attribute.
    pub async fn removexattr(
        &self,
        caller: &Caller,
        inode: InodeId,
        name: &[u8],
    ) -> Result<(), FsError> {
        let operation = Operation::RemoveXattr { inode, name: name.to_vec() };
        match self.core.operation("removexattr", |_| self.core.change(caller, operation)).await? {
            Outcome::Done => Ok(()),
            other => Err(unexpected("removexattr", &other)),
        }
    }

    /// Checks permissions like `access(2)`. `mask` combines `R_OK`, `W_OK` and `X_OK`.
    pub async fn access(&self, caller: &Caller, inode: InodeId, mask: u32) -> Result<(), FsError> {
        let query = Query::Access { inode, mask };
        match self.core.operation("access", |_| self.core.query(caller, query)).await? {
            Answer::Done => Ok(()),
            other => Err(unexpected("access", &other)),
        }
    }

    /// Returns the directory that contains an object, and its name there: one of them, if it has
    /// several. For the root, returns the root itself and no name.
    pub async fn parent(
        &self,
        caller: &Caller,
        inode: InodeId,
    ) -> Result<(InodeId, Name), FsError> {
        self.core.operation("parent", |_| self.core.parent(caller, inode)).await
    }

    /// Returns the path of an object from the root: one of them, if it has several. Each component
    /// is a separate query, so a concurrent rename can lead to a path that never existed.
    pub async fn path_of(&self, caller: &Caller, inode: InodeId) -> Result<Vec<u8>, FsError> {
        self.core.operation("path_of", |_| self.core.path_of(caller, inode)).await
    }

    /// Resolves a path from the root, without following symbolic links.
    pub async fn resolve(&self, caller: &Caller, path: &[u8]) -> Result<Attributes, FsError> {
        self.core.operation("resolve", |_| self.core.resolve(caller, path)).await
    }
}

impl ClientInner {
    pub(crate) async fn lookup(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &[u8],
    ) -> Result<Attributes, FsError> {
        let mut backoff = Backoff::new();
        loop {
            let query = Query::Lookup { parent, name: name.to_vec() };
            let unwritten = self.behind.unwritten();
            let inode = match self.query(caller, query).await? {
                Answer::Entry { attributes: Some(attributes), .. }
                    if !unwritten.contains(&attributes.inode)
                        && !self.behind.has(attributes.inode) =>
                {
                    return Ok(self.learned(attributes));
                }
                Answer::Entry { inode, .. } => inode,
                other => return Err(unexpected("lookup", &other)),
            };
            self.behind.settle(inode).await;
            match self.attributes(caller, inode).await {
                // Removed between the two queries. The name may refer to another object now.
                Err(FsError::NotFound | FsError::Stale) => self.wait(&mut backoff).await,
                result => return result,
            }
        }
    }

    pub(crate) async fn create(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &[u8],
        new: NewObject,
    ) -> Result<Attributes, FsError> {
        let NewObject { kind, permissions, umask, device, target } = new;
        let name = name.to_vec();
        let operation =
            Operation::Create { parent, name, kind, permissions, umask, device, target };
        match self.change(caller, operation).await? {
            Outcome::Attributes(attributes) => Ok(self.learned(attributes)),
            other => Err(unexpected("create", &other)),
        }
    }

    /// Fetches the attributes that the owner of the directory does not have from the other owners.
    async fn fill_in(&self, caller: &Caller, entries: &mut [Entry]) -> Result<(), FsError> {
        let places: Vec<_> = (0..entries.len())
            .filter(|place| entries[*place].attributes.is_none())
            .map(|place| (place, entries[place].inode))
            .collect();
        let questions = places
            .into_iter()
            .map(|(place, inode)| async move { (place, self.attributes(caller, inode).await) });
        let mut answers = futures::stream::iter(questions).buffered(LISTING_QUESTIONS);
        while let Some((place, answer)) = answers.next().await {
            match answer {
                Ok(attributes) => entries[place].attributes = Some(attributes),
                Err(FsError::NotFound | FsError::Stale) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    async fn parent(&self, caller: &Caller, inode: InodeId) -> Result<(InodeId, Name), FsError> {
        match self.query(caller, Query::Parent { inode }).await? {
            Answer::Parent { parent, name } => Ok((parent, name)),
            other => Err(unexpected("parent", &other)),
        }
    }

    async fn path_of(&self, caller: &Caller, inode: InodeId) -> Result<Vec<u8>, FsError> {
        let mut steps = Vec::new();
        let mut at = inode;
        while at != InodeId::ROOT {
            if steps.len() == PATH_STEPS_MAX {
                return Err(FsError::NameTooLong);
            }
            let (parent, name) = self.parent(caller, at).await?;
            steps.push(name);
            at = parent;
        }
        if steps.is_empty() {
            return Ok(b"/".to_vec());
        }
        Ok(steps.iter().rev().flat_map(|name| [b"/", name.as_slice()].concat()).collect())
    }

    pub(crate) async fn resolve(
        &self,
        caller: &Caller,
        path: &[u8],
    ) -> Result<Attributes, FsError> {
        let mut at = None;
        for step in path.split(|byte| *byte == b'/').filter(|step| !step.is_empty()) {
            let directory = at.as_ref().map_or(InodeId::ROOT, |found: &Attributes| found.inode);
            at = Some(self.lookup(caller, directory, step).await?);
        }
        match at {
            Some(attributes) => Ok(attributes),
            None => self.attributes(caller, InodeId::ROOT).await,
        }
    }
}
