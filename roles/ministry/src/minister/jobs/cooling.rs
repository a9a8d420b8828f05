//! Has the masters copy the segments of quiet files to their tiers. Without a policy, it has no timer.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use ministry_namespace::{HotSegment, QuietFile};
use ministry_types::cold::{Stage, is_marked};
use ministry_types::limits::CHUNK_BYTES;
use ministry_types::routing::Routing;
use ministry_types::tiers::{Tier, TierId, TierPolicy, Tiers};
use ministry_types::{InodeId, Timestamp};
use ministry_wire::data::cold::ColdOrder;
use tokio::time::{Instant, sleep, timeout};

use crate::minister::Minister;
use crate::minister::state::cleanup_pacing::CleanupFailure;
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
}

impl Job for Cooler<'_> {
    /// Each failed attempt leaves a row of garbage.
    const RETRY: Option<Backoff> =
        Some(Backoff { first: Duration::from_secs(1), longest: Duration::from_mins(10) });
    const RESTS_FIRST: bool = true;

    async fn step(&mut self) -> Result<Step, Failure> {
        let map = Arc::clone(&self.minister.member.context.map.borrow());
        match (self.files.front().copied(), self.next) {
            (Some(file), _) => {
                let (began, cooled) = (Instant::now(), self.cool_next(&map, file).await);
                match cooled {
                    Ok(Some(end)) => self.offset = end,
                    _ => (_, self.offset) = (self.files.pop_front(), 0),
                }
                // The requests of clients have shared the disks meanwhile.
                sleep(began.elapsed().min(PAUSE_MIN)).await;
                cooled
                    .map(|end| if end.is_some() { Step::Done } else { Step::Again(Duration::ZERO) })
            }
            (None, Some(from)) => self.read_page(&map, from).await,
            (None, None) => Ok(Step::Done),
        }
    }

    async fn rest(&mut self) {
        if self.next.is_some() || !self.files.is_empty() {
            return;
        }
        let maps = &self.minister.member.context.map;
        let pause = self.seen.shortest_wait().map(|wait| (wait / 4).clamp(PAUSE_MIN, PAUSE_MAX));
        let changed = until(maps.clone(), |map| outlook(&map.tiers) != outlook(&self.seen));
        match pause {
            Some(pause) => _ = timeout(pause, changed).await,
            None => changed.await,
        }
        (self.seen, self.next) = (Arc::clone(&maps.borrow().tiers), Some(InodeId(0)));
    }
}

impl<'a> Cooler<'a> {
    pub fn new(minister: &'a Minister) -> Self {
        Cooler { minister, next: None, files: VecDeque::new(), offset: 0, seen: Arc::default() }
    }

    /// Returns the time at which a file must have been changed last, to have been quiet for so long.
    fn quiet_since(&self, wait: Duration) -> Timestamp {
        let wait = i64::try_from(wait.as_nanos()).unwrap_or(i64::MAX);
        Timestamp(self.minister.member.context.clock.now().0.saturating_sub(wait))
    }

    /// Returns the tier of a file, if it may cool now.
    fn tier_of<'m>(&self, map: &'m Routing, file: QuietFile) -> Option<(TierId, &'m Tier)> {
        let TierPolicy::Cool { tier, after } = map.tiers.policy(&map.volumes, file.volume)? else {
            return None;
        };
        let is_due = map.tiers.beats(tier)?.allow_cooling()
            && file.ctime <= self.quiet_since(after)
            && self.minister.cold.is_unused(file.inode);
        Some((tier, map.tiers.get(tier).filter(|_| is_due)?))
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
        let Some(before) = map.tiers.shortest_wait().map(|wait| self.quiet_since(wait)) else {
            self.next = None;
            return Ok(Step::Done);
        };
        let page = minister
            .reign
            .scan(move |rules, state| rules.quiet_files(state, from, PAGE_INODES, before));
        let ((files, next), rest) = (page.await?, began.elapsed() * PAGE_REST);
        self.next = next;
        for file in files {
            let Some((_, tier)) = self.tier_of(map, file) else { continue };
            let Some(first) = self.find(file.inode, 0, tier)? else { continue };
            // A file that cannot be marked now waits for the next pass.
            if is_marked(first.sequence) || minister.cold.mark(file.inode).await.is_ok() {
                self.files.push_back(file);
            }
        }
        Ok(Step::Again(rest))
    }

    /// Tries the next segment of a file, and returns its end. `None`: the pass has no further one.
    async fn cool_next(&self, map: &Routing, file: QuietFile) -> Result<Option<u64>, Failure> {
        let (Minister { cold, reign, member, .. }, inode) = (self.minister, file.inode);
        // A large file takes long, and may be in use again.
        let is_unchanged = reign.attributes(inode)?.is_some_and(|now| now.ctime == file.ctime);
        let Some((id, tier)) = self.tier_of(map, file).filter(|_| is_unchanged) else {
            return Ok(None);
        };
        let began = Instant::now();
        let HotSegment { start, sequence, .. } = loop {
            match self.find(inode, self.offset, tier)? {
                Some(found) if found.is_ready => break found,
                Some(_) if began.elapsed() < MARK_PATIENCE => sleep(MARK_POLL).await,
                _ => return Ok(None),
            }
        };
        *cold.attempt.lock() = Some((inode, start));
        let ordered = cold.order((inode, start), ColdOrder::Cool { tier: id, sequence }).await;
        *cold.attempt.lock() = None;
        match ordered {
            Ok(()) => {}
            Err(CleanupFailure::Unavailable | CleanupFailure::Waiting) => return Ok(None),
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
        if let Some(new) =
            segments.find(|of| of.bytes.start == start && matches!(of.stage, Stage::Cold { .. }))
            && cold.is_stored_by_all().await
        {
            let _else_the_tending_repeats_it =
                cold.order((inode, start), ColdOrder::Release(new.id)).await;
        }
        Ok(Some(start + tier.segment_bytes))
    }
}

/// Returns what decides about cooling. Most beats change none of it.
fn outlook(tiers: &Tiers) -> impl PartialEq {
    (tiers.policies(), Vec::from_iter(tiers.iter().map(|(_, _, beats)| beats.allow_cooling())))
}
