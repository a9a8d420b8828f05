//! The loads that clients put on the directories of a modelled cluster.

use std::f64::consts::TAU;
use std::str::FromStr;
use std::time::Duration;

use rand::Rng;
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
/// Time after which the other half of the directories is busy. It is between the default limits
/// `rest` and `merge-after`, where it tempts the policy most.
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
}

impl Workload {
    /// All patterns.
    pub const ALL: [Workload; 4] =
        [Workload::Zipf, Workload::Alternating, Workload::Daily, Workload::OneDirectory];

    /// Returns its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            Workload::Zipf => "zipf",
            Workload::Alternating => "alternating",
            Workload::Daily => "daily",
            Workload::OneDirectory => "one-directory",
        }
    }

    /// Returns the highest demand of each directory.
    pub(crate) fn peaks(self, nodes: usize, random: &mut SmallRng) -> Vec<Demand> {
        if self == Workload::OneDirectory {
            return vec![POPULAR];
        }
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
            Workload::Zipf | Workload::OneDirectory => 1.0,
            Workload::Alternating => {
                ((time.as_secs() / ALTERNATION.as_secs() + directory as u64) % 2) as f64
            }
            Workload::Daily => (1.0 - (TAU * time.div_duration_f64(DAY)).cos()) / 2.0,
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
