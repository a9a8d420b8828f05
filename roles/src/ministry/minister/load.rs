//! Finds the directories of the sampled requests, and from them what the minister tells the balancer.

use std::collections::BTreeMap;
use std::time::Duration;

use ministry_types::limits::{KEEP_ALIVE_INTERVAL, MIGRATED_ENTRIES_MAX};
use ministry_types::load::MinisterLoad;
use ministry_types::{InodeId, MinistryId};
use tokio::time::Instant;

use super::Minister;
use crate::load::MinistryMeter;
use crate::load::popularity::{Hit, Popularity};
use crate::load::samples::Sample;

/// A file that has been in use for this long would stay in a migration.
const STAYS_AFTER: Duration = Duration::from_secs(10);
/// No system call takes a longer path.
const DEPTH_MAX: usize = 2048;

/// What a minister has learned from samples.
#[derive(Default)]
pub(in crate::ministry) struct Observed {
    pub popularity: Popularity,
    /// Files in use, with the times of their first and their last sample.
    in_use: BTreeMap<InodeId, (Instant, Instant)>,
}

impl Minister {
    pub fn meter(&self) -> &MinistryMeter {
        &self.member.meter
    }

    pub(in crate::ministry) fn load(&self) -> MinisterLoad {
        let hears_all_sessions = self.is_open()
            && self.sessions.all_heard_within(2 * KEEP_ALIVE_INTERVAL, Instant::now());
        MinisterLoad { hears_all_sessions, ..self.member.meter.as_minister.lock().clone() }
    }

    /// Adds the samples of a round. May block.
    pub(in crate::ministry) fn observe(&self, observed: &mut Observed) {
        observed.in_use.retain(|_, (_, last)| last.elapsed() < STAYS_AFTER);
        for (kind, samples) in self.member.meter.samples.iter().enumerate() {
            let (samples, weight) = samples.take();
            for sample in samples {
                if let Some(mut hit) = self.place(sample, observed) {
                    hit.requests[kind] = weight;
                    observed.popularity.add(hit);
                }
            }
        }
    }

    fn place(&self, sample: Sample, observed: &mut Observed) -> Option<Hit> {
        let (path, is_large) =
            self.directories_of(sample.inode).or_else(|| self.directories_of(sample.fallback?))?;
        let mut stays = is_large;
        if path.last() != Some(&sample.inode) && self.is_in_use(sample.inode) {
            let now = Instant::now();
            let (first, last) = observed.in_use.entry(sample.inode).or_insert((now, now));
            *last = now;
            stays |= now - *first >= STAYS_AFTER;
        }
        let second = sample.second.filter(|second| *second != sample.inode);
        let second = second.and_then(|inode| self.directories_of(inode));
        let movable = |(path, stays)| if stays { Vec::new() } else { path };
        Some(Hit { path: movable((path, stays)), second: second.map(movable), ..Hit::default() })
    }

    /// A state that cannot be read is reported by the requests.
    fn locate(&self, inode: InodeId) -> Option<(InodeId, Option<u64>)> {
        self.member.machine.namespace().locate(self.member.machine.reader(), inode).ok()?
    }

    /// Returns the [`Hit::path`] of an inode, and whether its directory is too large to migrate. `None`: it is gone.
    fn directories_of(&self, inode: InodeId) -> Option<(Vec<InodeId>, bool)> {
        let (mut path, mut at, mut is_large) = (Vec::new(), inode, false);
        for _ in 0..DEPTH_MAX {
            let found = if at == InodeId::ROOT { None } else { self.locate(at) };
            let Some((parent, entries)) = found else {
                path.reverse();
                return (at != inode || at == InodeId::ROOT).then_some((path, is_large));
            };
            if let Some(entries) = entries {
                is_large |= path.is_empty() && entries > MIGRATED_ENTRIES_MAX;
                path.push(at);
            }
            // The tree is detached, or renames have overtaken the walk.
            if path.contains(&parent) {
                break;
            }
            at = parent;
        }
        None
    }

    /// Renews the parent, and returns [`Popularity::candidate`]. `passed`: the time since the last call. May block.
    pub(in crate::ministry) fn conclude(
        &self,
        observed: &mut Observed,
        passed: Duration,
    ) -> Option<(Vec<InodeId>, f64)> {
        let (map, meter) = (self.member.context.map.borrow().clone(), &self.member.meter);
        let has_left = |inode| map.ownership.owner(inode) != Some(self.member.ministry);
        if observed.popularity.directories().any(has_left) {
            *observed = Observed::default();
        }
        let exists = |inode| self.locate(inode).is_some_and(|(parent, _)| parent != inode);
        let candidate = observed.popularity.candidate(meter.read_share(), exists);
        observed.popularity.decay(passed);
        let parent = self.parent_ministry();
        meter.as_minister.lock().parent = parent;
        candidate
    }

    fn parent_ministry(&self) -> Option<MinistryId> {
        let (map, me) = (self.member.context.map.borrow().clone(), self.member.ministry);
        let (path, _) = self.directories_of(map.ministries.get(&me)?.root)?;
        map.ownership.owner(self.locate(*path.first()?)?.0).filter(|owner| *owner != me)
    }
}
