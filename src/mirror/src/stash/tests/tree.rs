//! A disk of the [`World`], as one stash sees it.

use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use ministry_types::FileKind;
use parking_lot::Mutex;
use rand::RngExt;
use rustix::io::Errno;

use super::world::{CLUSTER, Disk, World};
use crate::entry::{Entry, Stat, top};
use crate::path_list::PathList;
use crate::stash::names::STATE;
use crate::trees::{Call, Changes, File, Guard, Identity, New, Open, Setting, Tree};

#[derive(Clone)]
pub struct MemoryTree {
    world: Arc<Mutex<World>>,
    stash: usize,
    disk: usize,
    identity: Identity,
}

impl MemoryTree {
    pub fn new(world: &Arc<Mutex<World>>, stash: usize, disk: usize) -> MemoryTree {
        let identity = Identity {
            name: disk.to_string(),
            origin: String::new(),
            ancestry: Vec::new(),
            shown: Vec::new(),
            mount_point: None,
        };
        MemoryTree { world: world.clone(), stash, disk, identity }
    }

    fn call<'a, T>(
        &'a self,
        path: &'a Path,
        work: impl FnOnce(&mut Disk) -> io::Result<T> + Send + 'a,
    ) -> Call<'a, T> {
        self.call_with(1.0, path, work)
    }

    /// Users prefer the path of the call, where they can do most harm. `risk` multiplies the chances of an edit and a fault.
    fn call_with<'a, T>(
        &'a self,
        risk: f64,
        path: &'a Path,
        work: impl FnOnce(&mut Disk) -> io::Result<T> + Send + 'a,
    ) -> Call<'a, T> {
        Box::pin(async move {
            tokio::task::yield_now().await;
            let world = &mut *self.world.lock();
            if world.is_dead[self.stash] {
                return Err(Errno::TIMEDOUT.into());
            } else if world.rng.random_bool(risk * world.rates[0]) {
                let is_aimed = path != top() && !path.to_str().unwrap().contains(STATE);
                let (disk, path) = if is_aimed {
                    (self.disk, path.to_owned())
                } else {
                    (world.rng.random_range(0..3), world.any_path())
                };
                world.edit(disk, &path);
            }
            let disk = &mut world.disks[self.disk];
            disk.unsynced.take_if(|of| of.0 != self.stash);
            let result = work(disk);
            if world.rng.random_bool(risk * world.rates[1]) {
                world.crash(self.stash);
                return Err(Errno::TIMEDOUT.into());
            }
            result
        })
    }

    fn change_names<'a, T>(
        &'a self,
        what: String,
        path: &'a Path,
        work: impl FnOnce(&mut Disk) -> io::Result<T> + Send + 'a,
    ) -> Call<'a, T> {
        Box::pin(async move {
            let denied =
                self.world.lock().denied.clone().filter(|of| [self.stash, CLUSTER].contains(&of.0));
            assert!(
                denied.is_none_or(|of| !path.starts_with(of.1)),
                "{what} {path:?}, which one side cannot read"
            );
            let work = |disk: &mut Disk| {
                disk.unsynced.get_or_insert_with(|| (self.stash, disk.names.clone()));
                work(disk)
            };
            let result =
                self.call_with(if path.starts_with(STATE) { 1.0 } else { 15.0 }, path, work).await;
            self.world.lock().trace.push(format!(
                "{} on {}: {what} {path:?} {:?}",
                self.stash,
                self.disk,
                result.as_ref().err()
            ));
            result
        })
    }

    /// At times, one path cannot be read for a whole run.
    fn check(&self, path: &Path) -> io::Result<()> {
        let is_denied = self
            .world
            .lock()
            .denied
            .as_ref()
            .is_some_and(|of| of.0 == self.disk && path.starts_with(&of.1));
        if is_denied { Err(Errno::ACCESS.into()) } else { Ok(()) }
    }
}

impl Tree for MemoryTree {
    fn identity(&self) -> &Identity {
        &self.identity
    }

    fn stat_all<'a>(&'a self, paths: &'a [PathBuf]) -> Call<'a, Vec<io::Result<Option<Stat>>>> {
        let checked = Vec::from_iter(paths.iter().map(|path| self.check(path).map(|()| path)));
        self.call(paths.first().map_or(top(), |of| of), |disk| {
            Ok(checked.into_iter().map(|path| Ok(disk.stat(path?))).collect())
        })
    }

    fn describe<'a>(&'a self, path: &'a Path) -> Call<'a, Entry> {
        self.call(path, |disk| {
            Ok(Entry::bare(path.to_owned(), disk.stat(path).ok_or(Errno::NOENT)?))
        })
    }

    fn list<'a>(&'a self, path: &'a Path) -> Call<'a, PathList> {
        self.call(path, move |disk| {
            disk.stat(path).filter(Stat::is_directory).ok_or(Errno::NOENT)?;
            let mut list = PathList::default();
            disk.below(path)
                .filter(|of| of.parent() == Some(path))
                .for_each(|of| list.push(of.file_name().unwrap().as_ref()));
            Ok(list.sorted())
        })
    }

    fn open<'a>(&'a self, path: &'a Path, how: Open) -> Call<'a, Box<dyn File>> {
        self.call(path, move |disk| {
            let inode = if how == Open::Create {
                disk.create(path, FileKind::Regular, 0o600)
            } else {
                disk.inode(path)
            }?;
            Ok(Box::new(MemoryFile(self.clone(), path.into(), inode)) as Box<dyn File>)
        })
    }

    fn create<'a>(&'a self, path: &'a Path, new: New) -> Call<'a, ()> {
        let mode = if let New::DirectoryWith(mode) = new { mode } else { 0o700 };
        self.change_names("mkdir".into(), path, move |disk| {
            disk.create(path, FileKind::Directory, mode).map(drop)
        })
    }

    fn set<'a>(&'a self, path: &'a Path, settings: Vec<Setting>) -> Call<'a, ()> {
        self.call(path, |disk| {
            let stat = &mut disk.change(disk.inode(path)?).stat;
            for setting in settings {
                match setting {
                    Setting::Mode(mode) | Setting::FirstMode(mode) | Setting::ModeLike(mode, _) => {
                        stat.mode = mode
                    }
                    Setting::Mtime(time) => stat.mtime = time,
                    _ => unreachable!(),
                }
            }
            Ok(())
        })
    }

    fn link<'a>(&'a self, _: &'a Path, _: &'a Path) -> Call<'a, ()> {
        unreachable!()
    }

    fn rename<'a>(&'a self, from: &'a Path, to: &'a Path) -> Call<'a, ()> {
        self.change_names(format!("rename {from:?}"), to, |disk| disk.rename(from, to).map(drop))
    }

    fn rename_if<'a>(&'a self, from: &'a Path, to: &'a Path, guard: Guard) -> Call<'a, bool> {
        let aim = if to.starts_with(STATE) { from } else { to };
        self.change_names(format!("rename {from:?} {to:?} if"), aim, move |disk| {
            match (guard, disk.stat(to)) {
                (Guard::Exchange, None) => Err(Errno::NOENT.into()),
                (Guard::Exchange, _) => {
                    disk.rename(from, to).map(|old| disk.attach(from, old)).map(|()| true)
                }
                (Guard::Vacant, None) => disk.rename(from, to).map(|_| true),
                (Guard::Unchanged(seen), Some(found)) if seen == found && self.disk == CLUSTER => {
                    disk.rename(from, to).map(|_| true)
                }
                _ => Ok(false),
            }
        })
    }

    fn remove<'a>(&'a self, path: &'a Path) -> Call<'a, ()> {
        self.change_names("remove".into(), path, |disk| match disk.below(path).count() {
            0 => Err(Errno::NOENT.into()),
            1 => {
                disk.detach(path);
                Ok(())
            }
            _ => Err(Errno::NOTEMPTY.into()),
        })
    }

    fn remove_if<'a>(&'a self, path: &'a Path, seen: Stat) -> Call<'a, bool> {
        self.change_names("remove if".into(), path, move |disk| {
            let found = disk.stat(path).filter(|of| of.kind == seen.kind).ok_or(Errno::NOENT)?;
            let may = if seen.is_directory() {
                disk.below(path).count() == 1
            } else {
                found == seen && self.disk == CLUSTER
            };
            Ok(may && !disk.detach(path).is_empty())
        })
    }

    fn sync<'a>(&'a self, paths: &'a [PathBuf]) -> Call<'a, ()> {
        self.call(top(), move |disk| {
            disk.unsynced = None;
            for inode in paths.iter().filter_map(|path| disk.names.get(path)) {
                let object = disk.objects.get_mut(inode).unwrap();
                object.durable = object.content.clone();
            }
            Ok(())
        })
    }

    fn watch(&self) -> Call<'_, Changes> {
        unreachable!()
    }
}

struct MemoryFile(MemoryTree, PathBuf, u64);

impl MemoryFile {
    fn edit<'a>(&'a self, edit: impl FnOnce(&mut Vec<u8>) + Send + 'a) -> Call<'a, ()> {
        self.0.call(&self.1, |disk| {
            disk.write(self.2, edit);
            Ok(())
        })
    }
}

impl File for MemoryFile {
    fn stat(&self) -> Call<'_, Stat> {
        self.0.call(&self.1, |disk| Ok(disk.objects[&self.2].stat))
    }

    fn data(&self, offset: u64) -> Call<'_, Option<Range<u64>>> {
        Box::pin(
            async move { Ok(Some(offset..self.stat().await?.size).filter(|of| !of.is_empty())) },
        )
    }

    fn read(&self, range: Range<u64>) -> Call<'_, Bytes> {
        self.0.call(&self.1, move |disk| {
            let found = disk.objects[&self.2].content.get(range.start as usize..range.end as usize);
            Ok(Bytes::copy_from_slice(found.ok_or(io::ErrorKind::UnexpectedEof)?))
        })
    }

    fn write(&self, offset: u64, data: Bytes) -> Call<'_, ()> {
        self.edit(move |content| {
            content.resize(offset as usize, 0);
            content.extend(&data);
        })
    }

    fn copy<'a>(&'a self, from: &'a dyn File, range: Range<u64>) -> Call<'a, ()> {
        Box::pin(async move { self.write(range.start, from.read(range).await?).await })
    }

    fn resize(&self, size: u64) -> Call<'_, ()> {
        self.edit(move |content| content.resize(size as usize, 0))
    }

    fn flush(&self) -> Call<'_, ()> {
        self.0.call(&self.1, |_| Ok(()))
    }

    fn try_lock(&self) -> Call<'_, bool> {
        unreachable!()
    }

    fn unlock(&self) -> Call<'_, ()> {
        unreachable!()
    }
}
