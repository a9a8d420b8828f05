//! Moves fragments away from the nodes that are drained, gone, or down for long. Without codes, it has no timer.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ministry_types::cold::{Fragment, Stage};
use ministry_types::government::NodeCondition;
use ministry_types::routing::Routing;
use ministry_types::{InodeId, NodeId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use crate::minister::Minister;
use crate::minister::services::cold::{Counted, alive};
use crate::minister::services::mending::Unmended;
use crate::runner::{Backoff, Failure, Job, Step};

const PAGE_RECORDS: usize = 256;
/// Pause between two passes, in which the census catches up.
const PAUSE: Duration = Duration::from_secs(1);
/// The pause after a page, as a multiple of the time in which it was read.
const PAGE_REST: u32 = 9;

/// A pass walks the records twice. The first walk takes the pieces that lack several fragments.
pub(super) struct FragmentMover<'a> {
    minister: &'a Minister,
    maps: watch::Receiver<Arc<Routing>>,
    counted: watch::Receiver<Option<Counted>>,
    down_since: BTreeMap<NodeId, Instant>,
    is_urgent: bool,
    next: (InodeId, u64),
    /// Why a move of this pass has failed.
    failure: Option<Failure>,
}

impl Job for FragmentMover<'_> {
    const RETRY: Option<Backoff> = Some(Backoff { first: PAUSE, longest: Duration::from_mins(1) });
    const RESTS_FIRST: bool = true;

    async fn step(&mut self) -> Result<Step, Failure> {
        let (Minister { reign, cold, mending, .. }, from, began) =
            (self.minister, self.next, Instant::now());
        let page =
            reign.scan(move |rules, state| rules.segment_page(state, from, PAGE_RECORDS)).await?;
        let rest = began.elapsed() * PAGE_REST;
        let Some(last) = page.last() else {
            (self.next, self.is_urgent) = (Default::default(), !self.is_urgent);
            return match self.is_urgent {
                true => self.failure.take().map_or(Ok(Step::Done), |failure| {
                    tracing::warn!(why = failure.0, "fragments of cold data cannot move");
                    Err(failure)
                }),
                false => Ok(Step::Again(Duration::ZERO)),
            };
        };
        self.next = (last.inode, last.segment.bytes.end);
        let (staying, alive) = (self.staying(), alive(&self.maps.borrow()));
        let leaves = |of: &Fragment| !staying.contains(&of.holder);
        for row in
            page.iter().filter(|row| row.volume.is_some() && row.segment.stage != Stage::Copying)
        {
            let (fragments, id) = (&row.segment.stripe.fragments, row.segment.id);
            let is_weak = fragments.iter().filter(|of| !alive.contains(&of.holder)).count() > 1;
            if !fragments.iter().any(leaves) || (self.is_urgent && !is_weak) {
                continue;
            }
            match mending.repair((row.inode, &row.segment), &[], leaves).await {
                Ok(()) => {}
                Err(Unmended::Failed(failure)) => self.failure = Some(failure),
                Err(Unmended::Lost) => {
                    cold.findings.send_if_modified(|all| all.note(id, Some(true), false));
                    self.failure = Some(Failure(format!("a piece of file {} is lost", row.inode)));
                }
            }
        }
        Ok(Step::Again(rest))
    }

    async fn rest(&mut self) {
        loop {
            let counted = self.counted.borrow_and_update().as_ref().map(|of| {
                BTreeSet::from_iter(
                    of.census.tiers.values().flat_map(|of| of.fragments.keys().copied()),
                )
            });
            let (holders, staying) = (counted.unwrap_or_default(), self.staying());
            if !holders.is_subset(&staying) {
                return sleep(PAUSE).await;
            }
            let patience = self.minister.member.context.move_data_after;
            let due = holders
                .iter()
                .filter_map(|node| Some(*self.down_since.get(node)? + patience))
                .min();
            // Each new map is followed by a new census.
            tokio::select! {
                biased;
                _the_sender_stays = self.counted.changed() => {}
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {}
            }
        }
    }
}

impl<'a> FragmentMover<'a> {
    pub fn new(minister: &'a Minister) -> Self {
        let (maps, counted) =
            (minister.member.context.map.clone(), minister.cold.counted.subscribe());
        let (down_since, next, failure) = Default::default();
        FragmentMover { minister, maps, counted, down_since, is_urgent: true, next, failure }
    }

    /// Returns the nodes that keep their fragments.
    fn staying(&mut self) -> BTreeSet<NodeId> {
        let (map, patience) = (self.maps.borrow(), self.minister.member.context.move_data_after);
        let down = map.nodes.iter().filter(|(_, of)| of.condition == NodeCondition::Down);
        let since = |node: &NodeId| self.down_since.get(node).copied().unwrap_or_else(Instant::now);
        self.down_since = down.map(|(node, _)| (*node, since(node))).collect();
        let staying = map.nodes.iter().filter(|(node, of)| {
            !of.draining
                && of.profile.storage_weight > 0.0
                && of.condition != NodeCondition::Revoked
                && self.down_since.get(node).is_none_or(|since| since.elapsed() < patience)
        });
        staying.map(|(node, _)| *node).collect()
    }
}
