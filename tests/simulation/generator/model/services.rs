//! Volumes, their usage and their trash.

use std::collections::BTreeSet;

use ministry_types::quota::Usage;
use ministry_types::{FsError, InodeId, Timestamp};

use super::{Model, Place, User, Verdict};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Volume {
    pub quota: Option<Usage>,
    /// `None`: as the volume around it.
    pub has_trash: Option<bool>,
}

/// A name in the trash.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Removed {
    pub place: Place,
    pub inode: InodeId,
    pub uid: u32,
    /// That of its directory before the removal.
    pub mtime: Option<Timestamp>,
    /// It is a directory that was removed while the trash was off.
    pub is_due: bool,
}

impl Model {
    pub fn enclosing(&self, root: InodeId) -> Option<InodeId> {
        self.places(root).pop().map(|place| self[place.0].volume)
    }

    /// Returns the volumes around an object, the innermost first.
    pub fn chain(&self, inode: InodeId) -> impl Iterator<Item = InodeId> {
        std::iter::successors(Some(self[inode].volume), |root| self.enclosing(*root))
    }

    pub fn weight(&self, inode: InodeId) -> Usage {
        Usage::new(if self[inode].is_file() { self[inode].content.len() as u64 } else { 0 }, 1)
    }

    pub fn usage(&self, root: InodeId) -> Usage {
        let alive = BTreeSet::from_iter(self.names.values().chain(&self.open).copied());
        let counts = |inode: &InodeId| *inode != root && self.chain(*inode).any(|of| of == root);
        alive.into_iter().filter(counts).fold(Usage::default(), |sum, of| sum + self.weight(of))
    }

    pub fn has_quota(&self, inode: InodeId) -> bool {
        self.chain(inode).any(|root| self.volumes[&root].quota.is_some())
    }

    pub fn fits(&self, inode: InodeId, more: Usage) -> bool {
        self.chain(inode).all(|root| {
            self.volumes[&root].quota.is_none_or(|limit| {
                let used = self.usage(root);
                more.bytes <= limit.bytes.saturating_sub(used.bytes)
                    && more.files <= limit.files.saturating_sub(used.files)
            })
        })
    }

    /// Returns the volume whose setting of the trash applies to an object.
    pub fn trash_of(&self, inode: InodeId) -> Option<InodeId> {
        self.chain(inode).find(|root| self.volumes[root].has_trash.is_some())
    }

    /// Puts a name that is about to go into the trash.
    pub(super) fn keep(&mut self, user: User, place: Place) {
        let (inode, mtime) = (self.names[&place], self[place.0].mtime);
        let is_on = self.chain(inode).find_map(|root| self.volumes[&root].has_trash) == Some(true);
        if (is_on || self[inode].is_directory()) && self[inode].holder.is_none() {
            self.trash.retain(|of| (of.place, of.inode) != (place, inode));
            self.trash.push(Removed { place, inode, uid: user.uid, mtime, is_due: !is_on });
        }
    }

    /// Returns whether the trash must still have a name. The others expire at any moment.
    pub fn is_kept(&self, name: &Removed) -> bool {
        !name.is_due || self.trash.iter().any(|of| of.place.0 == name.inode && self.is_kept(of))
    }

    /// Returns the removed names below a directory with this path, and their paths.
    pub fn trash_below(&self, directory: InodeId, path: &str) -> Vec<(String, Removed)> {
        let mut found = Vec::new();
        for name in self.trash.iter().filter(|of| of.place.0 == directory) {
            let path = format!("{path}/{}", name.place.1);
            found.extend(self.trash_below(name.inode, &path));
            found.push((path, *name));
        }
        for (place, inode) in self.entries(directory) {
            found.extend(self.trash_below(inode, &format!("{path}/{}", place.1)));
        }
        found
    }

    pub fn restoring(&self, user: User, name: &Removed) -> Verdict {
        let Removed { place, inode, uid, .. } = *name;
        let is_entitled = user.uid == uid || self.owns(user, inode);
        let entering = match self.places(inode).is_empty() {
            true => Verdict::when(!self.fits(place.0, self.weight(inode)), FsError::Quota),
            false => self.joining(inode, place.0),
        };
        self.adding(user, place)
            | entering
            | Verdict::when(!is_entitled || self[place.0].holds_ephemerals, FsError::NotPermitted)
            | Verdict::perhaps(!self.is_kept(name), FsError::NotFound)
    }

    pub fn restore(&mut self, name: &Removed) {
        self.trash.retain(|of| of != name);
        self[name.inode].volume = self[name.place.0].volume;
        self.set_name(name.place, Some(name.inode));
    }
}
