//! Notes where a directory changes while its entries are copied to another ministry.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use ministry_namespace::ChangeSet;
use ministry_types::{InodeId, mutant};
use parking_lot::Mutex;

/// Beyond this number of cookies a recording is void.
const COOKIES_MAX: usize = 1 << 20;

/// The running recordings. Each ends when its copy drops it.
#[derive(Default)]
pub struct EntryChanges(Mutex<Vec<Weak<ChangedEntries>>>);

/// The cookies of one directory that have changed since they were last taken.
pub struct ChangedEntries {
    pub directory: InodeId,
    /// `None`: they are unknown.
    cookies: Mutex<Option<BTreeSet<u64>>>,
}

impl EntryChanges {
    /// Begins a recording. It can miss the log entries that are being applied now.
    pub fn record(&self, directory: InodeId) -> Arc<ChangedEntries> {
        let new = Arc::new(ChangedEntries { directory, cookies: Some(BTreeSet::new()).into() });
        let mut all = self.0.lock();
        all.retain(|of| of.strong_count() > 0);
        all.push(Arc::downgrade(&new));
        new
    }

    /// Returns what each recording must add when the store has these writes.
    pub fn of(&self, changes: &ChangeSet<'_>) -> Vec<(Arc<ChangedEntries>, Vec<u64>)> {
        let with_cookies =
            |of: Arc<ChangedEntries>| (Arc::clone(&of), changes.cookies(of.directory));
        self.0.lock().iter().filter_map(Weak::upgrade).map(with_cookies).collect()
    }

    /// Makes all recordings void.
    pub fn stop(&self) {
        self.0
            .lock()
            .drain(..)
            .filter_map(|of| of.upgrade())
            .for_each(|of| *of.cookies.lock() = None);
    }
}

impl ChangedEntries {
    pub fn add(&self, new: Vec<u64>) {
        let mut cookies = self.cookies.lock();
        cookies.take_if(|all| all.len() + new.len() > COOKIES_MAX);
        if let Some(all) = cookies.as_mut().filter(|_| !mutant!("changed-entries-are-not-copied")) {
            all.extend(new);
        }
    }

    pub fn count(&self) -> usize {
        self.cookies.lock().as_ref().map_or(0, BTreeSet::len)
    }

    /// Takes at most so many. `None`: the recording is void.
    pub fn take(&self, max: usize) -> Option<Vec<u64>> {
        let mut cookies = self.cookies.lock();
        let all = cookies.as_mut()?;
        Some(std::iter::from_fn(|| all.pop_first()).take(max).collect())
    }
}
