//! Three disks in memory: two of stashes, and the cluster. Users edit them, and faults strike, between any two calls.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use ministry_types::{FileKind, Timestamp};
use rand::prelude::*;
use rustix::io::Errno;

use crate::entry::{Id, Stat, parent};
use crate::stash::names::STATE;

pub const CLUSTER: usize = 2;

pub struct Object {
    pub stat: Stat,
    pub content: Vec<u8>,
    /// What a loss of power leaves.
    pub durable: Vec<u8>,
}

#[derive(Default)]
pub struct Disk {
    pub names: BTreeMap<PathBuf, u64>,
    pub objects: BTreeMap<u64, Object>,
    pub clock: i64,
    /// A stash, with the names before its first change that nobody has synced or seen.
    pub unsynced: Option<(usize, BTreeMap<PathBuf, u64>)>,
    /// A file that a user keeps open.
    open: Option<u64>,
}

impl Disk {
    pub fn stat(&self, path: &Path) -> Option<Stat> {
        self.names.get(path).map(|inode| self.objects[inode].stat)
    }

    pub fn inode(&self, path: &Path) -> io::Result<u64> {
        Ok(*self.names.get(path).ok_or(Errno::NOENT)?)
    }

    /// Returns an object with a new `ctime`.
    pub fn change(&mut self, inode: u64) -> &mut Object {
        self.clock += 1;
        let object = self.objects.get_mut(&inode).unwrap();
        object.stat.ctime = Timestamp(self.clock);
        object
    }

    pub fn write(&mut self, inode: u64, edit: impl FnOnce(&mut Vec<u8>)) -> &mut Object {
        let object = self.change(inode);
        edit(&mut object.content);
        (object.stat.size, object.stat.mtime) = (object.content.len() as u64, object.stat.ctime);
        object
    }

    fn ensure_directory(&self, path: &Path) -> io::Result<()> {
        Ok(self.stat(path).filter(Stat::is_directory).map(drop).ok_or(Errno::NOENT)?)
    }

    pub fn create(&mut self, path: &Path, kind: FileKind, mode: u32) -> io::Result<u64> {
        path.parent().map_or(Ok(()), |above| self.ensure_directory(above))?;
        if self.names.contains_key(path) {
            return Err(Errno::EXIST.into());
        }
        let (inode, time) = (self.objects.len() as u64, Timestamp(self.clock));
        let stat = Stat {
            id: Id { device: 0, inode },
            kind,
            mode,
            uid: 0,
            gid: 0,
            links: 1,
            size: 0,
            rdev: 0,
            mtime: time,
            ctime: time,
        };
        self.objects.insert(inode, Object { stat, content: Vec::new(), durable: Vec::new() });
        self.names.insert(path.to_owned(), inode);
        self.change(inode);
        Ok(inode)
    }

    pub fn below<'a>(&'a self, path: &'a Path) -> impl Iterator<Item = &'a PathBuf> {
        self.names
            .range(path.to_owned()..)
            .map(|of| of.0)
            .take_while(move |of| of.starts_with(path))
    }

    /// Removes a tree, and returns its objects with their paths in it.
    pub fn detach(&mut self, path: &Path) -> Vec<(PathBuf, u64)> {
        self.clock += 1;
        let all = Vec::from_iter(self.below(path).cloned());
        all.iter()
            .map(|of| (of.strip_prefix(path).unwrap().into(), self.names.remove(of).unwrap()))
            .collect()
    }

    pub fn attach(&mut self, path: &Path, tree: Vec<(PathBuf, u64)>) {
        self.change(tree[0].1);
        self.names.extend(
            tree.into_iter().map(|(below, inode)| (path.iter().chain(&below).collect(), inode)),
        );
    }

    /// Returns what it has replaced.
    pub fn rename(&mut self, from: &Path, to: &Path) -> io::Result<Vec<(PathBuf, u64)>> {
        self.inode(from).and(self.ensure_directory(parent(to)))?;
        if from.starts_with(to) || to.starts_with(from) {
            return Err(Errno::INVAL.into());
        }
        let (moved, replaced) = (self.detach(from), self.detach(to));
        self.attach(to, moved);
        Ok(replaced)
    }

    /// Returns the content at each path that a user sees.
    pub fn visible(&self) -> BTreeMap<PathBuf, Option<String>> {
        let names =
            self.names.iter().skip(1).filter(|(path, _)| !path.to_str().unwrap().contains(STATE));
        BTreeMap::from_iter(names.map(|(path, inode)| {
            let Object { stat, content, .. } = &self.objects[inode];
            (path.clone(), (!stat.is_directory()).then(|| String::from_utf8_lossy(content).into()))
        }))
    }
}

pub struct World {
    pub disks: [Disk; 3],
    pub rng: SmallRng,
    /// The chances of an edit and of a fault before each call.
    pub rates: [f64; 2],
    /// The stashes that have crashed in their present run.
    pub is_dead: [bool; 2],
    /// The versions that no user has overwritten or removed.
    pub live: BTreeSet<String>,
    /// A disk, and the path on it that cannot be read.
    pub denied: Option<(usize, PathBuf)>,
    pub trace: Vec<String>,
    versions: u32,
    /// Files that users have moved out of a tree for one round: the disk, the path and the inode.
    borrowed: Vec<(usize, PathBuf, u64)>,
}

impl World {
    pub fn new(seed: u64) -> World {
        // Their clocks differ.
        let mut disks = [2, 0, 1].map(|hours| Disk { clock: hours << 42, ..Disk::default() });
        for (disk, path) in [(0, ""), (0, STATE), (1, ""), (1, STATE), (CLUSTER, "")] {
            disks[disk].create(path.as_ref(), FileKind::Directory, 0o755).unwrap();
        }
        let rng = SmallRng::seed_from_u64(seed);
        World {
            disks,
            rng,
            rates: [0.0; 2],
            is_dead: [false; 2],
            live: [].into(),
            trace: Vec::new(),
            denied: None,
            versions: 0,
            borrowed: Vec::new(),
        }
    }

    /// The machine of a stash loses power, and its client the changes that it has not sent.
    pub fn crash(&mut self, stash: usize) {
        self.trace.push(format!("{stash} crashes"));
        self.is_dead[stash] = true;
        for disk in [stash, CLUSTER] {
            if let Some((_, names)) =
                self.disks[disk].unsynced.take_if(|of| of.0 == stash).filter(|_| self.rng.random())
            {
                self.trace.push(format!("disk {disk} loses names"));
                self.disks[disk].names = names;
            }
        }
        let disk = &mut self.disks[stash];
        for inode in 0..disk.objects.len() as u64 {
            let durable = disk.objects[&inode].durable.clone();
            if durable != disk.objects[&inode].content && self.rng.random() {
                disk.write(inode, |content| *content = durable);
            }
        }
    }

    /// Mostly one that has synced.
    pub fn any_path(&mut self) -> PathBuf {
        let synced = self.disks[CLUSTER].visible().into_keys().choose(&mut self.rng);
        if let Some(path) =
            synced.filter(|path| path.iter().count() < 4 && self.rng.random_bool(0.7))
        {
            return path;
        }
        let depth = *[1, 1, 2, 2, 3].choose(&mut self.rng).unwrap();
        (0..depth).map(|_| ["a", "b", "c"].choose(&mut self.rng).unwrap()).collect()
    }

    pub fn return_borrowed(&mut self) {
        for (number, path, inode) in std::mem::take(&mut self.borrowed) {
            let (disk, file) = (&mut self.disks[number], vec![(PathBuf::new(), inode)]);
            disk.unsynced = None;
            match disk.stat(&path).is_none() && disk.ensure_directory(parent(&path)).is_ok() {
                true => disk.attach(&path, file),
                false => self.retire(number, file),
            }
        }
    }

    fn retire(&mut self, disk: usize, objects: Vec<(PathBuf, u64)>) {
        for (_, inode) in objects {
            self.live.remove(&*String::from_utf8_lossy(&self.disks[disk].objects[&inode].content));
        }
    }

    fn overwrite(&mut self, disk: usize, inode: u64) {
        self.retire(disk, vec![(PathBuf::new(), inode)]);
        self.versions += 1;
        let text = format!("v{:03}{}", self.versions, ".".repeat(self.rng.random_range(0..2)));
        self.trace.push(format!("    {text} in inode {inode}"));
        self.disks[disk].write(inode, |content| *content = text.clone().into()).durable =
            text.clone().into();
        self.live.insert(text);
    }

    /// A user does something at a path, durably.
    pub fn edit(&mut self, number: usize, path: &Path) {
        let kinds = [
            "write",
            "write",
            "write",
            "save",
            "remove",
            "move",
            "borrow",
            "chmod",
            "touch",
            "open",
            "write late",
        ];
        let kind = *kinds.choose(&mut self.rng).unwrap();
        self.apply(kind, number, path);
    }

    pub fn apply(&mut self, kind: &str, number: usize, path: &Path) {
        let other = self.any_path();
        self.trace.push(format!("user of {number}: {kind} {path:?} {other:?}"));
        let disk = &mut self.disks[number];
        disk.unsynced = None;
        let file = disk.stat(path).filter(|of| !of.is_directory()).map(|of| of.id.inode);
        match (kind, file) {
            ("write", Some(inode)) => self.overwrite(number, inode),
            ("write" | "save" | "remove", _) => {
                let old = if kind == "write" { Vec::new() } else { disk.detach(path) };
                self.retire(number, old);
                for above in Vec::from_iter(path.ancestors().skip(1)).into_iter().rev() {
                    let _ = self.disks[number].create(above, FileKind::Directory, 0o755);
                }
                if kind != "remove"
                    && let Ok(inode) = self.disks[number].create(path, FileKind::Regular, 0o644)
                {
                    self.overwrite(number, inode);
                }
            }
            ("move", _) => {
                let replaced = disk.rename(path, &other).unwrap_or_default();
                self.retire(number, replaced);
            }
            ("borrow", Some(inode)) => {
                disk.detach(path);
                self.borrowed.push((number, path.into(), inode));
            }
            ("chmod", _) => drop(
                disk.inode(path)
                    .map(|inode| disk.change(inode).stat.mode ^= 1 << self.rng.random_range(0..6)),
            ),
            ("touch", Some(inode)) => _ = disk.write(inode, |_| ()),
            // In the cluster, such a write is the business of the trash.
            ("open", _) if number != CLUSTER => disk.open = file,
            _ => {
                if let Some(inode) =
                    disk.open.filter(|open| disk.names.values().any(|of| of == open))
                {
                    self.overwrite(number, inode);
                }
            }
        }
    }
}
