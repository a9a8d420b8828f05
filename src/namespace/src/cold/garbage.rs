//! The rows of the pieces that no record names.

use std::ops::ControlFlow;

use ministry_types::InodeId;
use ministry_types::cold::{Segment, SegmentId, Stage};
use ministry_types::kv::{KvError, KvRead};
use ministry_types::tiers::Tiers;
use serde::{Deserialize, Serialize};

use crate::state::keys::Kind;
use crate::state::records::read_value;
use crate::{Moment, Namespace};

/// A piece that can be deleted after a while.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Garbage {
    /// The last state of its record.
    pub segment: Segment,
    /// When that was removed.
    pub since: Moment,
}

/// A row of garbage.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GarbageRow {
    /// Its file, which can be gone.
    pub inode: InodeId,
    /// The row.
    pub garbage: Garbage,
    /// The file exists, and a member has missed its thaw. A bad master could still spread its holes.
    pub is_held: bool,
}

impl GarbageRow {
    /// Returns whether it waits for an operator.
    pub fn awaits_pruning(&self, tiers: &Tiers) -> bool {
        self.is_held && !tiers.has_pruned(self.garbage.segment.tier, self.garbage.since.version)
    }
}

impl Namespace {
    /// Returns at most `max` rows of garbage, after the one of a file and a piece.
    pub fn garbage(
        &self,
        state: &dyn KvRead,
        after: Option<(InodeId, SegmentId)>,
        max: usize,
    ) -> Result<Vec<GarbageRow>, KvError> {
        let (keys, mut rows) = (self.keys, Vec::new());
        let (first, end) = keys.tag_range(Kind::Garbage);
        let from =
            after.map_or(first, |(inode, id)| keys.garbage(inode, &[&id.0[..], &[0]].concat()));
        self.records(state).each(&(from, end), |key, value| {
            let garbage: Garbage = read_value(key, value)?;
            if let Some((_, inode)) = keys.subject(key) {
                let was_held = garbage.segment.stage == Stage::Retired { is_held: true };
                rows.push(GarbageRow {
                    inode,
                    garbage,
                    is_held: was_held && self.exists(state, inode)?,
                });
            }
            Ok(if rows.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(rows)
    }
}
