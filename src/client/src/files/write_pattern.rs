//! Predicts where a client will write in a file, and decides when [`crate::io::writer`] asks for these bytes.
//!
//! It knows streams, stripes at equal distances, and random writes within a part of the file. A wrong prediction
//! costs time and nothing else.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use ministry_types::limits::REGIONS_MAX;
use ministry_types::regions::Regions;
use ministry_wire::minister::RegionsWanted;
use tokio::time::Instant;

use super::locked_ranges::{Access, LockedRanges};

/// How far a stream's region reaches ahead, at most.
const AHEAD_MAX: u64 = 64 << 20;
/// Number of runs of adjacent writes that are remembered.
const RUNS_MAX: usize = 64;
/// Number of writes for which a request is worth its message.
const WRITES_PER_REQUEST: u32 = 4;
/// Number of kept writes for which a lease is worth its recall too.
const WRITES_PER_RECALL: u32 = 64;
/// Requests in a row that may serve fewer. Then the client pauses, at least for [`PAUSE_AFTER_POOR`].
const POOR_REQUESTS_MAX: u32 = 8;
/// Pause before the client asks again for bytes that others use. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// Short, because a wrong prediction of another client also causes poor requests, and that one soon corrects it.
const PAUSE_AFTER_POOR: Duration = Duration::from_millis(10);

/// What a client may do with some bytes of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RegionAccess {
    /// It has them for itself.
    Alone,
    /// It knows of no other client that wants regions, and has no regions.
    Uncontested,
    /// It may write them, but not later.
    Contested,
    /// They are not in its regions.
    Outside,
}

/// The writes of this client to one file.
#[derive(Debug, Default)]
pub(crate) struct WritePattern {
    /// The last runs of adjacent writes, the newest first.
    runs: VecDeque<Range<u64>>,
    /// From the lowest written byte to the highest.
    span: Option<Range<u64>>,
    announced: Vec<Range<u64>>,
    pub locked: LockedRanges,
    /// Number of writes since the last request.
    writes: u32,
    /// Those of them that were not kept.
    unkept: u32,
    poor_requests: u32,
    asked: Option<Instant>,
    pause: Duration,
}

impl WritePattern {
    /// Records a write.
    pub fn note(&mut self, bytes: &Range<u64>) {
        self.writes = self.writes.saturating_add(1);
        self.span = span_of(self.span.iter().chain([bytes]));
        match self.runs.front_mut().filter(|run| run.end == bytes.start) {
            Some(run) => run.end = bytes.end,
            None => self.runs.push_front(bytes.clone()),
        }
        self.runs.truncate(RUNS_MAX);
    }

    /// Records bytes that a program will write. `false`: there are too many such regions.
    pub fn announce(&mut self, bytes: &Range<u64>) -> bool {
        let has_room = self.announced.len() < REGIONS_MAX;
        self.announced.extend(has_room.then(|| bytes.clone()));
        has_room
    }

    /// Undoes one [`WritePattern::announce`].
    pub fn withdraw(&mut self, bytes: &Range<u64>) {
        self.announced.extract_if(.., |region| region == bytes).next();
    }

    /// Returns the regions to request for a write that could not be kept, if any.
    pub fn wanted(
        &mut self,
        bytes: &Range<u64>,
        standing: RegionAccess,
        now: Instant,
    ) -> Option<RegionsWanted> {
        let mut announced = self.announced.iter();
        let region =
            announced.find(|region| region.start <= bytes.start && bytes.end <= region.end);
        let (locked, is_due) = self.locked.miss(Access::Write, bytes).unzip();
        self.unkept = self.unkept.saturating_add(1);
        if self.writes.saturating_sub(self.unkept) >= WRITES_PER_RECALL {
            // Otherwise each recall would cost the long pause of an earlier conflict.
            self.pause = self.pause.min(PAUSE_MIN);
        }
        let waited = self.asked.map_or(Duration::MAX, |asked| now - asked);
        match standing {
            RegionAccess::Alone => return None,
            RegionAccess::Uncontested if region.is_none() => return None,
            // The lock has ended whatever conflict the pause is for.
            _ if is_due == Some(true) => {}
            RegionAccess::Outside => {
                let is_poor = self.writes < WRITES_PER_REQUEST;
                self.poor_requests = if is_poor { self.poor_requests + 1 } else { 0 };
                if self.poor_requests > POOR_REQUESTS_MAX {
                    (self.poor_requests, self.span) = (0, None);
                    self.pause = self.pause.max(PAUSE_AFTER_POOR);
                    return None;
                }
            }
            _ if waited < self.pause || (region.is_none() && self.writes < WRITES_PER_REQUEST) => {
                return None;
            }
            // The last lease has lasted.
            _ if waited > 2 * self.pause + PAUSE_MIN => self.pause = PAUSE_MIN,
            _ => self.pause = (2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX),
        }
        if standing == RegionAccess::Contested {
            // Otherwise one old write would keep the bytes in between from others for ever.
            self.span = span_of(self.runs.iter());
        }
        (self.writes, self.unkept, self.asked) = (0, 0, Some(now));
        Some(match region {
            Some(region) => {
                RegionsWanted { required: region.clone(), desired: self.announced.clone().into() }
            }
            None => RegionsWanted {
                required: bytes.clone(),
                desired: locked.map_or_else(|| self.predict(bytes), Regions::from),
            },
        })
    }

    fn predict(&mut self, bytes: &Range<u64>) -> Regions {
        let length = |run: &Range<u64>| run.end - run.start;
        match &*self.runs.make_contiguous() {
            [last, second, first, ..]
                if first.end < second.start
                    && last.start + first.start == 2 * second.start
                    && length(first) == length(second)
                    && length(last) <= length(first) =>
            {
                let starts = (0..REGIONS_MAX as u64)
                    .map(|step| last.start + step * (second.start - first.start));
                Vec::from_iter(starts.map(|start| start..start + length(first))).into()
            }
            [last, ..] if length(last) > 2 * length(bytes) => {
                (last.start..last.end + (2 * length(last)).min(AHEAD_MAX)).into()
            }
            _ => self.span.clone().unwrap_or_default().into(),
        }
    }
}

fn span_of<'a>(ranges: impl Iterator<Item = &'a Range<u64>>) -> Option<Range<u64>> {
    ranges.cloned().reduce(|span, next| span.start.min(next.start)..span.end.max(next.end))
}

#[cfg(test)]
mod tests {
    use ministry_types::placement::mix;

    use super::*;

    const WRITES: u64 = 10_000;

    /// Makes writes of ten bytes. Returns the number of requests and the last regions.
    fn requests(place: fn(u64) -> u64, taken: &Regions) -> (u32, Option<Regions>) {
        let (mut pattern, mut held, mut count) = (WritePattern::default(), None::<Regions>, 0);
        let now = Instant::now();
        for bytes in (0..WRITES).map(place).map(|at| 10 * at..10 * at + 10) {
            pattern.note(&bytes);
            let standing = match &held {
                Some(regions) if regions.covers(&bytes) => continue,
                Some(_) => RegionAccess::Outside,
                None => RegionAccess::Contested,
            };
            held = pattern
                .wanted(&bytes, standing, now)
                .map(|wanted| wanted.desired.without(taken).with(wanted.required));
            count += u32::from(held.is_some());
        }
        (count, held)
    }

    #[test]
    fn streams_stripes_and_parts_need_few_requests_and_leave_the_rest_to_others() {
        let free = Regions::default();
        let (count, held) = requests(|write| write, &free);
        assert!(count < 10 && held.is_some(), "{count}");
        let (count, held) = requests(|write| write / 8 * 16 + write % 8, &free);
        assert!(
            count < 30
                && held.unwrap().ranges().iter().all(|stripe| stripe.end - stripe.start == 80),
            "{count}"
        );
        let (count, held) = requests(|write| 5_000 + mix(write) % 5_000, &free);
        assert!(count < 30 && !held.unwrap().overlaps(&(0..50_000).into()), "{count}");
    }

    #[test]
    fn a_client_stops_asking_for_bytes_that_others_write() {
        assert_eq!(
            requests(|write| mix(write) % 5_000, &(0..50_000).into()),
            (POOR_REQUESTS_MAX + 1, None)
        );
    }

    #[test]
    fn a_useful_lease_ends_the_long_pauses_of_a_conflict() {
        let (mut pattern, mut now) = (WritePattern::default(), Instant::now());
        // Makes some writes that are kept, and one that is not.
        let mut asks_after = |kept: u32| {
            (0..=kept).for_each(|_| pattern.note(&(0..10)));
            now += Duration::from_millis(1) * (kept + 1);
            pattern.wanted(&(0..10), RegionAccess::Contested, now).is_some()
        };
        let asking: Vec<u32> = (0..700).filter(|_| asks_after(0)).collect();
        assert_eq!(asking, [3, 8, 18, 38, 78, 158, 318, 638]);
        assert!(!asks_after(1));
        assert!(asks_after(WRITES_PER_RECALL));
    }
}
