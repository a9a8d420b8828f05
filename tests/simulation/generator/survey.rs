//! Describes a tree of the cluster, and that of the model, in the same terms.

use std::collections::BTreeMap;

use ministry_client::{Client, OpenFlags, SnapshotView};
use ministry_mirror::STATE_FOLDER;
use ministry_types::{Attributes, FileKind, FsError, InodeId};

use super::model::{Model, User};
use crate::clients::{list_all, me};

pub const XATTR: &[u8] = b"user.x";
pub const ACL_XATTR: &[u8] = b"system.posix_acl_access";

#[derive(Debug, PartialEq, Eq)]
pub struct Stat {
    kind: FileKind,
    mode: u32,
    owner: User,
    links: usize,
    size: usize,
}

impl Stat {
    pub fn of(found: &Attributes) -> Stat {
        let Attributes { kind, permissions: mode, uid, gid, links, size, .. } = *found;
        let size = if kind == FileKind::Directory { 0 } else { size as usize };
        Stat { kind, mode, owner: User { uid, gid }, links: links as usize, size }
    }

    pub fn expected(model: &Model, inode: InodeId) -> Stat {
        let (of, links) = (&model[inode], model.links(inode));
        Stat { kind: of.kind, mode: of.mode, owner: of.owner, links, size: of.content.len() }
    }
}

#[derive(PartialEq, Eq)]
pub struct Item {
    stat: Stat,
    xattrs: BTreeMap<Vec<u8>, Vec<u8>>,
    content: Vec<u8>,
}

/// By path.
pub type Survey = BTreeMap<String, Item>;

pub fn expected(model: &Model, top: InodeId, with_ephemerals: bool) -> Survey {
    let mut survey = Survey::new();
    for (place, inode) in model.below(top) {
        let of = &model[inode];
        if with_ephemerals || of.holder.is_none() {
            let acl = of.acl.map(|acl| (ACL_XATTR.to_vec(), acl.encode(of.mode)));
            let own = of.xattr.clone().map(|value| (XATTR.to_vec(), value));
            let (stat, content) = (Stat::expected(model, inode), of.content.clone());
            let xattrs = acl.into_iter().chain(own).collect();
            survey.insert(model.path_of(top, place), Item { stat, xattrs, content });
        }
    }
    survey
}

pub async fn read(client: Client, top: String) -> Result<Survey, FsError> {
    let (me, mut survey) = (&me(), Survey::new());
    let mut unread = vec![(String::new(), client.resolve(me, top.as_bytes()).await?.inode)];
    while let Some((above, directory)) = unread.pop() {
        for entry in list_all(&client, directory).await? {
            if entry.name == STATE_FOLDER.as_bytes() {
                continue;
            }
            let (inode, path) = (entry.inode, format!("{above}/{}", entry.name.escape_ascii()));
            let stat = Stat::of(entry.attributes.as_ref().ok_or(FsError::Stale)?);
            let content = match entry.kind {
                FileKind::Regular => client.get(me, directory, &entry.name).await?.1.to_vec(),
                FileKind::Symlink => client.readlink(me, inode).await?,
                _ => {
                    unread.push((path.clone(), inode));
                    Vec::new()
                }
            };
            let mut xattrs = BTreeMap::new();
            for name in client.listxattr(me, inode).await? {
                let value = client.getxattr(me, inode, &name).await?;
                xattrs.insert(name, value.to_vec());
            }
            survey.insert(path, Item { stat, xattrs, content });
        }
    }
    Ok(survey)
}

/// Reads only what a search calls data, as `cp` does.
pub async fn read_snapshot(view: SnapshotView) -> Result<Survey, FsError> {
    let (me, mut survey) = (&me(), Survey::new());
    let mut unread = vec![(String::new(), view.root(), 0)];
    while let Some((above, directory, after)) = unread.pop() {
        let page = view.list(me, directory, after, 3).await?;
        unread.extend(
            page.entries
                .last()
                .filter(|_| !page.end)
                .map(|last| (above.clone(), directory, last.cookie)),
        );
        for entry in page.entries {
            let (inode, path) = (entry.inode, format!("{above}/{}", entry.name.escape_ascii()));
            let (stat, mut content) =
                (Stat::of(&view.lookup(me, directory, &entry.name).await?), Vec::new());
            match entry.kind {
                FileKind::Regular => {
                    let file = view.open(me, inode, OpenFlags::READ).await?;
                    while let Some(start) = file.seek(content.len() as u64, false).await? {
                        let end = file.seek(start, true).await?.ok_or(FsError::Invalid)?;
                        content.resize(start as usize, 0);
                        content.extend(file.read(start, (end - start) as usize).await?);
                    }
                    content.resize(stat.size, 0);
                }
                FileKind::Symlink => content = view.readlink(me, inode).await?,
                _ => unread.push((path.clone(), inode, 0)),
            }
            let mut xattrs = BTreeMap::new();
            for name in view.listxattr(me, inode).await? {
                let value = view.getxattr(me, inode, &name).await?;
                xattrs.insert(name, value.to_vec());
            }
            survey.insert(path, Item { stat, xattrs, content });
        }
    }
    Ok(survey)
}

pub fn first_wrong_byte(found: &[u8], expected: &[u8]) -> Option<usize> {
    let mut offsets = 0..found.len().max(expected.len());
    (found != expected).then(|| offsets.find(|at| found.get(*at) != expected.get(*at)))?
}

pub fn difference(found: &Survey, expected: &Survey) -> Option<String> {
    let path =
        found.keys().chain(expected.keys()).find(|of| found.get(*of) != expected.get(*of))?;
    let both = [found.get(path), expected.get(path)];
    let byte = both[0].zip(both[1]).and_then(|of| first_wrong_byte(&of.0.content, &of.1.content));
    let [found, expected] = both.map(|item| item.map(|of| (&of.stat, &of.xattrs)));
    Some(format!("'{path}' is {found:?}, not {expected:?}; the first wrong byte is {byte:?}"))
}
