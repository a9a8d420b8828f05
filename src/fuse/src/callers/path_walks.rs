//! Remembers the lookup that each thread has just made, for [`crate::adapter::removed`] and [`crate::adapter::rename_races`].
//!
//! Unless the kernel caches the name, a call that reaches an inode by its name sends a lookup right before its own request.
//!
//! # Invariants
//!
//! Removing an entry is safe: the call then sees the removed inode, as it may on a local disk.

use std::collections::HashMap;

use ministry_types::{Attributes, InodeId};
use parking_lot::Mutex;

use crate::callers::caller_thread::CallId;
use crate::callers::unseen_lookups::UnseenLookups;

/// Maximum number of entries. One stays behind if a thread exits after a lookup.
const WALKS_MAX: usize = 4_096;

/// The path walks under way, by thread.
#[derive(Debug, Default)]
pub(crate) struct PathWalks {
    threads: Mutex<HashMap<u32, Walk>>,
    pub(crate) unseen: UnseenLookups,
}

/// A name with its directory.
pub(crate) type Name = (InodeId, Vec<u8>);

/// What a thread was told about an object that has moved between two of its lookups.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Race {
    #[default]
    None,
    Refused,
    RefusedTwice,
    /// It has found the old name again since.
    Retried,
}

/// The path walk before a request.
#[derive(Debug, Default)]
pub(crate) struct Walk {
    found: Option<Attributes>,
    /// The object that was found before that one.
    earlier: Option<InodeId>,
    /// The name of `found`, unless a later lookup has failed.
    name: Option<Name>,
    /// That name, and the one whose lookup has failed next. If that was a revalidation, the kernel looks it up again.
    before_failure: Option<(Name, Name)>,
    /// The old name in the last race.
    race: Option<(Name, Race)>,
    /// Whether it follows an `ESTALE`. The kernel retries only once.
    pub(crate) is_retry: bool,
    /// The call that has got it. Only recorded behind gates.
    pub(crate) refused_call: Option<CallId>,
    /// The directory of its last lookup, if that has failed. Only recorded behind gates.
    pub(crate) missed_in: Option<InodeId>,
}

impl Walk {
    /// Returns the last objects that were found, the newest first.
    pub(crate) fn objects(&self) -> impl Iterator<Item = InodeId> {
        self.found.iter().map(|found| found.inode).chain(self.earlier)
    }

    /// Returns whether another `ESTALE` could reach the program.
    pub(crate) fn may_be_retry(&self) -> bool {
        self.is_retry || self.race.is_some()
    }

    /// Returns the reply to the last lookup, if that found this inode.
    pub(crate) fn found(&self, inode: InodeId) -> Option<&Attributes> {
        self.found.as_ref().filter(|found| found.inode == inode)
    }
}

impl PathWalks {
    /// Records the reply to a lookup.
    pub(crate) fn found(&self, thread: u32, name: Name, attributes: &Attributes) {
        self.update(thread, |walk| {
            if let Some((_, race)) = walk.race.as_mut().filter(|(source, _)| *source == name) {
                *race = Race::Retried;
            }
            let earlier = walk.objects().find(|inode| *inode != attributes.inode);
            (walk.earlier, walk.missed_in, walk.before_failure) = (earlier, None, None);
            (walk.found, walk.name) = (Some(attributes.clone()), Some(name));
        });
    }

    /// Records a lookup that has found nothing.
    pub(crate) fn failed(&self, thread: u32, name: Name) {
        if let Some(walk) = self.threads.lock().get_mut(&thread) {
            walk.before_failure = walk.name.take().map(|found| (found, name));
        }
    }

    /// Records a name that the kernel caches.
    pub(crate) fn missed(&self, thread: u32) {
        self.threads.lock().entry(thread).and_modify(|walk| walk.name = None);
    }

    /// Records [`Walk::missed_in`].
    pub(crate) fn missed_in(&self, thread: u32, directory: InodeId) {
        self.update(thread, |walk| walk.missed_in = Some(directory));
    }

    /// Returns the name in the last lookup of a thread, if that found this inode under another name.
    pub(crate) fn other_name(
        &self,
        thread: u32,
        name: &Name,
        inode: InodeId,
    ) -> Option<(Name, Race)> {
        let threads = self.threads.lock();
        let walk = threads.get(&thread).filter(|walk| walk.found(inode).is_some())?;
        let repeated = walk.before_failure.as_ref().filter(|(_, failed)| failed == name);
        let other = walk
            .name
            .as_ref()
            .or(repeated.map(|(found, _)| found))
            .filter(|other| *other != name && other.1 != b".." && name.1 != b"..")?;
        let race = walk.race.as_ref().filter(|(source, _)| source == other);
        Some((other.clone(), race.map_or(Race::None, |(_, race)| *race)))
    }

    /// Records that a lookup is refused, because its object has just had the name `source`.
    pub(crate) fn refused(&self, thread: u32, source: Name, race: Race) {
        self.update(thread, |walk| (walk.race, walk.before_failure) = (Some((source, race)), None));
    }

    /// Records that the thread gets `ESTALE`, and will walk its path again.
    pub(crate) fn expect_retry(&self, thread: u32, call: Option<CallId>) {
        self.update(thread, |walk| (walk.is_retry, walk.refused_call) = (true, call));
    }

    /// As [`Walk::may_be_retry`].
    pub(crate) fn may_be_retry(&self, thread: u32) -> bool {
        self.threads.lock().get(&thread).is_some_and(Walk::may_be_retry)
    }

    /// Returns [`Walk::is_retry`].
    pub(crate) fn is_retry(&self, thread: u32) -> bool {
        self.threads.lock().get(&thread).is_some_and(|walk| walk.is_retry)
    }

    /// Ends the walk of a thread, and returns it.
    pub(crate) fn end(&self, thread: u32) -> Walk {
        self.threads.lock().remove(&thread).unwrap_or_default()
    }

    /// Records that the kernel checks a directory, as it does within a path walk. So a retry goes on.
    pub(crate) fn pass_directory(&self, thread: u32) -> Walk {
        let walk = self.end(thread);
        if walk.may_be_retry() {
            self.update(thread, |next| {
                next.race = walk.race.clone();
                (next.is_retry, next.refused_call) = (walk.is_retry, walk.refused_call);
            });
        }
        walk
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
