//! Asks the tiers whether they still have their pieces, and repairs damaged fragments. Without tiers, it has no timer.
//!
//! The beats say when a check is due, so a new minister does not put it off. Each request to a bucket costs money.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ministry_cold::{PIECE_TIMEOUT, ShelfError, Verdict};
use ministry_namespace::SegmentRow;
use ministry_types::cold::Stage;
use ministry_types::routing::Routing;
use ministry_types::tiers::{Tier, TierId};
use ministry_types::{InodeId, NodeId};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::minister::Minister;
use crate::minister::services::cold::alive;
use crate::minister::services::mending::Unmended;
use crate::minister::state::cold_findings::ColdFindings;
use crate::runner::{Backoff, Failure, Job, Step};

const PAGE_RECORDS: usize = 64;
/// Beats between two looks for each fragment.
const DAY: u64 = 24;
/// Beats between two readings of each fragment, and between two looks for each object.
const WEEK: u64 = 7 * DAY;
/// After so many failures in a row, a bucket is left alone until its next beat.
const FAILURES_MAX: u32 = 3;
const FAILURE_PAUSE: Duration = Duration::from_millis(500);

/// The check of one tier in a pass.
#[derive(Default)]
struct Task {
    reads: bool,
    failures: u32,
    unchecked_bytes: u64,
    /// It must be repeated after the next beat.
    is_incomplete: bool,
}

/// See the module.
pub(super) struct PieceChecker<'a> {
    minister: &'a Minister,
    maps: watch::Receiver<Arc<Routing>>,
    /// The last request of an operator that it has seen, and whether this pass answers it.
    request: (u64, bool),
    /// The number of each tier's beats at the last look.
    beats: BTreeMap<TierId, u64>,
    alive: BTreeSet<NodeId>,
    /// The tiers whose last check was incomplete. Its repetition compares sizes, because it can be due each hour for days.
    again: BTreeSet<TierId>,
    tasks: BTreeMap<TierId, Task>,
    next: (InodeId, u64),
}

impl Job for PieceChecker<'_> {
    const RETRY: Option<Backoff> = Some(Backoff::fixed(Duration::from_secs(1)));
    const RESTS_FIRST: bool = true;

    async fn step(&mut self) -> Result<Step, Failure> {
        let (Minister { reign, cold, .. }, from, began) =
            (self.minister, self.next, Instant::now());
        let page =
            reign.scan(move |rules, state| rules.segment_page(state, from, PAGE_RECORDS)).await?;
        let Some(last) = page.last() else {
            self.end();
            return Ok(Step::Done);
        };
        let tiers = Arc::clone(&self.maps.borrow().tiers);
        for row in
            page.iter().filter(|row| row.volume.is_some() && row.segment.stage != Stage::Copying)
        {
            let (id, size) = (row.segment.tier, row.segment.content.size());
            if let Some((tier, task)) = tiers.get(id).zip(self.tasks.get_mut(&id)) {
                check(self.minister, tier, task, row).await;
                cold.checked_bytes.fetch_add(size, Ordering::Relaxed);
            }
        }
        self.next = (last.inode, last.segment.bytes.end);
        // An operator waits for a requested pass.
        Ok(Step::Again(if self.request.1 { Duration::ZERO } else { began.elapsed() }))
    }

    async fn rest(&mut self) {
        loop {
            let map = Arc::clone(&self.maps.borrow_and_update());
            self.plan(&map);
            if !self.tasks.is_empty() {
                return;
            } else if self.maps.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

impl<'a> PieceChecker<'a> {
    pub fn new(minister: &'a Minister) -> Self {
        let maps = minister.member.context.map.clone();
        let request = (maps.borrow().tiers.requests().checks, false);
        let (beats, alive, again, tasks, next) = Default::default();
        PieceChecker { minister, maps, request, beats, alive, again, tasks, next }
    }

    /// Adds the tasks that have become due.
    fn plan(&mut self, map: &Routing) {
        // A node can have lost fragments while it was away, and an earlier minister can have missed that.
        let before = std::mem::replace(&mut self.alive, alive(map));
        let has_returned = !self.alive.is_subset(&before);
        for (id, tier, beats) in map.tiers.iter() {
            let (now, is_coded) = (beats.total(), tier.code().is_some());
            let last = self.beats.insert(id, now).unwrap_or(now);
            let passed = |period: u64| now / period != last / period;
            let again = passed(1) && self.again.remove(&id);
            if passed(WEEK) || again || (is_coded && (passed(DAY) || has_returned)) {
                self.tasks.entry(id).or_default().reads = is_coded && passed(WEEK);
            }
        }
        self.beats.retain(|id, _| map.tiers.beats(*id).is_some());
        let asked = map.tiers.requests();
        if asked.checks != self.request.0 {
            self.request = (asked.checks, true);
            self.tasks.entry(asked.check.tier).or_default().reads |= asked.check.reads;
        }
    }

    fn end(&mut self) {
        let tasks = std::mem::take(&mut self.tasks);
        self.again.extend(tasks.iter().filter(|(_, task)| task.is_incomplete).map(|(id, _)| *id));
        let (number, is_answered) = self.request;
        self.minister.cold.findings.send_modify(|findings| {
            findings.unchecked.extend(tasks.iter().map(|(id, task)| (*id, task.unchecked_bytes)));
            findings.unchecked.retain(|_, bytes| *bytes > 0);
            findings.checked = if is_answered { number } else { findings.checked };
        });
        (self.request.1, self.next) = (false, Default::default());
    }
}

async fn check(minister: &Minister, tier: &Tier, task: &mut Task, row: &SegmentRow) {
    let (pieces, piece) = (&minister.member.context.pieces, (row.inode, &row.segment));
    let (findings, mut verdict) = (&minister.cold.findings, None);
    // Reading a bucket again is left to the operator, who pays for it.
    let is_flawed =
        |all: &ColdFindings| all.flaws.get(&row.segment.id).is_some_and(|of| of.is_deep);
    let reads = task.reads || (tier.code().is_some() && is_flawed(&findings.borrow()));
    while task.failures < FAILURES_MAX {
        verdict = timeout(PIECE_TIMEOUT, pieces.check(tier, piece, reads))
            .await
            .ok()
            .and_then(Result::ok);
        // The other pieces of a code have other holders.
        if verdict.is_some() || tier.code().is_some() {
            task.failures = 0;
            break;
        }
        task.failures += 1;
        sleep(FAILURE_PAUSE).await;
    }
    let is_lost = match verdict {
        None => {
            task.unchecked_bytes += row.segment.content.size();
            task.is_incomplete = true;
            return;
        }
        Some(Verdict::Readable) => None,
        Some(Verdict::Lost) => Some(true),
        Some(Verdict::Damaged(places)) => {
            let damaged = Vec::from_iter(places.iter().map(|at| row.segment.stripe.fragments[*at]));
            match minister.mending.repair(piece, &damaged, |_| false).await {
                Ok(()) => None,
                Err(Unmended::Lost) => Some(true),
                Err(Unmended::Failed(_)) => {
                    task.is_incomplete = true;
                    let is_doubtful =
                        tier.code().is_some_and(|code| damaged.len() > code.parity.into());
                    let all = 0..row.segment.content.count();
                    Some(
                        is_doubtful
                            && pieces.open(tier, piece, all).await == Err(ShelfError::Missing),
                    )
                }
            }
        }
    };
    let is_new = findings.send_if_modified(|all| all.note(row.segment.id, is_lost, reads));
    if is_new && is_lost == Some(true) {
        let (inode, start) = (row.inode, row.segment.bytes.start);
        tracing::error!(%inode, start, piece = %row.segment.id, tier = tier.name, "a piece of cold data is lost");
    }
}
