//! The loads that clients put on the directories of a modelled cluster.

use std::f64::consts::TAU;
use std::str::FromStr;
use std::time::Duration;

use ministry_types::limits::MINISTRY_MEMBERS;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

const DIRECTORIES_PER_NODE: usize = 8;
/// The load of all ordinary directories at their ministers, for each node of the cluster.
const LOAD_PER_NODE: f64 = 0.3;
/// The load of the busiest of them. One above a node could not be balanced.
const DIRECTORY_LOAD_MAX: f64 = 0.6;
/// A directory that many clients read. It needs added clerks.
const POPULAR: Demand = Demand { read: 2.5, write: 0.1 };
const NODES_PER_POPULAR: usize = 30;
/// Time after which the other half of the directories is busy. It is between the default of
/// `shrink-after` and the ban on reversals, where it tempts the policy most.
const ALTERNATION: Duration = Duration::from_secs(20 * 60);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// A pattern of load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workload {
    /// Constant, and distributed by Zipf's law.
    Zipf,
    /// Two halves of the directories take turns.
    Alternating,
    /// Rises from nothing at midnight to its peak at noon.
    Daily,
    /// All in one directory, and mostly reads.
    OneDirectory,
    /// Little CPU time, but the log saturates the disks.
    SlowDisks,
    /// Little load, but within a day the metadata grows to two thirds of what all disks hold.
    Growing,
    /// As [`Workload::Zipf`], for 20 of every 30 seconds.
    Bursts,
    /// Two trees, with a rename between them in every 60 changes.
    Renames,
    /// The same, but the renames begin after ten minutes.
    LateRenames,
    /// Evenly in 3,000 directories.
    Homes,
    /// In twelve directories, each of which has a successor after ten seconds.
    Jobs,
    /// In two directories whose files were made elsewhere, so that their inode numbers alternate.
    ContentStore,
}

impl Workload {
    /// All patterns.
    pub const ALL: [Workload; 12] = [
        Workload::Zipf,
        Workload::Alternating,
        Workload::Daily,
        Workload::OneDirectory,
        Workload::SlowDisks,
        Workload::Growing,
        Workload::Bursts,
        Workload::Renames,
        Workload::LateRenames,
        Workload::Homes,
        Workload::Jobs,
        Workload::ContentStore,
    ];

    /// Returns its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            Workload::Zipf => "zipf",
            Workload::Alternating => "alternating",
            Workload::Daily => "daily",
            Workload::OneDirectory => "one-directory",
            Workload::SlowDisks => "slow-disks",
            Workload::Growing => "growing",
            Workload::Bursts => "bursts",
            Workload::Renames => "renames",
            Workload::LateRenames => "late-renames",
            Workload::Homes => "homes",
            Workload::Jobs => "jobs",
            Workload::ContentStore => "content-store",
        }
    }

    /// Returns the highest demand of each directory.
    pub(crate) fn peaks(self, nodes: usize, random: &mut SmallRng) -> Vec<Demand> {
        let even = |count, load: f64| vec![Demand { read: 0.0, write: load / count as f64 }; count];
        match self {
            Workload::OneDirectory => vec![POPULAR],
            Workload::SlowDisks | Workload::Growing => even(nodes * DIRECTORIES_PER_NODE, 0.08),
            Workload::Renames | Workload::LateRenames | Workload::ContentStore => even(2, 1.0),
            Workload::Homes => even(3000, 1.9),
            Workload::Jobs => even(12, 1.9),
            _ => Workload::zipf(nodes, random),
        }
    }

    /// Returns the time for which the demand stays the same.
    pub(crate) fn step(self) -> Duration {
        Duration::from_secs(if matches!(self, Workload::Bursts | Workload::Jobs) { 5 } else { 60 })
    }

    /// Returns how many predecessors a directory has had.
    pub(crate) fn generation(self, directory: usize, time: Duration) -> u64 {
        if self == Workload::Jobs { (time.as_secs() + directory as u64 % 2 * 5) / 10 } else { 0 }
    }

    /// Returns the part of the changes that are renames between the first two directories.
    pub(crate) fn renames(self, time: Duration) -> f64 {
        let is_late = self == Workload::LateRenames && time.as_secs() >= 600;
        if self == Workload::Renames || is_late { 1.0 / 60.0 } else { 0.0 }
    }

    /// Returns what a write costs the disk of each member, by its CPU time at the minister.
    pub(crate) fn disk_cost(self) -> f64 {
        if self == Workload::SlowDisks { 18.0 } else { 0.05 }
    }

    /// Returns the size of a node's disk.
    pub(crate) fn disk_bytes(self) -> u64 {
        if self == Workload::Growing { 4 << 30 } else { 1 << 40 }
    }

    /// Returns the size of each directory.
    pub(crate) fn directory_bytes(self, time: Duration) -> u64 {
        let full = self.disk_bytes() / (MINISTRY_MEMBERS * DIRECTORIES_PER_NODE) as u64;
        match self {
            Workload::Growing => full * 2 / 3 * time.min(DAY).as_secs() / DAY.as_secs(),
            _ => 1 << 20,
        }
    }

    fn zipf(nodes: usize, random: &mut SmallRng) -> Vec<Demand> {
        let ranks = 1..=nodes * DIRECTORIES_PER_NODE;
        let mut weights_left: f64 = ranks.clone().map(|rank| 1.0 / rank as f64).sum();
        let mut load_left = (LOAD_PER_NODE * nodes as f64).max(1.5);
        let peaks = ranks.map(|rank| {
            let weight = 1.0 / rank as f64;
            let load = (load_left * weight / weights_left).min(DIRECTORY_LOAD_MAX);
            (load_left, weights_left) = (load_left - load, weights_left - weight);
            let read = load * random.random_range(0.0..0.6);
            Demand { read, write: load - read }
        });
        let mut peaks: Vec<_> = peaks.collect();
        peaks.extend(std::iter::repeat_n(POPULAR, nodes / NODES_PER_POPULAR));
        peaks.shuffle(random);
        peaks
    }

    /// Returns the part of its peak that a directory has at a time.
    pub(crate) fn level(self, directory: usize, time: Duration) -> f64 {
        match self {
            Workload::Alternating => {
                ((time.as_secs() / ALTERNATION.as_secs() + directory as u64) % 2) as f64
            }
            Workload::Daily => (1.0 - (TAU * time.div_duration_f64(DAY)).cos()) / 2.0,
            Workload::Bursts => f64::from(time.as_secs() % 30 < 20),
            _ => 1.0,
        }
    }
}

impl FromStr for Workload {
    type Err = String;

    fn from_str(text: &str) -> Result<Workload, String> {
        let found = Workload::ALL.into_iter().find(|workload| workload.name() == text);
        found.ok_or_else(|| {
            format!("the loads are {}", Workload::ALL.map(Workload::name).join(", "))
        })
    }
}

/// Requests, as the number of nodes that a minister with two clerks would need to answer them all.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Demand {
    pub read: f64,
    pub write: f64,
}

impl Demand {
    pub fn total(self) -> f64 {
        self.read + self.write
    }
}
