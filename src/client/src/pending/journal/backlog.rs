//! The changes of a journal that are not in the log yet, and the bounds on what a crash loses.

use std::collections::VecDeque;

use bytes::Bytes;
use ministry_namespace::Affected;
use ministry_transport::trace::Origin;
use ministry_types::operations::{JournalStep, Operation, Preconditions};
use ministry_types::{FsError, InodeId};
use tokio::time::Instant;

use crate::losses::Loss;
use crate::pending::backlog_age_max;
use crate::pending::spool::{Leftover, Record, Spooled};

/// Maximum number of changes in one request.
pub(crate) const STEPS_AT_ONCE: usize = 256;
/// Maximum size of the changes in one request, well below the largest command.
const BYTES_AT_ONCE: usize = 256 << 10;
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
    /// Its copy in the spool.
    pub spooled: Option<Spooled>,
}

/// Returns the bytes that a step writes.
pub(super) fn data_of(step: &JournalStep) -> Option<Bytes> {
    match &step.operation {
        Operation::Put { data, .. }
        | Operation::WriteInline { data, .. }
        | Operation::WriteStaged { data, .. } => Some(data.clone()),
        _ => None,
    }
}

/// Returns the first steps, as far as they fit into one request.
pub(crate) fn fitting_steps<'a>(
    steps: impl Iterator<Item = &'a JournalStep>,
) -> impl Iterator<Item = &'a JournalStep> {
    let mut bytes = 0;
    steps.take(STEPS_AT_ONCE).take_while(move |step| {
        let is_first = bytes == 0;
        bytes += step.bytes();
        is_first || bytes <= BYTES_AT_ONCE
    })
}

impl Entry {
    /// Returns what programs must be told if a step about these objects is not applied.
    pub fn losses(step: &JournalStep, objects: Objects) -> impl Iterator<Item = Loss> {
        let names = Affected::names(&step.operation);
        let is_of_content = names.is_empty() || step.number.is_some();
        let of_objects = objects.into_iter().chain([step.number]).flatten().map(move |inode| {
            if is_of_content { Loss::Data(inode, FsError::Damaged) } else { Loss::Object(inode) }
        });
        let of_names = names.into_iter().map(|(directory, _)| Loss::Names(Some(directory)));
        of_objects.chain(of_names).chain([Loss::Names(None)])
    }
}

impl From<Leftover> for Entry {
    fn from(Leftover { record, spooled, .. }: Leftover) -> Entry {
        let Record { step, preconditions, objects, offset, .. } = record;
        let (data, spooled) = (data_of(&step).map(|data| (offset, data)), Some(spooled));
        let (origin, made) = (Origin::default(), Instant::now());
        Entry { step, preconditions, origin, made, objects, data, spooled }
    }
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

    /// Removes the changes that are in the log.
    pub fn remove_first(&mut self, count: usize) {
        self.entries.drain(..count).filter_map(|entry| entry.spooled).for_each(Spooled::release);
    }

    pub fn iter(&self) -> impl Iterator<Item = &JournalStep> {
        self.entries.iter().map(|entry| &entry.step)
    }

    pub fn iter_mut(&mut self) -> impl Iterator<Item = &mut JournalStep> {
        self.entries.iter_mut().map(|entry| &mut entry.step)
    }

    pub fn origins(&self) -> impl Iterator<Item = Origin> {
        self.entries.iter().map(|entry| entry.origin)
    }
}
