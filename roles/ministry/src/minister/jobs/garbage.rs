//! Deletes the pieces that have been garbage for long enough. Nothing else deletes a piece.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ministry_namespace::{Garbage, GarbageRow};
use ministry_types::InodeId;
use ministry_types::cold::SegmentId;
use ministry_types::mutant;
use ministry_types::tiers::{TierId, Tiers};
use tokio::time::{Instant, timeout};

use crate::minister::Minister;
use crate::runner::{Failure, Job, Step, until};

const PAGE_ROWS: usize = 256;
const DELETION_TIMEOUT: Duration = Duration::from_secs(60);

/// Only a beat makes a row due, so a pass follows each change of the tiers.
pub(super) struct Collector<'a> {
    minister: &'a Minister,
    seen: Arc<Tiers>,
    /// The last row that this pass has read.
    after: Option<(InodeId, SegmentId)>,
    /// Why a deletion of this pass has failed. Its bucket is left alone until the next one.
    failed: BTreeMap<TierId, String>,
}

impl Job for Collector<'_> {
    const RESTS_FIRST: bool = true;

    async fn step(&mut self) -> Result<Step, Failure> {
        let (Minister { reign, cold, .. }, after, began) =
            (self.minister, self.after, Instant::now());
        let mut page =
            reign.scan(move |rules, state| rules.garbage(state, after, PAGE_ROWS)).await?;
        self.after = page.last().map(|row| (row.inode, row.garbage.segment.id));
        if page.is_empty() {
            let first = std::mem::take(&mut self.failed).into_iter().next();
            return first.map_or(Ok(Step::Done), |(_, why)| Err(Failure(why)));
        }
        let rest = began.elapsed();
        // Without its beats, nothing shows that no clone needs the pieces of a removed tier. So they stay where they are.
        let tiers = Arc::clone(&self.minister.member.context.map.borrow().tiers);
        for row in page.iter().filter(|row| tiers.has_removed(row.garbage.segment.tier)) {
            cold.forget(row.inode, row.garbage.segment.id).await?;
        }
        page.retain(|row| self.is_due(row));
        // A revival can choose a member that still has the record.
        if !page.is_empty() && !cold.is_stored_by_all().await {
            return Err(Failure("a member of the ministry lacks the newest records".to_owned()));
        }
        for row in page {
            // The tier may have been paused meanwhile.
            if self.is_due(&row) && reign.is_served(row.inode)? {
                match self.delete(&row.garbage).await {
                    Ok(()) => cold.forget(row.inode, row.garbage.segment.id).await?,
                    Err(why) => _ = self.failed.insert(row.garbage.segment.tier, why),
                }
            }
        }
        Ok(Step::Again(rest))
    }

    async fn rest(&mut self) {
        let maps = &self.minister.member.context.map;
        until(maps.clone(), |map| map.tiers != self.seen).await;
        self.seen = Arc::clone(&maps.borrow().tiers);
    }
}

impl<'a> Collector<'a> {
    pub fn new(minister: &'a Minister) -> Self {
        Collector { minister, seen: Arc::default(), after: None, failed: BTreeMap::new() }
    }

    /// A map can lag and a clock can jump, so both must say that the row is old.
    fn is_due(&self, row @ GarbageRow { garbage, .. }: &GarbageRow) -> bool {
        let (context, id) = (&self.minister.member.context, garbage.segment.tier);
        let tiers = Arc::clone(&context.map.borrow().tiers);
        let age = u64::try_from(context.clock.now().0.saturating_sub(garbage.since.time.0));
        let is_old = tiers.get(id).zip(tiers.beats(id)).is_some_and(|(tier, beats)| {
            beats.have_outlasted(garbage.since.version, tier.rhythm)
                && age.is_ok_and(|age| Duration::from_nanos(age) >= tier.rhythm.delay())
        });
        (is_old || mutant!("garbage-has-no-delay"))
            && !row.awaits_pruning(&tiers)
            // The other pieces of a code have other holders.
            && (!self.failed.contains_key(&id) || !garbage.segment.stripe.fragments.is_empty())
    }

    async fn delete(&self, Garbage { segment, .. }: &Garbage) -> Result<(), String> {
        let context = &self.minister.member.context;
        let tier = context.map.borrow().tiers.get(segment.tier).cloned().ok_or("a tier is gone")?;
        let why = match timeout(DELETION_TIMEOUT, context.pieces.delete(&tier, segment)).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "it does not answer".to_owned(),
        };
        Err(format!("the tier {} keeps garbage: {why}", tier.name))
    }
}
