//! Tables of the 64-bit handles that the kernel has open.
//!
//! # Invariants
//!
//! A handle number is never reused, so a late request on a closed handle fails instead of reaching
//! another file. The number of open handles is limited.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use fuser::FileHandle as Number;
use ministry_client::{FileHandle, Region};
use ministry_types::limits::OPEN_FILES_MAX;
use ministry_types::{Caller, InodeId};
use parking_lot::Mutex;

use crate::directory::Position;
use crate::failure::MountFailure;

/// An open file.
#[derive(Debug)]
pub(crate) struct OpenFile {
    /// The handle of the client.
    pub(crate) file: FileHandle,
    /// Whether its changes must be durable at once (`O_SYNC`, `O_DSYNC`).
    pub(crate) synchronous: bool,
    /// Whether a write through it has failed since the last change of the size through it.
    pub(crate) has_failed_write: AtomicBool,
    /// The regions that were announced through it.
    pub(crate) regions: Mutex<Vec<Region>>,
}

/// An open directory.
#[derive(Debug)]
pub(crate) struct OpenDirectory {
    pub(crate) inode: InodeId,
    /// The user who opened it. The permission to read it was checked then.
    pub(crate) opener: Caller,
    /// Entries that were fetched and not yet listed.
    pub(crate) position: Position,
    /// Keeps it at the minister after its removal.
    pub(crate) _hold: Option<ministry_client::Hold>,
}

/// Table of one kind of handle.
#[derive(Debug)]
pub(crate) struct Handles<T> {
    table: Mutex<Table<T>>,
}

#[derive(Debug)]
struct Table<T> {
    last: u64,
    open: HashMap<u64, Arc<T>>,
}

impl<T> Default for Handles<T> {
    fn default() -> Handles<T> {
        Handles { table: Mutex::new(Table { last: 0, open: HashMap::new() }) }
    }
}

impl<T> Handles<T> {
    /// Adds a handle, and returns its number.
    pub(crate) fn insert(&self, value: T) -> Result<Number, MountFailure> {
        let mut table = self.table.lock();
        if table.open.len() >= OPEN_FILES_MAX {
            return Err(MountFailure::TooManyOpen);
        }
        table.last += 1;
        let number = table.last;
        let previous = table.open.insert(number, Arc::new(value));
        assert!(previous.is_none(), "a handle number is used once");
        Ok(Number(number))
    }

    /// Returns the handle with this number.
    pub(crate) fn get(&self, number: Number) -> Result<Arc<T>, MountFailure> {
        self.table.lock().open.get(&number.0).cloned().ok_or(MountFailure::BadHandle)
    }

    /// Returns any handle that `will_do` accepts.
    pub(crate) fn find(&self, will_do: impl Fn(&T) -> bool) -> Option<Arc<T>> {
        self.table.lock().open.values().find(|value| will_do(value)).cloned()
    }

    /// Closes a handle.
    pub(crate) fn remove(&self, number: Number) -> Result<Arc<T>, MountFailure> {
        self.table.lock().open.remove(&number.0).ok_or(MountFailure::BadHandle)
    }

    /// Closes all handles, because the kernel does not always close each of them when a mount ends.
    pub(crate) fn drain(&self) -> Vec<Arc<T>> {
        self.table.lock().open.drain().map(|(_, value)| value).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_closed_number_never_comes_back() {
        let handles = Handles::default();
        let first = handles.insert("first").unwrap();
        assert_eq!(handles.get(first).as_deref(), Ok(&"first"));
        assert_eq!(handles.remove(first).as_deref(), Ok(&"first"));
        let second = handles.insert("second").unwrap();
        assert_ne!(first, second);
        assert_eq!(handles.get(first), Err(MountFailure::BadHandle));
        assert_eq!(handles.remove(first), Err(MountFailure::BadHandle));
        assert_eq!(handles.find(|value| *value == "second").as_deref(), Some(&"second"));
        assert_eq!(handles.drain().len(), 1);
        assert_eq!(handles.get(second), Err(MountFailure::BadHandle));
    }

    #[test]
    fn one_file_too_many_is_enfile_until_another_is_closed() {
        let handles = Handles::default();
        let numbers: Vec<_> = (0..OPEN_FILES_MAX).map(|_| handles.insert(()).unwrap()).collect();
        let refused = handles.insert(()).unwrap_err();
        assert_eq!(crate::failure::Failure::from(refused).errno().code(), libc::ENFILE);
        handles.remove(numbers[7]).unwrap();
        handles.insert(()).unwrap();
        assert_eq!(handles.insert(()), Err(MountFailure::TooManyOpen));
    }
}
