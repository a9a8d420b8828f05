//! The recent requests of a ministry by directory, from which its minister offers candidates for a split.

mod candidates;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use ministry_types::InodeId;
use ministry_types::balance::SpreadKind;

pub use candidates::Tree;

/// The cost of a transaction between ministries, in changes of a journal.
pub(crate) const CROSSING_COST: u32 = 150;
const HALF_LIFE: Duration = Duration::from_secs(30);
const DIRECTORIES_MAX: usize = 4096;
/// Deeper directories count as their ancestor at this depth.
const DEPTH_MAX: usize = 64;
/// Number of sampled renames and links that are kept.
const PAIRS_MAX: usize = 512;
/// The load of a directory has ended if it has missed so many of the samples that it used to get.
const MISSED_MAX: u64 = 8;
/// A directory is not worth a split of its own if its load ends sooner.
const SHORT_LIFE: Duration = Duration::from_secs(120);

/// Numbers of reads and of writes.
pub type Requests = [f64; 2];

/// When a sample was taken.
#[derive(Debug, Clone, Copy, Default)]
struct Moment {
    /// Its number. A pause of all load does not advance it.
    sample: u64,
    time: Duration,
}

#[derive(Debug, Default)]
struct Directory {
    parent: Option<InodeId>,
    /// Without those of the subdirectories in the table.
    requests: Requests,
    /// The part of that from subdirectories for which the table had no room.
    folded: Requests,
    /// The samples in its whole subtree: their number, the first and the last.
    hits: u64,
    first: Moment,
    last: Moment,
}

impl Directory {
    fn has_ended(&self, now: Moment) -> bool {
        let (span, silence) = (self.last.sample - self.first.sample, now.sample - self.last.sample);
        self.hits >= 4 && now.time > self.last.time && silence * (self.hits - 1) > MISSED_MAX * span
    }

    fn is_short_lived(&self) -> bool {
        self.last.time - self.first.time < SHORT_LIFE
    }
}

/// Decaying request counts.
///
/// A *path* begins with a directory that cannot leave the ministry: the root, or one of another ministry. It is empty for
/// load that cannot move.
#[derive(Debug, Default)]
pub struct Popularity {
    directories: BTreeMap<InodeId, Directory>,
    immovable: Requests,
    samples: f64,
    now: Moment,
    /// The last changes that concern two directories, each with the number that it stands for.
    pairs: VecDeque<([Vec<InodeId>; 2], f64)>,
    /// The number of all such changes.
    paired: f64,
}

fn add(sum: &mut Requests, more: Requests) {
    *sum = [sum[0] + more[0], sum[1] + more[1]];
}

impl Popularity {
    /// Counts a sample that stands for these requests.
    pub fn add(&mut self, path: &[InodeId], requests: Requests) {
        let path = &path[..path.len().min(DEPTH_MAX)];
        if self.directories.len() + path.len() > DIRECTORIES_MAX {
            self.fold_cold_leaves();
        }
        self.samples += 1.0;
        self.now.sample += 1;
        let mut parent = None;
        for inode in path {
            let new = || Directory { first: self.now, ..Directory::default() };
            let directory = self.directories.entry(*inode).or_insert_with(new);
            (directory.parent, directory.last) = (parent.replace(*inode), self.now);
            directory.hits += 1;
        }
        let directory = parent.and_then(|inode| self.directories.get_mut(&inode));
        add(directory.map_or(&mut self.immovable, |of| &mut of.requests), requests);
    }

    /// Counts a sample of the renames and links. They are sampled apart, because one in a thousand changes matters.
    pub fn add_pair(&mut self, mut paths: [Vec<InodeId>; 2], changes: f64) {
        paths.iter_mut().for_each(|path| path.truncate(DEPTH_MAX));
        self.paired += changes;
        self.pairs.truncate(PAIRS_MAX - 1);
        self.pairs.push_front((paths, changes));
    }

    /// Makes room: the colder half of the leaves count as their parents from now on.
    fn fold_cold_leaves(&mut self) {
        while self.directories.len() + DEPTH_MAX > DIRECTORIES_MAX {
            let parents: BTreeSet<_> =
                self.directories.values().filter_map(|of| of.parent).collect();
            let leaves = self.directories.iter().filter(|(inode, _)| !parents.contains(inode));
            let mut leaves: Vec<(f64, InodeId)> =
                leaves.map(|(inode, of)| (of.requests.iter().sum(), *inode)).collect();
            leaves.sort_by(|a, b| a.0.total_cmp(&b.0));
            for (_, inode) in &leaves[..leaves.len().div_ceil(2)] {
                let Some(leaf) = self.directories.remove(inode) else { continue };
                match leaf.parent.and_then(|inode| self.directories.get_mut(&inode)) {
                    Some(parent) => {
                        add(&mut parent.requests, leaf.requests);
                        add(&mut parent.folded, leaf.requests);
                    }
                    None => add(&mut self.immovable, leaf.requests),
                }
            }
        }
    }

    /// Lets time pass.
    pub fn decay(&mut self, time: Duration) {
        let factor = 0.5_f64.powf(time.div_duration_f64(HALF_LIFE));
        let requests =
            self.directories.values_mut().flat_map(|of| [&mut of.requests, &mut of.folded]);
        let pairs = self.pairs.iter_mut().map(|(_, changes)| changes);
        let counts = requests.chain([&mut self.immovable]).flatten().chain(pairs);
        counts.chain([&mut self.samples, &mut self.paired]).for_each(|count| *count *= factor);
        self.now.time += time;
        if self.samples < 1.0 {
            *self = Popularity::default();
        }
    }

    /// Returns whether no sample counts.
    pub fn is_empty(&self) -> bool {
        self.samples == 0.0
    }

    /// Forgets the directories that have left the ministry.
    pub fn retain(&mut self, is_here: impl Fn(InodeId) -> bool) {
        self.directories.retain(|inode, of| of.parent.is_none() || is_here(*inode));
    }

    /// Returns whether the samples show enough to move a subdirectory of a spread directory. Copying a job that will soon
    /// end costs more than it saves.
    pub fn is_worth_moving(&self, directory: InodeId, kind: SpreadKind) -> bool {
        let is_lasting = |of: &Directory| kind != SpreadKind::ShortLived || !of.is_short_lived();
        self.directories.get(&directory).is_some_and(|of| of.hits > 1 && is_lasting(of))
    }
}
