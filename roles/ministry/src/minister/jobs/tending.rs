//! Walks the records of cold segments, and gives each the step that it waits for. Without tiers, it has no timer.

use std::sync::Arc;
use std::time::Duration;

use ministry_namespace::SegmentRow;
use ministry_types::InodeId;
use ministry_types::cold::{SegmentChange, SegmentStep, Stage};
use ministry_types::routing::Routing;
use ministry_wire::data::cold::ColdOrder;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep};

use crate::minister::Minister;
use crate::minister::services::cold::alive;
use crate::minister::state::cleanup_pacing::CleanupFailure;
use crate::runner::{Backoff, Failure, Job, Step, until};

const PAGE_RECORDS: usize = 256;
/// Pause between two passes.
const PAUSE: Duration = Duration::from_millis(500);
/// The longest one after a failure. A command that waits for a policy gives up after a minute without progress.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(15);
/// The pause after a page, as a multiple of the time in which it was read.
const PAGE_REST: u32 = 49;

/// A pass follows each change of the state or of the policies, and the return of a holder.
pub(super) struct Tender<'a> {
    minister: &'a Minister,
    has_tiers: &'a Notify,
    changes: watch::Receiver<()>,
    seen: Arc<Routing>,
    next: (InodeId, u64),
    /// Why a step of this pass has failed.
    failure: Option<Failure>,
}

impl Job for Tender<'_> {
    const RETRY: Option<Backoff> = Some(Backoff { first: PAUSE, longest: RETRY_PAUSE_MAX });
    const RESTS_FIRST: bool = true;

    async fn step(&mut self) -> Result<Step, Failure> {
        let (from, began) = (self.next, Instant::now());
        let page = self
            .minister
            .reign
            .scan(move |rules, state| rules.segment_page(state, from, PAGE_RECORDS));
        let (page, rest) = (page.await?, began.elapsed() * PAGE_REST);
        let Some(last) = page.last() else {
            self.next = Default::default();
            return self.failure.take().map_or(Ok(Step::Done), Err);
        };
        self.next = (last.inode, last.segment.bytes.end);
        let mut waits = None;
        for row in &page {
            // The next segment of the file would most likely wait as long.
            if waits == Some(row.inode) && row.volume.is_some() {
                continue;
            }
            match self.tend(row).await {
                Ok(true) => {}
                Ok(false) => {
                    self.failure =
                        Some(Failure(format!("a segment of file {} cannot be read", row.inode)))
                }
                Err(failure) => (waits, self.failure) = (Some(row.inode), Some(failure)),
            }
        }
        Ok(Step::Again(rest))
    }

    async fn rest(&mut self) {
        let maps = &self.minister.member.context.map;
        until(maps.clone(), |map| map.tiers.were_used()).await;
        self.has_tiers.notify_one();
        tokio::select! {
            biased;
            _the_sender_stays = self.changes.changed() => {}
            () = until(maps.clone(), |map| outlook(map) != outlook(&self.seen)) => {}
        }
        sleep(PAUSE).await;
        self.changes.mark_unchanged();
        self.seen = Arc::clone(&maps.borrow());
    }
}

impl<'a> Tender<'a> {
    pub fn new(minister: &'a Minister, has_tiers: &'a Notify) -> Self {
        let mut changes = minister.member.machine.changes.subscribe();
        changes.mark_changed();
        Tender {
            minister,
            has_tiers,
            changes,
            seen: Arc::default(),
            next: Default::default(),
            failure: None,
        }
    }

    /// Returns `false` if storage refuses the step for this segment alone, as when its piece is lost.
    async fn tend(
        &self,
        SegmentRow { inode, segment, volume }: &SegmentRow,
    ) -> Result<bool, Failure> {
        let (Minister { cold, reign, member, .. }, key) =
            (self.minister, (*inode, segment.bytes.start));
        let log = async |step| {
            cold.log(*inode, SegmentChange::of(segment, step))
                .await
                .map(|_| true)
                .map_err(Failure::from)
        };
        let order = async |order| match cold.order(key, order).await {
            Err(CleanupFailure::Unavailable | CleanupFailure::Waiting) => Err(Failure(
                "a disk is short of space, or storage or a tier does not answer".to_owned(),
            )),
            ordered => Ok(ordered.is_ok()),
        };
        let is_misplaced = volume.is_some_and(|volume| {
            let map = member.context.map.borrow();
            map.tiers.is_misplaced(&map.volumes, volume, segment.tier)
        });
        let is_cooling = *cold.attempt.lock() == Some(key);
        match segment.stage {
            _ if !reign.is_served(*inode)? => Ok(true),
            _ if volume.is_none() => log(SegmentStep::Drop).await,
            Stage::Copying if !is_cooling => log(SegmentStep::Abandon).await,
            Stage::Thawing { .. } => order(ColdOrder::Thaw(segment.id)).await,
            Stage::Cold { .. } if is_misplaced => order(ColdOrder::Thaw(segment.id)).await,
            Stage::Cold { is_released: false } => match cold.is_stored_by_all().await {
                true => order(ColdOrder::Release(segment.id)).await,
                false => {
                    Err(Failure("a member of the ministry lacks the newest records".to_owned()))
                }
            },
            _ => self.minister.mending.tidy(*inode, segment).await.map(|()| true),
        }
    }
}

fn outlook(map: &Routing) -> impl PartialEq {
    (map.tiers.policies(), alive(map))
}
