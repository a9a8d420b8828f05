//! Session coherency: a program works on a private copy of a file, and publishes it whole.

use std::collections::BTreeMap;

use ministry_types::coordination::Version;
use ministry_types::operations::{RenameMode, SetAttributes, XattrMode};
use ministry_types::text::with_infix;
use ministry_types::{Caller, FileKind, FsError, InodeId};

use super::client::Client;
use super::conditional::ConditionalError;
use crate::files::open_files::{FileHandle, OpenFlags};

/// How often a file is copied that changes meanwhile.
const ATTEMPTS: usize = 8;
/// The mask of `access` for writing.
const WRITE: u32 = 2;
const ACL: &[u8] = b"system.posix_acl_access";
const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";

/// A private copy of a file. It has no name, so nothing stays of it if it is dropped or its program dies.
#[derive(Debug)]
pub struct EditSession {
    client: Client,
    caller: Caller,
    parent: InodeId,
    name: Vec<u8>,
    original: Version,
    copy: FileHandle,
}

/// Where the copy of an [`EditSession`] is after its end. It is durable there.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
#[must_use]
pub enum Published {
    /// It has replaced the file.
    Replaced,
    /// Somebody else has changed or removed the file. The copy has this name in the same directory.
    Conflict(Vec<u8>),
}

impl EditSession {
    /// Returns the copy, for [`Client::read`], [`Client::write`] and the other calls on open files.
    pub fn file(&self) -> &FileHandle {
        &self.copy
    }

    /// Replaces the file by the copy, unless it has changed since the session began. If that step fails, the copy stays
    /// beside the file as `.ministry-edit-INODE`, with the number of its inode.
    pub async fn publish(self) -> Result<Published, FsError> {
        let EditSession { client, caller, parent, name, original, copy } = self;
        let inode = copy.inode();
        let temporary = format!(".ministry-edit-{}", inode.0);
        let from = (parent, temporary.as_bytes());
        client.fsync(&copy, false).await?;
        client.link(&caller, inode, parent, from.1).await?;
        client.close(copy).await?;
        match client.replace_if(&caller, from, (parent, &name), original).await {
            Ok(()) => Ok(Published::Replaced),
            Err(ConditionalError::Fs(error)) => Err(error),
            Err(ConditionalError::Mismatch) => {
                let kept = with_infix(&name, &format!(".conflict-{}", inode.0));
                client.rename(&caller, from, (parent, &kept), RenameMode::NoReplace).await?;
                client.fsync_directory(parent).await.map(|()| Published::Conflict(kept))
            }
        }
    }
}

impl Client {
    /// Makes a private copy of one version of a regular file. The storage nodes copy its data among themselves.
    ///
    /// The caller must be allowed to write to the file and its directory. Fails with [`FsError::Locked`] if the file
    /// keeps changing while it is copied.
    pub async fn open_session(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &[u8],
    ) -> Result<EditSession, FsError> {
        for _ in 0..ATTEMPTS {
            let found = self.lookup(caller, parent, name).await?;
            match found.kind {
                FileKind::Regular => {}
                FileKind::Directory => return Err(FsError::IsDirectory),
                _ => return Err(FsError::Invalid),
            }
            let original = self.version(caller, found.inode).await?;
            let copy = Box::pin(self.copy_unnamed(caller, parent, found.inode)).await;
            if !matches!(copy, Err(FsError::Stale))
                && self.version(caller, found.inode).await? == original
            {
                let (client, caller, name) = (self.clone(), caller.clone(), name.to_vec());
                return Ok(EditSession { client, caller, parent, name, original, copy: copy? });
            }
        }
        Err(FsError::Locked)
    }

    async fn copy_unnamed(
        &self,
        caller: &Caller,
        parent: InodeId,
        inode: InodeId,
    ) -> Result<FileHandle, FsError> {
        self.access(caller, inode, WRITE).await?;
        let source = self.open(caller, inode, OpenFlags::READ).await?;
        let (_, copy) = self.create_unnamed(caller, parent, 0o600, OpenFlags::READ_WRITE).await?;
        let (size, mut at) = (self.getattr(caller, inode).await?.size, 0);
        while at < size {
            match self.copy_range((&source, at), (&copy, at), size - at).await? {
                0 => return Err(FsError::Stale),
                copied => at += copied,
            }
        }
        self.inherit_attributes(caller, inode, copy.inode()).await.map(|()| copy)
    }

    /// Gives a new object the group, mode, ACLs and extended attributes of the one that it is to replace, and for root also
    /// the owner. Fails if the caller neither owns the old file nor may write to it.
    #[doc(hidden)]
    pub async fn inherit_attributes(
        &self,
        caller: &Caller,
        old: InodeId,
        new: InodeId,
    ) -> Result<(), FsError> {
        let (was, is) = (self.getattr(caller, old).await?, self.getattr(caller, new).await?);
        if was.uid != is.uid {
            self.access(caller, old, WRITE).await?;
        }
        if (was.uid, was.gid) != (is.uid, is.gid) {
            let set = |uid| SetAttributes { uid, gid: Some(was.gid), ..Default::default() };
            let mut changed = self.setattr(caller, new, set(Some(was.uid))).await;
            if changed == Err(FsError::NotPermitted) {
                changed = self.setattr(caller, new, set(None)).await;
            }
            let does_group_matter = (was.permissions >> 3 ^ was.permissions) & 0o7 != 0;
            if does_group_matter || changed != Err(FsError::NotPermitted) {
                changed?;
            }
        }
        let is_acl = |name: &[u8]| name == ACL || name == DEFAULT_ACL;
        for name in self.listxattr(caller, new).await? {
            if is_acl(&name) {
                self.removexattr(caller, new, &name).await?;
            }
        }
        let mut names = self.listxattr(caller, old).await?;
        names.retain(|name| name.starts_with(b"user.") || is_acl(name));
        // An ACL can take the right to write, which the other attributes need.
        names.sort_by_key(|name| name == ACL);
        for name in names {
            let mut value = self.getxattr(caller, old, &name).await?;
            if name == ACL && self.getattr(caller, new).await?.uid != was.uid {
                value = with_user(&value, was.uid, was.permissions >> 6).into();
            }
            self.setxattr(caller, new, &name, value, XattrMode::Either).await?;
        }
        let set =
            SetAttributes { permissions: Some(was.permissions & 0o777), ..Default::default() };
        self.setattr(caller, new, set).await.map(drop)
    }
}

/// Adds an entry to an ACL, so that the former owner of a file keeps access.
fn with_user(acl: &[u8], uid: u32, permissions: u32) -> Vec<u8> {
    const USER: u8 = 2;
    let key = |&[tag, _, _, _, id @ ..]: &[u8; 8]| (tag, u32::from_le_bytes(id));
    let (version, entries) = acl.split_at(size_of::<u32>());
    let mut entries =
        BTreeMap::from_iter(entries.as_chunks().0.iter().map(|entry| (key(entry), entry.to_vec())));
    entries
        .insert((USER, uid), [[USER, 0, permissions as u8 & 0o7, 0], uid.to_le_bytes()].concat());
    version.iter().copied().chain(entries.into_values().flatten()).collect()
}
