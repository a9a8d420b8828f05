//! The directories of the model, and what each minister learns about them from samples.

use std::collections::BTreeMap;
use std::time::Duration;

use ministry_types::balance::{Candidate, Holder, Spreads, bucket_of};
use ministry_types::load::LOAD_INTERVAL;
use ministry_types::{InodeId, MinistryId};
use rand::distr::Distribution;
use rand::distr::weighted::WeightedIndex;
use rand::rngs::SmallRng;

use crate::popularity::{Popularity, Tree};
use crate::workload::{Demand, Workload};

/// The samples that a minister takes of one kind of request in a round.
const SAMPLES: usize = 160;
/// The samples of each directory in a count of sizes.
const SIZE_SAMPLES: usize = 32;
const PARENT: InodeId = InodeId::ROOT;

#[derive(Debug)]
struct Directory {
    inode: InodeId,
    owner: MinistryId,
    peak: Demand,
    demand: Demand,
}

/// The directories of a ministry.
#[derive(Debug, Default)]
pub(super) struct Holding {
    pub directories: Vec<usize>,
    pub demand: Demand,
}

/// All directories. They are siblings.
#[derive(Debug)]
pub(super) struct Directories {
    workload: Workload,
    all: Vec<Directory>,
    spreads: Spreads,
    pub holdings: BTreeMap<MinistryId, Holding>,
}

impl Directories {
    pub fn new(workload: Workload, peaks: Vec<Demand>) -> Directories {
        let new = |peak| Directory { inode: PARENT, owner: MinistryId::ROOT, peak, demand: peak };
        let all = peaks.into_iter().map(new).collect();
        Directories { workload, all, spreads: Spreads::default(), holdings: BTreeMap::new() }
    }

    pub fn demands(&self) -> impl Iterator<Item = Demand> {
        self.all.iter().map(|directory| directory.demand)
    }

    /// Returns the owners of the first two directories, if they differ.
    pub fn border(&self) -> Option<[MinistryId; 2]> {
        Some([self.all.first()?.owner, self.all.get(1)?.owner]).filter(|[a, b]| a != b)
    }

    /// Sets the demands of a time, and replaces finished jobs.
    pub fn advance(&mut self, time: Duration) {
        let (count, spread) = (self.all.len() as u64, self.spreads.all().get(&PARENT));
        for (index, directory) in self.all.iter_mut().enumerate() {
            let (level, Demand { read, write }) =
                (self.workload.level(index, time), directory.peak);
            directory.demand = Demand { read: read * level, write: write * level };
            let inode = InodeId(2 + index as u64 + count * self.workload.generation(index, time));
            if std::mem::replace(&mut directory.inode, inode) != inode {
                directory.owner =
                    match spread.map(|of| of.holder(bucket_of(inode), MinistryId::ROOT)) {
                        Some(Holder::Ministry(holder)) => holder,
                        _ => MinistryId::ROOT,
                    };
            }
        }
        self.sum_up();
    }

    fn sum_up(&mut self) {
        self.holdings.values_mut().for_each(|holding| *holding = Holding::default());
        for (index, Directory { owner, demand, .. }) in self.all.iter().enumerate() {
            let holding = self.holdings.entry(*owner).or_default();
            holding.directories.push(index);
            holding.demand.read += demand.read;
            holding.demand.write += demand.write;
        }
    }

    /// Returns the directories of a part of a ministry, or all of them.
    pub fn select(&self, source: MinistryId, part: Option<&Candidate>) -> Vec<usize> {
        let moves = |at: &usize| part.is_none_or(|part| part.moves(&[PARENT, self.all[*at].inode]));
        self.holdings[&source].directories.iter().copied().filter(moves).collect()
    }

    /// Moves a part of a ministry, or merges it.
    pub fn migrate(&mut self, source: MinistryId, target: MinistryId, part: Option<&Candidate>) {
        self.select(source, part).into_iter().for_each(|at| self.all[at].owner = target);
        match part {
            Some(part) => part.buckets.iter().for_each(|it| self.spreads.assign(it, "/", target)),
            None => {
                self.spreads.bequeath(source, target, |_| target == MinistryId::ROOT);
                self.holdings.remove(&source);
            }
        }
        self.sum_up();
    }

    /// Adds the samples of a round.
    pub fn sample(
        &self,
        id: MinistryId,
        time: Duration,
        into: &mut Popularity,
        random: &mut SmallRng,
    ) {
        let Holding { directories, demand } = &self.holdings[&id];
        into.decay(LOAD_INTERVAL);
        let loads = directories.iter().map(|at| self.all[*at].demand.total());
        let Ok(loads) = WeightedIndex::new(loads) else { return };
        for at in loads.sample_iter(random).take(SAMPLES) {
            into.add(
                &[PARENT, self.all[directories[at]].inode],
                [0.0, demand.total() / SAMPLES as f64],
            );
        }
        let renames = self.workload.renames(time) * demand.total();
        if renames > 0.0 && self.border().is_none() {
            into.add_pair([0, 1].map(|at| vec![PARENT, self.all[at].inode]), renames);
        }
    }

    /// Returns the samples of a count of sizes.
    pub fn count(&self, id: MinistryId) -> Popularity {
        let mut sizes = Popularity::default();
        for at in &self.holdings[&id].directories {
            (0..SIZE_SAMPLES).for_each(|_| sizes.add(&[PARENT, self.all[*at].inode], [0.0, 1.0]));
        }
        sizes
    }

    pub fn candidates(&self, id: MinistryId, samples: &Popularity) -> Vec<Candidate> {
        let mut found = samples.candidates(0.0, &Part { directories: self, id });
        for Candidate { subtrees, buckets, .. } in &mut found {
            subtrees.path =
                buckets.as_ref().map_or(format!("/{}", subtrees.roots[0]), |_| "/".to_owned());
        }
        found
    }
}

/// The directories as one minister sees them.
struct Part<'a> {
    directories: &'a Directories,
    id: MinistryId,
}

impl Tree for Part<'_> {
    fn exists(&self, _: InodeId) -> bool {
        true
    }

    fn is_spread(&self, directory: InodeId) -> bool {
        self.directories.spreads.all().contains_key(&directory)
    }

    fn buckets(&self, directory: InodeId) -> Vec<usize> {
        self.directories.spreads.held(directory, MinistryId::ROOT, self.id)
    }

    fn is_scattered(&self, _: &Candidate) -> bool {
        self.directories.workload == Workload::ContentStore
    }
}
