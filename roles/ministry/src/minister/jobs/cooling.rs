//! Has the masters copy the segments of quiet files to their tiers. Without a policy, it has no timer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ministry_namespace::{HotSegment, QuietFile};
use ministry_types::cold::{Stage, is_marked};
use ministry_types::limits::CHUNK_BYTES;
use ministry_types::routing::Routing;
use ministry_types::tiers::{Beats, Obstacle, Tier, TierId, Tiers};
use ministry_types::{InodeId, Timestamp};
use ministry_wire::data::cold::ColdOrder;
use tokio::time::{Instant, sleep, timeout};

use crate::minister::Minister;
use crate::minister::state::cleanup_pacing::CleanupFailure;
use crate::minister::state::cold_findings::Waiting;
use crate::minister::state::tier_pauses::TierPauses;
use crate::runner::{Backoff, Failure, Job, Step, until};

const PAGE_INODES: usize = 256;
/// The pause between two passes is a quarter of the shortest wait, within these bounds.
const PAUSE_MIN: Duration = Duration::from_millis(500);
const PAUSE_MAX: Duration = Duration::from_hours(1);
/// The pause after a page, as a multiple of its time.
const PAGE_REST: u32 = 9;
/// How long a file waits until storage has its mark.
const MARK_PATIENCE: Duration = Duration::from_secs(1);
const MARK_POLL: Duration = Duration::from_millis(50);

/// Walks all inodes, and cools one segment at a time.
pub(super) struct Cooler<'a> {
    minister: &'a Minister,
    /// The next page. `None`: the pass has read all.
    next: Option<InodeId>,
    /// The rest of this page, and the offset in its first file.
    files: VecDeque<QuietFile>,
    offset: u64,
    /// The tiers at the start of the pass.
    seen: Arc<Tiers>,
    /// The passes of this shortage. Each takes files that are half as old, so the oldest go first.
    halvings: u32,
    /// What this pass has had to leave.
    waiting: Waiting,
    pauses: TierPauses,
}

/// How the attempt for a segment has ended.
enum Attempt {
    /// The next one begins at `end`. One with too little data is not stored.
    Made {
        end: u64,
        is_stored: bool,
    },
    /// The file has no further one, or is no longer due.
    NoneLeft,
    Hindered(Obstacle),
}

impl Job for Cooler<'_> {
    const RETRY: Option<Backoff> = Some(Backoff::fixed(PAUSE_MIN));
    const RESTS_FIRST: bool = true;

    async fn step(&mut self) -> Result<Step, Failure> {
        let map = Arc::clone(&self.minister.member.context.map.borrow());
        match (self.files.front().copied(), self.next) {
            (Some(file), _) => {
                let (began, attempt) = (Instant::now(), self.cool_next(&map, file).await);
                // The requests of clients have shared the disks meanwhile.
                sleep(began.elapsed().min(PAUSE_MIN)).await;
                let tier = self.tier_of(&map, file).map(|(id, _)| id);
                if let Ok(Attempt::Made { end, is_stored }) = attempt {
                    tier.iter().filter(|_| is_stored).for_each(|id| self.pauses.succeeded(*id));
                    self.offset = end;
                    return Ok(Step::Done);
                }
                (_, self.offset) = (self.files.pop_front(), 0);
                match &attempt {
                    Ok(Attempt::Hindered(obstacle)) => self.note(&map, file, *obstacle).await?,
                    Ok(_) => {}
                    Err(_) => {
                        tier.iter()
                            .for_each(|id| self.pauses.failed(*id, file.inode, Instant::now()));
                        self.note(&map, file, Obstacle::Unavailable).await?;
                    }
                }
                attempt.map(|_| Step::Again(Duration::ZERO))
            }
            (None, Some(from)) => self.read_page(&map, from).await,
            (None, None) => Ok(Step::Done),
        }
    }

    async fn rest(&mut self) {
        if self.next.is_some() || !self.files.is_empty() {
            return;
        }
        let result = (self.seen.requests().searches, std::mem::take(&mut self.waiting));
        self.minister.cold.findings.send_if_modified(|all| {
            let is_new = (all.searched, &all.waiting) != (result.0, &result.1);
            (all.searched, all.waiting) = result;
            is_new
        });
        let (maps, wait) =
            (&self.minister.member.context.map, self.seen.shortest_wait(self.halvings));
        let goes_lower = self.seen.policies().values().any(|policy| {
            self.seen.wait(*policy, self.halvings) != self.seen.wait(*policy, u32::MAX)
        });
        let pause = |wait: Duration| {
            if goes_lower { PAUSE_MIN } else { (wait / 4).clamp(PAUSE_MIN, PAUSE_MAX) }
        };
        let changed = until(maps.clone(), |map| outlook(&map.tiers) != outlook(&self.seen));
        let resumed = self.pauses.next_end(Instant::now());
        let pause =
            wait.map(pause).map(|pause| resumed.map_or(pause, |at| pause.min(at - Instant::now())));
        match pause {
            Some(pause) => _ = timeout(pause, changed).await,
            None => changed.await,
        }
        let before = std::mem::replace(&mut self.seen, Arc::clone(&maps.borrow().tiers));
        self.pauses.begin_pass(
            before.requests().searches != self.seen.requests().searches,
            resumed.is_none(),
        );
        self.next = Some(InodeId(0));
        self.halvings = if self.seen.is_short() { self.halvings.saturating_add(1) } else { 0 };
    }
}

impl<'a> Cooler<'a> {
    pub fn new(minister: &'a Minister) -> Self {
        let (next, files, offset, seen, halvings, waiting, pauses) = Default::default();
        Cooler { minister, next, files, offset, seen, halvings, waiting, pauses }
    }

    /// Returns the time at which a file must have been changed last, to have been quiet for so long.
    fn quiet_since(&self, wait: Duration) -> Timestamp {
        let wait = i64::try_from(wait.as_nanos()).unwrap_or(i64::MAX);
        Timestamp(self.minister.member.context.clock.now().0.saturating_sub(wait))
    }

    /// Returns the tier of a file, if it is old enough.
    fn tier_of<'m>(&self, map: &'m Routing, file: QuietFile) -> Option<(TierId, &'m Tier)> {
        let policy = map.tiers.policy(&map.volumes, file.volume)?;
        let is_due = file.ctime <= self.quiet_since(map.tiers.wait(policy, self.halvings)?);
        policy.tier().filter(|_| is_due).and_then(|id| Some((id, map.tiers.get(id)?)))
    }

    /// Returns why a file cannot cool now.
    fn obstacle(
        &self,
        map: &Routing,
        inode: InodeId,
        id: TierId,
    ) -> Result<Option<Obstacle>, Failure> {
        let Minister { reign, cold, member, .. } = self.minister;
        let shadows =
            reign.read_served(inode, |state| member.machine.namespace().shadows(state, inode))?;
        Ok(match shadows.here() {
            _ if !map.tiers.beats(id).is_some_and(Beats::allow_cooling) => Some(Obstacle::Paused),
            Some(shadows) if !shadows.is_empty() => Some(Obstacle::Snapshot),
            Some(_) if reign.is_open() && self.pauses.admits(id, inode, Instant::now()) => {
                (!cold.is_unused(inode)).then_some(Obstacle::Open)
            }
            _ => Some(Obstacle::Unavailable),
        })
    }

    /// Counts the hot bytes of a file as waiting.
    async fn note(
        &mut self,
        map: &Routing,
        file: QuietFile,
        obstacle: Obstacle,
    ) -> Result<(), Failure> {
        let Some(tier) = self.tier_of(map, file).map(|(_, tier)| tier.clone()) else {
            return Ok(());
        };
        let counted =
            self.minister.reign.scan(move |rules, state| rules.hot_bytes(state, file.inode, &tier));
        if let bytes @ 1.. = counted.await? {
            *self.waiting.entry(file.volume).or_default().entry(obstacle).or_default() += bytes;
        }
        Ok(())
    }

    fn find(&self, inode: InodeId, from: u64, tier: &Tier) -> Result<Option<HotSegment>, Failure> {
        let namespace = self.minister.member.machine.namespace();
        let found = self
            .minister
            .reign
            .read_served(inode, |state| namespace.hot_segment(state, inode, from, tier));
        Ok(found?.here().flatten())
    }

    /// Marks all files of a page first, so that storage confirms their marks together.
    async fn read_page(&mut self, map: &Routing, from: InodeId) -> Result<Step, Failure> {
        let (minister, began) = (self.minister, Instant::now());
        let Some(before) =
            map.tiers.shortest_wait(self.halvings).map(|wait| self.quiet_since(wait))
        else {
            self.next = None;
            return Ok(Step::Done);
        };
        let page = minister
            .reign
            .scan(move |rules, state| rules.quiet_files(state, from, PAGE_INODES, before));
        let ((files, next), rest) = (page.await?, began.elapsed() * PAGE_REST);
        self.next = next;
        for file in files {
            let Some((id, tier)) = self.tier_of(map, file) else { continue };
            if let Some(obstacle) = self.obstacle(map, file.inode, id)? {
                self.note(map, file, obstacle).await?;
                continue;
            }
            let Some(first) = self.find(file.inode, 0, tier)? else { continue };
            // A file that cannot be marked now waits for the next pass.
            match is_marked(first.sequence) || minister.cold.mark(file.inode).await.is_ok() {
                true => self.files.push_back(file),
                false => self.note(map, file, Obstacle::Open).await?,
            }
        }
        Ok(Step::Again(rest))
    }

    /// Tries the next segment of a file.
    async fn cool_next(&self, map: &Routing, file: QuietFile) -> Result<Attempt, Failure> {
        let (Minister { cold, reign, member, .. }, inode) = (self.minister, file.inode);
        // A large file takes long, and may be in use again.
        let is_unchanged = reign.attributes(inode)?.is_some_and(|now| now.ctime == file.ctime);
        let Some((id, tier)) = self.tier_of(map, file).filter(|_| is_unchanged) else {
            return Ok(Attempt::NoneLeft);
        };
        if let Some(obstacle) = self.obstacle(map, inode, id)? {
            return Ok(Attempt::Hindered(obstacle));
        }
        let began = Instant::now();
        let HotSegment { start, sequence, .. } = loop {
            match self.find(inode, self.offset, tier)? {
                Some(found) if found.is_ready => break found,
                Some(_) if began.elapsed() < MARK_PATIENCE => sleep(MARK_POLL).await,
                Some(_) => return Ok(Attempt::Hindered(Obstacle::Unavailable)),
                None => return Ok(Attempt::NoneLeft),
            }
        };
        *cold.attempt.lock() = Some((inode, start));
        let ordered = cold.order((inode, start), ColdOrder::Cool { tier: id, sequence }).await;
        *cold.attempt.lock() = None;
        match ordered {
            Ok(()) => {}
            Err(CleanupFailure::Unavailable | CleanupFailure::Waiting) => {
                return Ok(Attempt::Hindered(Obstacle::Unavailable));
            }
            Err(CleanupFailure::Refused) => {
                return Err(Failure(format!(
                    "file {inode} cannot be copied to the tier {}",
                    tier.name
                )));
            }
        }
        let namespace = member.machine.namespace();
        let chunk = reign
            .read_served(inode, |state| namespace.cold_chunk(state, inode, start / CHUNK_BYTES))?;
        let mut segments = chunk.here().flatten().into_iter().flat_map(|chunk| chunk.segments);
        let new =
            segments.find(|of| of.bytes.start == start && matches!(of.stage, Stage::Cold { .. }));
        if let Some(new) = &new
            && cold.is_stored_by_all().await
        {
            let _else_the_tending_repeats_it =
                cold.order((inode, start), ColdOrder::Release(new.id)).await;
        }
        Ok(Attempt::Made { end: start + tier.segment_bytes, is_stored: new.is_some() })
    }
}

/// Returns what decides about cooling. Most beats change none of it.
fn outlook(tiers: &Tiers) -> impl PartialEq {
    let are_open = Vec::from_iter(tiers.iter().map(|(_, _, beats)| beats.allow_cooling()));
    (tiers.policies(), are_open, tiers.requests().searches, tiers.is_short())
}
