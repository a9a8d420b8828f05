//! The files that a scan has found to differ. They wait until the pass has decided on its removals, because a change such as
//! `git gc` must not arrive without those.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use super::{BATCH_BYTES, BATCH_ENTRIES};
use crate::path_list::PathList;

/// The paths, by the number of such files that fill a batch.
#[derive(Default)]
pub struct Backlog(BTreeMap<usize, PathList>);

impl Backlog {
    pub fn add(&mut self, path: &Path, size: u64) {
        let fit = BATCH_BYTES / size.min(BATCH_BYTES).next_power_of_two();
        self.0.entry(BATCH_ENTRIES.min(fit as usize)).or_default().push(path);
    }

    /// Returns the batches, with the small files first. None has a path twice, although two scans may have found it.
    pub fn into_batches(self) -> impl Iterator<Item = Vec<PathBuf>> {
        self.0.into_iter().rev().flat_map(|(count, paths)| {
            let mut paths = paths.sorted();
            std::iter::from_fn(move || (!paths.is_empty()).then(|| paths.take(count)))
        })
    }
}
