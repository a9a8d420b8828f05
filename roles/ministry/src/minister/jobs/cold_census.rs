//! Counts the cold data of a ministry after each change, at a fiftieth of a core. Without tiers, it has no timer.

use std::sync::Arc;
use std::time::Duration;

use ministry_cold::stored_bytes;
use ministry_namespace::{GarbageRow, SegmentRow};
use ministry_types::cold::{Fragment, Stage};
use ministry_types::government::NodeCondition;
use ministry_types::routing::Routing;
use ministry_types::tiers::{ColdCensus, LOST_FILES_MAX};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::minister::Minister;
use crate::minister::services::cold::Counted;
use crate::minister::state::cold_findings::{ColdFindings, Flaw};
use crate::runner::{Backoff, Failure, Job, Step};

const PAGE_ROWS: usize = 1024;
/// The pause after a count is a multiple of its time, and at least this.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const REST: u32 = 49;

/// See the module.
pub(super) struct ColdCounter<'a> {
    minister: &'a Minister,
    changes: watch::Receiver<()>,
    maps: watch::Receiver<Arc<Routing>>,
    findings: watch::Receiver<ColdFindings>,
    pause: Duration,
}

impl Job for ColdCounter<'_> {
    const RETRY: Option<Backoff> = Some(Backoff::fixed(Duration::from_secs(1)));
    const RESTS_FIRST: bool = true;

    async fn step(&mut self) -> Result<Step, Failure> {
        let (Minister { reign, cold, member, .. }, began) = (self.minister, Instant::now());
        self.changes.mark_unchanged();
        let map = Arc::clone(&self.maps.borrow_and_update());
        let ColdFindings { searched, waiting, checked, unchecked, mut flaws } =
            self.findings.borrow_and_update().clone();
        let basis = (member.machine.applied_index(), map.version);
        let mut census = ColdCensus { searched, checked, ..ColdCensus::default() };
        for (volume, bytes) in waiting {
            census.volumes.entry(volume).or_default().waiting_bytes = bytes;
        }
        for (tier, bytes) in unchecked {
            census.tiers.entry(tier).or_default().unchecked_bytes = bytes;
        }
        // Both ministries have the records of a batch that migrates.
        let is_own = |inode| map.ownership.owner(inode) == Some(member.ministry);
        let mut next = Some(Default::default());
        while let Some(from) = next {
            let page =
                reign.scan(move |rules, state| rules.segment_page(state, from, PAGE_ROWS)).await?;
            next = page.last().map(|last| (last.inode, last.segment.bytes.end));
            for row in page.iter().filter(|row| is_own(row.inode)) {
                add_record(&mut census, &map, row, flaws.remove(&row.segment.id));
            }
        }
        let mut next = Some(None);
        while let Some(after) = next {
            let page =
                reign.scan(move |rules, state| rules.garbage(state, after, PAGE_ROWS)).await?;
            next = page.last().map(|last| Some((last.inode, last.garbage.segment.id)));
            page.iter()
                .filter(|row| is_own(row.inode))
                .for_each(|row| add_garbage(&mut census, &map, row));
        }
        cold.findings.send_if_modified(|findings| {
            findings.flaws.retain(|id, _| !flaws.contains_key(id));
            false
        });
        cold.counted.send_replace(Some(Counted { census, began, basis }));
        self.pause = PAUSE_MIN.max(began.elapsed() * REST);
        Ok(Step::Done)
    }

    async fn rest(&mut self) {
        sleep(self.pause).await;
        tokio::select! {
            biased;
            Ok(()) = self.changes.changed() => {}
            Ok(()) = self.maps.changed() => {}
            _the_sender_stays = self.findings.changed() => {}
        }
    }
}

impl<'a> ColdCounter<'a> {
    pub fn new(minister: &'a Minister) -> Self {
        let mut changes = minister.member.machine.changes.subscribe();
        changes.mark_changed();
        let (maps, findings) =
            (minister.member.context.map.clone(), minister.cold.findings.subscribe());
        ColdCounter { minister, changes, maps, findings, pause: Duration::ZERO }
    }
}

fn add_record(census: &mut ColdCensus, map: &Routing, row: &SegmentRow, flaw: Option<Flaw>) {
    let (segment, size) = (&row.segment, row.segment.content.size());
    let Some(tier) = map.tiers.get(segment.tier) else { return };
    let usage = census.tiers.entry(segment.tier).or_default();
    usage.pieces += 1;
    usage.records += 1;
    usage.stored_bytes += stored_bytes(tier, segment);
    let Some(volume) = row.volume else {
        usage.garbage_bytes += size;
        return;
    };
    let fragments = &segment.stripe.fragments;
    fragments.iter().for_each(|of| *usage.fragments.entry(of.holder).or_default() += 1);
    let is_away = |of: &&Fragment| {
        map.nodes.get(&of.holder).is_none_or(|node| node.condition != NodeCondition::Alive)
    };
    let away = fragments.iter().filter(is_away).count();
    if flaw.is_some_and(|of| of.is_lost)
        || tier.code().is_some_and(|of| size > 0 && away > of.parity.into())
    {
        usage.unreadable_bytes += size;
        let has_room = usage.unreadable_files.len() < LOST_FILES_MAX;
        usage.unreadable_files.extend(has_room.then_some(row.inode));
    } else if flaw.is_some() || away > 0 {
        usage.degraded_bytes += size;
        usage.damaged_bytes += flaw.map_or(0, |_| size);
    }
    if !segment.is_in_tier() {
        usage.snapshot_bytes += size;
        return;
    }
    let (bytes, of_volume) =
        (segment.allocated(u64::MAX), census.volumes.entry(volume).or_default());
    usage.cold_bytes += bytes;
    of_volume.cold_bytes += bytes;
    if segment.stage == (Stage::Cold { is_released: false }) {
        of_volume.unreleased_bytes += bytes;
    }
    if matches!(segment.stage, Stage::Thawing { .. })
        || map.tiers.is_misplaced(&map.volumes, volume, segment.tier)
    {
        // A cut can leave a record that has only zeros.
        of_volume.returning_bytes += bytes.max(1);
    }
}

fn add_garbage(census: &mut ColdCensus, map: &Routing, row: &GarbageRow) {
    let (segment, size) = (&row.garbage.segment, row.garbage.segment.content.size());
    let Some(tier) = map.tiers.get(segment.tier) else { return };
    let usage = census.tiers.entry(segment.tier).or_default();
    usage.pieces += 1;
    usage.stored_bytes += stored_bytes(tier, segment);
    usage.garbage_bytes += size;
    if row.awaits_pruning(&map.tiers) {
        usage.held_bytes += size;
    }
}
