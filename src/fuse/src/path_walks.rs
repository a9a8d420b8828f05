//! Remembers the lookup that each thread has just made, for [`crate::removed`].
//!
//! The kernel caches no names. So a call that reaches an inode by its name sends a lookup right before its own request.
//!
//! # Invariants
//!
//! Removing an entry is safe: the call then sees the removed inode, as it may on a local disk.

use std::collections::HashMap;

use ministry_types::{Attributes, InodeId};
use parking_lot::Mutex;

/// Maximum number of entries. One stays behind if a thread exits after a lookup.
const WALKS_MAX: usize = 4_096;

/// The path walks under way, by thread.
#[derive(Debug, Default)]
pub(crate) struct PathWalks {
    threads: Mutex<HashMap<u32, Walk>>,
}

/// The path walk before a request.
#[derive(Debug, Default)]
pub(crate) struct Walk {
    found: Option<Attributes>,
    /// Whether it follows an `ESTALE`. The kernel retries only once.
    pub(crate) is_retry: bool,
}

impl Walk {
    /// Returns the reply to the last lookup, if that found this inode.
    pub(crate) fn found(&self, inode: InodeId) -> Option<&Attributes> {
        self.found.as_ref().filter(|found| found.inode == inode)
    }
}

impl PathWalks {
    /// Records the reply to a lookup.
    pub(crate) fn found(&self, thread: u32, attributes: &Attributes) {
        self.update(thread, |walk| walk.found = Some(attributes.clone()));
    }

    /// Records that the thread gets `ESTALE`, and will walk its path again.
    pub(crate) fn expect_retry(&self, thread: u32) {
        self.update(thread, |walk| walk.is_retry = true);
    }

    /// Ends the walk of a thread, and returns it.
    pub(crate) fn end(&self, thread: u32) -> Walk {
        self.threads.lock().remove(&thread).unwrap_or_default()
    }

    fn update(&self, thread: u32, change: impl FnOnce(&mut Walk)) {
        let mut threads = self.threads.lock();
        if threads.len() >= WALKS_MAX {
            let retries = threads.drain().filter(|(_, walk)| walk.is_retry);
            *threads = retries.take(WALKS_MAX / 2).collect();
        }
        change(threads.entry(thread).or_default());
    }
}
