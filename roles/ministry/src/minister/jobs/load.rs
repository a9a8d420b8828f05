//! Finds the directories of the sampled requests, and from them what the minister tells the balancer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ministry_balance::popularity::Popularity;
use ministry_roles_common::load::samples::{SAMPLE_ROUND, Sample};
use ministry_types::balance::Candidate;
use ministry_types::load::LOAD_INTERVAL;
use ministry_types::{InodeId, LogIndex, MapVersion, MinistryId};
use ministry_wire::minister::Refusal;
use tokio::time::{Instant, sleep, timeout};

use super::locator::Locator;
use crate::minister::Minister;
use crate::runner::{Failure, Job, Step};

/// A file that has been in use for this long would stay in a migration.
const STAYS_AFTER: Duration = Duration::from_secs(10);
/// The requests in a younger directory count for its parent. No migration would come in time for them.
const NEWBORN: Duration = Duration::from_secs(1);

/// What a minister has learned from samples.
#[derive(Default)]
struct Observed {
    popularity: Popularity,
    /// Files in use, with the times of their first and their last sample.
    in_use: BTreeMap<InodeId, (Instant, Instant)>,
}

/// Keeps the split candidates current.
pub(super) struct LoadTracker<'a> {
    minister: &'a Arc<Minister>,
    observed: Observed,
    concluded: Instant,
    /// The state and the map in which nothing was left to evaluate. A new sample ends that.
    idle_at: Option<(LogIndex, MapVersion)>,
}

impl Job for LoadTracker<'_> {
    const RESTS_FIRST: bool = true;

    async fn step(&mut self) -> Result<Step, Failure> {
        let (member, locator) = (&self.minister.member, Locator::new(self.minister));
        let now = Some((member.machine.applied_index(), member.context.map.borrow().version));
        let passed = Some(self.concluded.elapsed()).filter(|passed| *passed >= LOAD_INTERVAL);
        self.concluded += passed.unwrap_or_default();
        if self.idle_at == now {
            return Ok(Step::Done);
        }
        let mut observed = std::mem::take(&mut self.observed);
        let round = move || {
            observed.add_samples(&locator);
            (passed.map(|passed| observed.conclude(&locator, passed)), observed)
        };
        let conclusion;
        (conclusion, self.observed) =
            member.context.threads.call(round).await.ok_or(Refusal::Unknown)?;
        if let Some(mut candidates) = conclusion {
            Locator::new(self.minister).label(&mut candidates).await;
            self.offer(candidates);
        }
        self.idle_at = now.filter(|_| passed.is_some() && self.observed.popularity.is_empty());
        Ok(Step::Done)
    }

    async fn rest(&mut self) {
        if timeout(LOAD_INTERVAL, self.minister.meter().sampled.notified()).await.is_ok() {
            self.idle_at = None;
            sleep(SAMPLE_ROUND).await;
        }
    }
}

impl Drop for LoadTracker<'_> {
    fn drop(&mut self) {
        self.offer(Vec::new());
    }
}

impl<'a> LoadTracker<'a> {
    pub fn new(minister: &'a Arc<Minister>) -> Self {
        // Those of a clerk can be of any age.
        minister.meter().samples.iter().for_each(|samples| drop(samples.take()));
        let observed = Observed::default();
        LoadTracker { minister, observed, concluded: Instant::now(), idle_at: None }
    }

    fn offer(&self, candidates: Vec<Candidate>) {
        self.minister.meter().details.lock().minister.by_load = candidates;
    }
}

impl Observed {
    /// Adds the samples of a round. May block.
    fn add_samples(&mut self, locator: &Locator) {
        self.in_use.retain(|_, (_, last)| last.elapsed() < STAYS_AFTER);
        let [reads, writes, (pairs, weight)] =
            locator.minister.meter().samples.each_ref().map(|of| of.take());
        for (samples, requests) in [(reads.0, [reads.1, 0.0]), (writes.0, [0.0, writes.1])] {
            for sample in samples {
                let Some(path) = self.place(sample, locator) else { continue };
                self.popularity.add(&path, requests);
                for pair in path.windows(2) {
                    let spread = locator.map.spreads.all().get(&pair[0]);
                    if spread.is_some_and(|it| self.popularity.is_worth_moving(pair[1], it.kind)) {
                        locator.minister.migrations.state.busy_children.note(pair[1]);
                    }
                }
            }
        }
        for Sample { inode, second, .. } in pairs {
            if let Some(paths) = locator.path(inode).zip(second.and_then(|at| locator.path(at))) {
                self.popularity.add_pair(paths.into(), weight);
            }
        }
    }

    fn place(&mut self, sample: Sample, locator: &Locator) -> Option<Vec<InodeId>> {
        let mut path = locator.path(sample.inode).or_else(|| locator.path(sample.fallback?))?;
        if path.last() != Some(&sample.inode) && locator.minister.admission.is_in_use(sample.inode)
        {
            let now = Instant::now();
            let (first, last) = self.in_use.entry(sample.inode).or_insert((now, now));
            *last = now;
            if now - *first >= STAYS_AFTER {
                path.clear();
            }
        }
        let (machine, now) =
            (&locator.minister.member.machine, locator.minister.member.context.clock.now());
        let is_newborn = |directory: &mut InodeId| {
            let birth = machine.namespace().birth(machine.reader(), *directory).ok().flatten();
            birth.is_some_and(|birth| u128::from(now.0.abs_diff(birth.0)) < NEWBORN.as_nanos())
        };
        while path.pop_if(is_newborn).is_some() {}
        Some(path)
    }

    /// Renews the parent, and returns the candidates. `passed`: the time since the last call. May block.
    fn conclude(&mut self, locator: &Locator, passed: Duration) -> Vec<Candidate> {
        let (meter, parent) = (locator.minister.meter(), parent_ministry(locator));
        meter.as_minister.lock().parent = parent;
        self.popularity.retain(|directory| locator.is_here(directory));
        let candidates = self.popularity.candidates(meter.read_share(), locator);
        self.popularity.decay(passed);
        candidates
    }
}

fn parent_ministry(locator @ Locator { map, minister, .. }: &Locator) -> Option<MinistryId> {
    let me = minister.member.ministry;
    let path = locator.path(map.ministries.get(&me)?.root)?;
    map.ownership.owner(*path.first()?).filter(|owner| *owner != me)
}
