//! What nodes tell the balancer with their checkups. The reply to a ping is released, and cannot take it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::spread::{Buckets, Holder, bucket_of};
use crate::load::{Permille, SplitCandidate};
use crate::{InodeId, MinistryId};

/// Completes a [`crate::load::NodeLoad`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadDetails {
    /// The busy time of the busiest worker thread, or the part of the requests that have queued for long.
    pub thread: Permille,
    /// The part of the time in which the log was being written.
    pub log_disk: Permille,
    /// The ministries that the node is a member of.
    pub ministries: BTreeMap<MinistryId, MemberDetails>,
}

/// Completes a [`crate::load::MinistryLoad`]. Only a minister fills in more than `logged`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberDetails {
    /// The size of what it has logged in the last interval. Only its ratio to that of other ministries counts.
    pub logged: u32,
    /// What the policy needs.
    pub minister: MinisterDetails,
    /// What it asks the president to order.
    pub chores: Vec<Chore>,
    /// What its migration has been waiting for, if that has lasted.
    pub waits_for: Option<String>,
}

/// Completes a [`crate::load::MinisterLoad`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MinisterDetails {
    /// The mean time from proposing a command to its result.
    pub commit_delay: Duration,
    /// The mean number of commands between the two, rounded.
    pub commits_waiting: u32,
    /// Transactions that it has coordinated with each other ministry in the last interval.
    pub transactions: BTreeMap<MinistryId, u32>,
    /// Parts of its load that it could give up, the best first.
    pub by_load: Vec<Candidate>,
    /// The same for its size. It counts only when the president asks.
    pub by_size: Vec<Candidate>,
    /// The bytes of all records by that count.
    pub counted_bytes: u64,
}

/// A part of a ministry that a split could move.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// What the split itself moves. With `buckets`, the path is that of their directory, and the share is theirs.
    pub subtrees: SplitCandidate,
    /// Set if all subdirectories in these buckets follow.
    pub buckets: Option<Buckets>,
    /// Whether it takes single subdirectories out of a spread directory. A holder would send them back.
    pub leaves_spread: bool,
}

impl Candidate {
    /// Returns whether it leaves a real part behind. Otherwise it only takes the load to other nodes.
    pub fn divides(&self) -> bool {
        self.subtrees.share <= 750
    }

    /// Returns whether it takes the last of these directories, each of which is in the one before.
    pub fn moves(&self, path: &[InodeId]) -> bool {
        path.windows(2).any(|pair| match &self.buckets {
            Some(of) => pair[0] == of.directory && of.numbers.contains(&bucket_of(pair[1])),
            None => self.subtrees.roots.contains(&pair[1]),
        })
    }
}

impl From<SplitCandidate> for Candidate {
    fn from(subtrees: SplitCandidate) -> Candidate {
        Candidate { subtrees, ..Candidate::default() }
    }
}

/// Routine work that needs an order, but no decision of the policy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Chore {
    /// Subdirectories of a spread directory belong elsewhere.
    Place {
        /// The spread directory.
        directory: InodeId,
        /// Where they belong.
        holder: Holder,
        /// The subdirectories.
        roots: Vec<InodeId>,
    },
    /// Intervals of the ownership map have no inodes, and this neighbour should get them.
    Tidy(MinistryId),
    /// A spread directory was removed.
    Forget(InodeId),
    /// Files have got names in the directories of another ministry, and should move there.
    Follow {
        /// That ministry.
        target: MinistryId,
        /// The files.
        files: Vec<InodeId>,
    },
}
