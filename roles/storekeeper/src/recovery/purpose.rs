//! Why an object is levelled. That decides whose word counts where its copies differ.

use std::ops::Range;

use ministry_types::{NodeId, TruncateMark};

/// What may differ at the members.
#[derive(Debug)]
pub(super) enum Purpose {
    /// They are in sync, apart from interrupted changes of these bytes, which had these truncations with them.
    Interrupted { ranges: Vec<Range<u64>>, truncates: Vec<TruncateMark> },
    /// They return to the in-sync set.
    CatchUp(Gap),
    /// They are in sync, so each difference is damage. Without a majority, the copy of this node wins.
    Scrub(Option<NodeId>),
    /// The same for a request, which waits ([`super::agreement`]).
    Agreement,
    /// All were restarted. These members vote, and only the master is corrected ([`super::restart`]).
    Restart(Vec<NodeId>),
    /// Only whole objects are replaced.
    Refill,
}

/// What a returning member may lack of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Gap {
    /// Only what the master has recorded, or what either was writing.
    Recorded,
    /// There is no record, but each acknowledged change is at this member or at another that has left with it. So where
    /// these agree, they are right.
    Shared,
    /// The master has no record, but the member's store is the one that has left.
    Unrecorded,
    /// Anything.
    Unknown,
}

impl Purpose {
    /// Returns whether clients go first ([`super::pacing`]).
    pub(super) fn gives_way(&self) -> bool {
        matches!(self, Purpose::CatchUp(_) | Purpose::Scrub(_))
    }

    pub(super) fn is_catch_up(&self) -> bool {
        matches!(self, Purpose::CatchUp(_))
    }

    /// Returns the truncations that each member makes first.
    pub(super) fn truncates(&self) -> &[TruncateMark] {
        match self {
            Purpose::Interrupted { truncates, .. } => truncates,
            _ => &[],
        }
    }
}
