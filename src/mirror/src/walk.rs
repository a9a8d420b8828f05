//! Walks through a tree in the order of paths. Memory holds only the names of the directories on the present path.

use std::collections::VecDeque;
use std::io;
use std::path::{Path, PathBuf};

use crate::entry::{Entry, STATE_FOLDER, Stat, names, top};
use crate::error::{Error, Locate, Result};
use crate::path_list::PathList;
use crate::trees::Tree;

/// Number of names whose attributes are read in one call.
const STATS_AT_ONCE: usize = 128;

pub struct Walk<'a> {
    tree: &'a dyn Tree,
    first: Option<PathBuf>,
    levels: Vec<Level>,
    /// Mount points are returned, but not listed.
    pub one_file_system: bool,
    /// Nothing is passed over: the state of a mirror counts as a part of the tree, and what has vanished is an error.
    pub is_strict: bool,
}

struct Level {
    directory: PathBuf,
    names: PathList,
    fetched: VecDeque<(PathBuf, io::Result<Option<Stat>>)>,
}

pub fn vanished<T>(tree: &dyn Tree, path: &Path) -> Result<T> {
    Err(io::Error::from_raw_os_error(libc::ENOENT)).at(tree.name(), path)
}

impl<'a> Walk<'a> {
    /// Begins a walk over `path` and everything below it.
    pub fn new(tree: &'a dyn Tree, path: &Path) -> Walk<'a> {
        Walk {
            tree,
            first: Some(path.to_owned()),
            levels: Vec::new(),
            one_file_system: false,
            is_strict: false,
        }
    }

    /// Skips what is left below a directory on the present path.
    pub fn skip_below(&mut self, directory: &Path) {
        while self.levels.pop_if(|level| level.directory.starts_with(directory)).is_some() {}
    }

    /// Returns the next [bare](Entry::bare) entry. What has vanished is skipped. After an error, the walk continues
    /// behind the subtree that has failed.
    pub async fn next(&mut self) -> Result<Option<Entry>> {
        while let Some((path, stat)) = self.next_name().await? {
            match self.enter(&path, stat).await {
                Err(Error::Changed(_)) if path == top() => {
                    return Err(Error::Gone(self.tree.name().to_owned()));
                }
                Err(Error::Changed(_)) if self.is_strict => return vanished(self.tree, &path),
                Err(Error::Changed(_)) => {}
                stat => return Ok(Some(Entry::bare(path, stat?))),
            }
        }
        Ok(None)
    }

    async fn enter(&mut self, path: &Path, stat: Option<Stat>) -> Result<Stat> {
        let stat = stat.ok_or_else(|| Error::Changed(path.to_owned()))?;
        if stat.is_directory() && !(self.one_file_system && stat.is_other_file_system()) {
            let names = self.tree.list(path).await.at_live(self.tree.name(), path)?;
            self.levels.push(Level { directory: path.to_owned(), names, fetched: VecDeque::new() });
        }
        Ok(stat)
    }

    async fn next_name(&mut self) -> Result<Option<(PathBuf, Option<Stat>)>> {
        if let Some(path) = self.first.take() {
            return self.tree.stat(&path).await.map(|stat| Some((path, stat)));
        }
        while let Some(level) = self.levels.last_mut() {
            if let Some((path, stat)) = level.fetched.pop_front() {
                let stat = names(&path).map_err(io::Error::other).and(stat);
                return stat.at(self.tree.name(), &path).map(|stat| Some((path, stat)));
            }
            let paths = std::iter::from_fn(|| Some(level.directory.join(level.names.pop()?)));
            let mut paths = Vec::from_iter(paths.take(STATS_AT_ONCE));
            if paths.is_empty() {
                self.levels.pop();
                continue;
            }
            paths.retain(|path| self.is_strict || path != Path::new(STATE_FOLDER));
            let stats = self.tree.stat_all(&paths).await.at(self.tree.name(), &level.directory)?;
            level.fetched.extend(paths.into_iter().zip(stats));
        }
        Ok(None)
    }
}
