//! Remembers since when this process is in sync in each group, and since when it is the only such member.

use std::collections::BTreeMap;
use std::time::Duration;

use ministry_types::government::ClusterMap;
use ministry_types::{Epoch, Incarnation, NodeId, PgId};
use parking_lot::Mutex;
use tokio::time::Instant;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Tenures(Mutex<BTreeMap<PgId, Tenure>>);

#[derive(Debug)]
struct Tenure {
    /// The first epoch in which this process was seen in sync.
    first: Epoch,
    alone_since: Option<Instant>,
    /// A member has begun to return while this process was alone and did not know what it had missed.
    has_vouched_blindly: bool,
}

impl Tenures {
    /// Takes note of a map.
    pub(super) fn observe(&self, map: &ClusterMap, me: NodeId, process: Incarnation) {
        let mut all = self.0.lock();
        for (pg, group) in (0..).map(PgId).zip(&map.pgs.groups) {
            if group.in_sync.get(&me) != Some(&process) {
                all.remove(&pg);
                continue;
            }
            let tenure = all.entry(pg).or_insert(Tenure {
                first: group.epoch,
                alone_since: None,
                has_vouched_blindly: false,
            });
            tenure.has_vouched_blindly &= !group.is_whole();
            tenure.alone_since =
                (group.in_sync.len() == 1).then(|| tenure.alone_since.unwrap_or_else(Instant::now));
        }
    }

    /// Returns whether this process was in sync before an epoch.
    pub(super) fn began_before(&self, pg: PgId, epoch: Epoch) -> bool {
        self.0.lock().get(&pg).is_some_and(|tenure| tenure.first < epoch)
    }

    /// Records that a member returns on the word of this process alone, which has no record of what it has missed.
    pub(super) fn vouch_blindly(&self, pg: PgId) {
        self.0.lock().entry(pg).and_modify(|tenure| tenure.has_vouched_blindly = true);
    }

    /// Returns whether that has happened since the group was last whole.
    pub(super) fn has_vouched_blindly(&self, pg: PgId) -> bool {
        self.0.lock().get(&pg).is_some_and(|tenure| tenure.has_vouched_blindly)
    }

    /// Returns for how long no other member has been in sync.
    pub(super) fn alone_for(&self, pg: PgId) -> Option<Duration> {
        Some(self.0.lock().get(&pg)?.alone_since?.elapsed())
    }
}
