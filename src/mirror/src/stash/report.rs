//! What a sync has done and found.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::scope::Scope;

/// Number of paths that a listing names.
const LISTED_MAX: usize = 1000;

/// Paths, each with a remark.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    /// The first of them.
    pub paths: BTreeMap<PathBuf, String>,
    further: u64,
}

impl Listing {
    /// Returns the number of all paths.
    pub fn count(&self) -> u64 {
        self.paths.len() as u64 + self.further
    }

    pub(super) fn add(&mut self, path: &Path, remark: &str) {
        match self.paths.len() < LISTED_MAX || self.paths.contains_key(path) {
            true => drop(self.paths.insert(path.to_owned(), remark.to_owned())),
            false => self.further += 1,
        }
    }

    fn outside(mut self, scope: &Scope) -> Listing {
        self.paths.retain(|path, _| !scope.covers(path));
        Listing { further: 0, ..self }
    }
}

/// The result of a sync. The counts leave directories out, except for renames.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Report {
    /// Files that the folder and the cluster have got, or whose attributes were set there.
    pub updated: [u64; 2],
    /// Files that were removed from the folder and from the cluster.
    pub removed: [u64; 2],
    /// Objects that were renamed instead of copied.
    pub renamed: u64,
    /// Removals that wait for [`super::Options::max_delete`].
    pub held_removals: u64,
    /// The base was dropped, so removed files may have returned.
    pub has_merged: bool,
    /// The conflict copies in the folder.
    pub conflicts: Listing,
    /// What could not sync, with the error.
    pub failed: Listing,
    /// What never syncs, with the reason.
    pub skipped: Listing,
    /// Local changes that were not to be pushed, with their kind.
    pub unsent: Listing,
}

impl Report {
    /// Forgets the paths that are only counted, because a scan will find them again.
    pub(super) fn recount(&mut self) {
        for listing in [&mut self.conflicts, &mut self.failed, &mut self.skipped, &mut self.unsent]
        {
            listing.further = 0;
        }
    }

    /// Returns the report with which a further round over this scope begins.
    pub(super) fn carried_into(self, scope: &Scope) -> Report {
        let [conflicts, failed, skipped, unsent] =
            [self.conflicts, self.failed, self.skipped, self.unsent].map(|of| of.outside(scope));
        Report { conflicts, failed, skipped, unsent, ..Report::default() }
    }
}
