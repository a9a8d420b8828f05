//! A compact list of names or paths, because a directory can have millions.

use std::ffi::CStr;
use std::path::{Path, PathBuf};

use crate::entry::{as_bytes, as_path};

/// A queue of paths in one allocation.
#[derive(Debug, Default)]
pub struct PathList {
    /// Each path ends with a NUL.
    bytes: Vec<u8>,
    starts: Vec<usize>,
    taken: usize,
}

impl PathList {
    pub(crate) fn push(&mut self, path: &Path) {
        self.starts.push(self.bytes.len());
        self.bytes.extend(as_bytes(path));
        self.bytes.push(0);
    }

    /// Sorts the names of a directory. A listing can repeat a name that is replaced meanwhile.
    pub(crate) fn sorted(mut self) -> PathList {
        self.starts.sort_unstable_by_key(|start| at(&self.bytes, *start));
        self.starts.dedup_by_key(|start| at(&self.bytes, *start));
        self
    }

    pub(crate) fn get(&self, position: usize) -> Option<&Path> {
        Some(as_path(at(&self.bytes, *self.starts.get(self.taken + position)?)))
    }

    pub(crate) fn pop(&mut self) -> Option<&Path> {
        let start = *self.starts.get(self.taken)?;
        self.taken += 1;
        Some(as_path(at(&self.bytes, start)))
    }

    /// Removes and returns up to so many of the first paths.
    pub(crate) fn take(&mut self, count: usize) -> Vec<PathBuf> {
        std::iter::from_fn(|| self.pop().map(Path::to_owned)).take(count).collect()
    }

    pub(crate) fn iter(&self) -> impl DoubleEndedIterator<Item = &Path> {
        self.starts[self.taken..].iter().map(|start| as_path(at(&self.bytes, *start)))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.taken == self.starts.len()
    }
}

fn at(bytes: &[u8], start: usize) -> &[u8] {
    CStr::from_bytes_until_nul(&bytes[start..]).expect("push adds a NUL").to_bytes()
}
