//! Operations on names that take several requests, or must wait for the kept data of a file.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::StreamExt;
use ministry_types::limits::PATH_STEPS_MAX;
use ministry_types::operations::{AccessTimes, Answer, Entry, Name, Operation, Outcome, Query};
use ministry_types::{Attributes, Caller, FileKind, FsError, InodeId};
use ministry_wire::minister::{LeasesRequest, ObjectLeases};

use super::{Metadata, unexpected};
use crate::cache::file_window::is_small_file;
use crate::cluster::retry::Backoff;
use crate::pending::allowances::Charge;
use crate::pending::write_behind::WriteBehind;

/// Maximum number of concurrent attribute queries for one listing.
const LISTING_QUESTIONS: usize = 16;

/// The permission to search a directory, as in access(2).
const SEARCH: u32 = 1;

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

/// Looks names up. The attributes that it returns include the data that this client keeps.
pub(crate) struct Names {
    metadata: Arc<Metadata>,
    behind: Arc<WriteBehind>,
}

impl Names {
    pub fn new(metadata: Arc<Metadata>) -> Names {
        Names { behind: Arc::clone(&metadata.sessions.pending.behind), metadata }
    }

    pub async fn lookup(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &[u8],
    ) -> Result<Attributes, FsError> {
        let (mut backoff, mut gone) = (Backoff::new(), None);
        loop {
            let query = Query::Lookup { parent, name: name.to_vec() };
            let unwritten = self.behind.unwritten();
            let inode = match self.metadata.query(caller, query).await? {
                Answer::Entry { attributes: Some(attributes), .. }
                    if !unwritten.contains(&attributes.inode)
                        && !self.behind.has(attributes.inode) =>
                {
                    if is_small_file(&attributes)
                        && let Some(session) = self.metadata.sessions.open_session_of(parent)
                    {
                        session.cache.note_lookup(attributes.inode, parent, name);
                    }
                    return Ok(self.metadata.learned(attributes));
                }
                Answer::Entry { inode, .. } => inode,
                other => return Err(unexpected("lookup", &other)),
            };
            self.behind.settle(inode).await?;
            match self.metadata.attributes(caller, inode).await {
                // The name has outlived its inode, as after a revival.
                Err(FsError::NotFound | FsError::Stale) if gone == Some(inode) => {
                    return Err(FsError::Damaged);
                }
                // Removed between the two queries. The name may refer to another object now.
                removed @ (Ok(Attributes { links: 0, .. })
                | Err(FsError::NotFound | FsError::Stale)) => {
                    gone = removed.is_err().then_some(inode);
                    self.metadata.wait(&mut backoff).await
                }
                result => return result,
            }
        }
    }

    pub async fn create(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &[u8],
        new: NewObject,
        charge: Charge,
    ) -> Result<Attributes, FsError> {
        let NewObject { kind, permissions, umask, device, target } = new;
        let name = name.to_vec();
        let operation =
            Operation::Create { parent, name, kind, permissions, umask, device, target };
        match self.metadata.change(caller, operation).await? {
            Outcome::Attributes(attributes) => {
                self.metadata.sessions.pending.allowances.created(charge, attributes.inode);
                self.metadata.sessions.losses.note_creation(attributes.inode);
                Ok(self.metadata.learned(attributes))
            }
            other => Err(unexpected("create", &other)),
        }
    }

    pub async fn link(
        &self,
        caller: &Caller,
        inode: InodeId,
        parent: InodeId,
        name: &[u8],
    ) -> Result<Attributes, FsError> {
        let (open_files, name) = (&self.metadata.sessions.files.open, name.to_vec());
        let unnamed = open_files.find(inode).filter(|file| file.is_unnamed.load(Ordering::Acquire));
        let operation = match unnamed {
            Some(_) => Operation::LinkUnnamed { inode, parent, name },
            None => Operation::Link { inode, parent, name },
        };
        let (session, outcome) = self.metadata.change_in(caller, operation).await?;
        if let Some(file) = unnamed {
            file.is_unnamed.store(false, Ordering::Release);
            open_files.restored(&[inode]);
        }
        let linked = match outcome {
            Outcome::Attributes(attributes) => attributes,
            other => return Err(unexpected("link", &other)),
        };
        if self.metadata.sessions.open_session_of(inode).is_some_and(|owner| owner.id == session) {
            return Ok(self.metadata.learned(linked));
        }
        // The reply lacks writes from during the transaction. It serves if the file is gone by now.
        Ok(self.metadata.attributes(caller, inode).await.unwrap_or(linked))
    }

    /// Answers a [`Query::List`].
    pub async fn list(&self, caller: &Caller, query: Query) -> Result<Listing, FsError> {
        let attributes = matches!(query, Query::List { attributes: true, .. });
        let root = Some(self.metadata.grant().root()).filter(|root| *root == query.routing_inode());
        let unwritten = self.behind.unwritten();
        let (entries, end, parent) = match self.metadata.query(caller, query).await? {
            Answer::Listing { entries, end, parent } => (entries, end, parent),
            other => return Err(unexpected("list", &other)),
        };
        let mut listing = Listing { entries, end, parent: root.unwrap_or(parent) };
        if attributes {
            for entry in &mut listing.entries {
                if unwritten.contains(&entry.inode) || self.behind.has(entry.inode) {
                    self.behind.settle(entry.inode).await?;
                    entry.attributes = None;
                }
            }
            self.fill_in(caller, &mut listing.entries).await?;
        }
        Ok(listing)
    }

    /// Fetches the attributes that the owner of the directory does not have from the other owners.
    async fn fill_in(&self, caller: &Caller, entries: &mut [Entry]) -> Result<(), FsError> {
        let places: Vec<_> = (0..entries.len())
            .filter(|place| entries[*place].attributes.is_none())
            .map(|place| (place, entries[place].inode))
            .collect();
        let questions = places.into_iter().map(|(place, inode)| async move {
            (place, self.metadata.attributes(caller, inode).await)
        });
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

    pub async fn parent(
        &self,
        caller: &Caller,
        inode: InodeId,
    ) -> Result<(InodeId, Name), FsError> {
        if inode == self.metadata.grant().root() {
            return Ok((inode, Name::new()));
        }
        let mut backoff = Backoff::new();
        loop {
            let (parent, cookie) =
                match self.metadata.query(caller, Query::Parent { inode }).await? {
                    Answer::Parent { parent, name } => return Ok((parent, name)),
                    Answer::RemoteParent { parent, cookie } => (parent, cookie),
                    other => return Err(unexpected("parent", &other)),
                };
            match self.entry_at(caller, parent, cookie).await {
                Ok(Some(entry)) if entry.inode == inode => return Ok((parent, entry.name)),
                // Renamed between the queries.
                Ok(_) | Err(FsError::NotFound | FsError::Stale) => {
                    self.metadata.wait(&mut backoff).await
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the first entry from a cookie on. As for a lookup, the caller need not be able to list.
    async fn entry_at(
        &self,
        caller: &Caller,
        inode: InodeId,
        cookie: u64,
    ) -> Result<Option<Entry>, FsError> {
        self.metadata.query(caller, Query::Access { inode, mask: SEARCH }).await?;
        let (after, access) = (cookie.saturating_sub(1), AccessTimes::Never);
        let query = Query::List { inode, after, entries_max: 1, attributes: false, access };
        Ok(self.list(&self.metadata.lister(caller), query).await?.entries.pop())
    }

    pub async fn path_of(&self, caller: &Caller, inode: InodeId) -> Result<Vec<u8>, FsError> {
        let mut steps = Vec::new();
        let mut at = inode;
        while at != self.metadata.grant().root() {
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

    pub async fn resolve(&self, caller: &Caller, path: &[u8]) -> Result<Attributes, FsError> {
        let (root, mut at) = (self.metadata.grant().root(), None);
        for step in path.split(|byte| *byte == b'/').filter(|step| !step.is_empty()) {
            let directory = at.as_ref().map_or(root, |found: &Attributes| found.inode);
            at = Some(self.lookup(caller, directory, step).await?);
        }
        match at {
            Some(attributes) => Ok(attributes),
            None => self.metadata.attributes(caller, root).await,
        }
    }

    pub async fn leases(&self, caller: &Caller, path: &[u8]) -> Result<ObjectLeases, FsError> {
        let path = path.trim_ascii_end().strip_suffix(b"/").unwrap_or(path);
        let parts = path.iter().rposition(|byte| *byte == b'/').map(|at| path.split_at(at + 1));
        let (above, name) = parts.unwrap_or((b"", path));
        let directory = self.resolve(caller, above).await?.inode;
        let name = (!name.is_empty()).then(|| name.to_vec());
        let found = self.leases_of(directory, name).await?;
        if self.metadata.sessions.ministries.owner(found.inode)
            == self.metadata.sessions.ministries.owner(directory)
        {
            return Ok(found);
        }
        // An inode of another ministry.
        self.leases_of(found.inode, None).await
    }

    async fn leases_of(&self, inode: InodeId, name: Option<Name>) -> Result<ObjectLeases, FsError> {
        let found = self.metadata.until_answered(inode, |session| {
            let (ministry, name) = (session.ministry, name.clone());
            let request = LeasesRequest { ministry, session: session.id, inode, name };
            self.metadata.sessions.ministries.attempt(ministry, |client, context| async move {
                client.leases(context, request).await
            })
        });
        found.await?.ok_or(FsError::NotFound)
    }
}
