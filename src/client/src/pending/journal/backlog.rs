//! The changes of a journal that are not in the log yet, and the bounds on what a crash loses.

use std::collections::VecDeque;

use bytes::Bytes;
use ministry_transport::trace::Origin;
use ministry_types::InodeId;
use ministry_types::operations::{JournalStep, Preconditions};
use tokio::time::Instant;

use crate::pending::backlog_age_max;

/// Maximum number of changes in one request.
pub(super) const STEPS_AT_ONCE: usize = 256;
/// One request under way, and the next. More would not raise the rate, but only the loss.
const STEPS_MAX: usize = 2 * STEPS_AT_ONCE;

/// Changes in their order.
#[derive(Debug, Default)]
pub(super) struct Backlog {
    entries: VecDeque<Entry>,
}

/// One change.
#[derive(Debug)]
pub(crate) struct Entry {
    pub step: JournalStep,
    pub(super) preconditions: Preconditions,
    /// The call that made it.
    pub(super) origin: Origin,
    pub(super) made: Instant,
    pub objects: Objects,
    /// What it has written, with the offset. A staged step loses its data when storage has that.
    pub data: Option<(u64, Bytes)>,
}

/// What a change is about, apart from the directories of its names.
pub(crate) type Objects = [Option<InodeId>; 2];

impl Backlog {
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns whether a further change must wait.
    pub fn is_full(&self, now: Instant) -> bool {
        self.len() >= STEPS_MAX || self.oldest().is_some_and(|made| now >= made + backlog_age_max())
    }

    /// Returns when the first change was made.
    pub fn oldest(&self) -> Option<Instant> {
        self.entries.front().map(|entry| entry.made)
    }

    pub fn push(&mut self, entry: Entry) {
        self.entries.push_back(entry);
    }

    pub fn take_all(&mut self) -> Vec<Entry> {
        self.entries.drain(..).collect()
    }

    pub fn preconditions(&self) -> impl Iterator<Item = &Preconditions> {
        self.entries.iter().map(|entry| &entry.preconditions)
    }

    pub fn remove_first(&mut self, count: usize) {
        self.entries.drain(..count);
    }

    pub fn iter(&self) -> impl Iterator<Item = &JournalStep> {
        self.entries.iter().map(|entry| &entry.step)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut JournalStep> {
        self.entries.iter_mut().map(|entry| &mut entry.step)
    }

    pub fn objects(&self) -> impl DoubleEndedIterator<Item = (&JournalStep, Objects)> {
        self.entries.iter().map(|entry| (&entry.step, entry.objects))
    }

    pub fn origins(&self) -> impl Iterator<Item = Origin> {
        self.entries.iter().map(|entry| entry.origin)
    }
}
