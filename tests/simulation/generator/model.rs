//! What the file system must contain. It uses no rule of the product.
//!
//! Link counts, usage and totals are recounts. The trash and the feed follow from the changes of names.

mod rules;
mod services;

use std::collections::{BTreeMap, VecDeque};

use ministry_types::{FileKind, InodeId, Timestamp};

pub use self::rules::{Acl, READ, SEARCH, USERS, User, Verdict, WRITE};
pub use self::services::{Removed, Volume};

/// Few, so that calls meet.
pub const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// A directory and a name in it.
pub type Place = (InodeId, &'static str);

#[derive(Debug, Clone)]
pub struct Object {
    pub kind: FileKind,
    pub mode: u32,
    pub owner: User,
    pub acl: Option<Acl>,
    pub xattr: Option<Vec<u8>>,
    /// The bytes of a file, or the target of a symbolic link.
    pub content: Vec<u8>,
    /// `None`: the cluster has chosen it.
    pub mtime: Option<Timestamp>,
    /// The root of its volume.
    pub volume: InodeId,
    /// Its data may have left the inode.
    pub was_large: bool,
    pub holds_ephemerals: bool,
    /// The mount with which it ends.
    pub holder: Option<usize>,
}

impl Object {
    pub fn new(kind: FileKind, mode: u32, owner: User) -> Object {
        Object {
            kind,
            mode,
            owner,
            acl: None,
            xattr: None,
            content: Vec::new(),
            mtime: None,
            volume: InodeId::ROOT,
            was_large: false,
            holds_ephemerals: false,
            holder: None,
        }
    }

    pub fn is_directory(&self) -> bool {
        self.kind == FileKind::Directory
    }

    pub fn is_file(&self) -> bool {
        self.kind == FileKind::Regular
    }

    pub fn resize(&mut self, size: usize) {
        self.content.resize(size, 0);
        self.was_large |= size > ministry_types::limits::INLINE_BYTES_MAX;
        self.mtime = None;
    }

    pub fn write(&mut self, offset: usize, data: &[u8]) {
        self.resize(self.content.len().max(offset + data.len()));
        self.content[offset..][..data.len()].copy_from_slice(data);
    }
}

#[derive(Debug, Clone, Default)]
pub struct Model {
    /// The directory `/top`, below which everything happens.
    pub top: InodeId,
    /// Also the removed ones.
    pub objects: BTreeMap<InodeId, Object>,
    pub names: BTreeMap<Place, InodeId>,
    /// A file for each open handle.
    pub open: Vec<InodeId>,
    pub volumes: BTreeMap<InodeId, Volume>,
    /// The oldest first.
    pub trash: Vec<Removed>,
    /// What each name has led to, as far as the feed has not told it yet.
    pub untold: BTreeMap<Place, VecDeque<Option<InodeId>>>,
    /// The mount and the user that the feed must name for the first name of each new object.
    pub creators: BTreeMap<(Place, InodeId), (usize, u32)>,
    /// All fencing tokens, with their directories.
    pub tokens: BTreeMap<u64, InodeId>,
}

impl std::ops::Index<InodeId> for Model {
    type Output = Object;

    fn index(&self, inode: InodeId) -> &Object {
        &self.objects[&inode]
    }
}

impl std::ops::IndexMut<InodeId> for Model {
    fn index_mut(&mut self, inode: InodeId) -> &mut Object {
        self.objects.get_mut(&inode).expect("it was created")
    }
}

impl Model {
    pub fn new(top: InodeId) -> Model {
        let object = Object { volume: top, ..Object::new(FileKind::Directory, 0o777, User::ROOT) };
        let (objects, volumes) = ([(top, object)].into(), [(top, Volume::default())].into());
        Model { top, objects, volumes, ..Model::default() }
    }

    pub fn at(&self, place: Place) -> Option<InodeId> {
        self.names.get(&place).copied()
    }

    pub fn entries(&self, directory: InodeId) -> Vec<(Place, InodeId)> {
        let entry = |name| Some(((directory, name), self.at((directory, name))?));
        NAMES.into_iter().filter_map(entry).collect()
    }

    /// Returns all names below a directory, parents first.
    pub fn below(&self, directory: InodeId) -> Vec<(Place, InodeId)> {
        let with_tree = |entry: (Place, InodeId)| [vec![entry], self.below(entry.1)].concat();
        self.entries(directory).into_iter().flat_map(with_tree).collect()
    }

    /// Returns an object and those below it, once for each name.
    pub fn tree(&self, top: InodeId) -> Vec<InodeId> {
        [top].into_iter().chain(self.below(top).into_iter().map(|entry| entry.1)).collect()
    }

    pub fn places(&self, inode: InodeId) -> Vec<Place> {
        self.names.iter().filter(|entry| *entry.1 == inode).map(|entry| *entry.0).collect()
    }

    pub fn links(&self, inode: InodeId) -> usize {
        match self[inode].is_directory() {
            true => 2 + self.entries(inode).iter().filter(|of| self[of.1].is_directory()).count(),
            false => self.places(inode).len(),
        }
    }

    /// Returns the names that lead from a root, or else from the top, to an object.
    pub fn way(&self, root: InodeId, inode: InodeId) -> Vec<Place> {
        let last = self.places(inode).pop().filter(|_| inode != root);
        last.map_or(Vec::new(), |place| [self.way(root, place.0), vec![place]].concat())
    }

    /// Returns the path of an object for a mount with this root.
    pub fn path(&self, root: InodeId, inode: InodeId) -> String {
        let start = if root == InodeId::ROOT { "/top" } else { "" };
        self.way(root, inode).iter().fold(start.to_owned(), |path, place| path + "/" + place.1)
    }

    pub fn path_of(&self, root: InodeId, (directory, name): Place) -> String {
        self.path(root, directory) + "/" + name
    }

    pub fn set_name(&mut self, place: Place, inode: Option<InodeId>) {
        match inode {
            Some(inode) => self.names.insert(place, inode),
            None => self.names.remove(&place),
        };
        self[place.0].mtime = None;
        self.untold.entry(place).or_default().push_back(inode);
    }

    pub fn create(&mut self, mount: usize, place: Place, inode: InodeId, object: Object) {
        let Object { volume, holds_ephemerals, .. } = self[place.0];
        let object = Object { volume, holder: holds_ephemerals.then_some(mount), ..object };
        assert!(self.objects.insert(inode, object).is_none(), "inode {inode} is given out twice");
        self.set_name(place, Some(inode));
    }

    /// For the only object that a name has had.
    pub fn undo_creation(&mut self, place: Place, inode: InodeId) {
        self.objects.remove(&inode);
        self.names.remove(&place);
        self.untold.remove(&place);
    }

    /// Removes a name with all below it. The feed tells only of the first.
    pub fn remove(&mut self, user: User, place: Place) {
        for (inner, _) in self.below(self.names[&place]) {
            self[inner.0].mtime = None;
            self.keep(user, inner);
            self.names.remove(&inner);
        }
        self.keep(user, place);
        self.set_name(place, None);
    }

    pub fn rename(&mut self, user: User, from: Place, to: Place, exchanges: bool) {
        let (moved, displaced) = (self.at(from), self.at(to));
        if moved == displaced {
            return;
        }
        if displaced.is_some() && !exchanges {
            self.keep(user, to);
        }
        self.set_name(from, displaced.filter(|_| exchanges));
        self.set_name(to, moved);
    }
}
