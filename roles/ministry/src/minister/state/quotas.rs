//! What a minister knows of the usage of volumes in all ministries, and who spends their room.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_types::quota::{ALLOWANCE_LIFETIME, Usage, VolumeUsage};
use ministry_types::routing::Routing;
use ministry_types::volumes::{VolumeId, Volumes};
use ministry_types::{MapVersion, MinistryId, SessionId};
use ministry_wire::usage::UsageReport;
use parking_lot::Mutex;
use tokio::time::Instant;

/// How long a ministry may be silent before its last report is used. It is then asked at this interval.
const PATIENCE: Duration = Duration::from_secs(5);
/// Interval at which a ministry is asked that has nothing of a volume. The map does not show each arrival.
const RECHECK: Duration = Duration::from_secs(30);
/// The allowances of all sessions together are about one of so many parts of the room.
const ROOM_PARTS: u64 = 8;

/// Returns when each ministry has last got inodes.
pub fn last_gains(map: &Routing) -> BTreeMap<MinistryId, MapVersion> {
    let mut gains = BTreeMap::<MinistryId, MapVersion>::new();
    for interval in map.ownership.intervals() {
        let last = gains.entry(interval.owner).or_default();
        last.0 = last.0.max(interval.generation);
    }
    gains
}

/// A report with its request.
pub struct Report {
    pub usage: UsageReport,
    pub asked: Instant,
    pub is_exact: bool,
    /// The version of the volumes then.
    pub version: MapVersion,
}

#[derive(Default)]
struct Source {
    report: Option<Report>,
    /// The first and the last failure since.
    failures: Option<(Instant, Instant)>,
}

/// The last report of each ministry.
#[derive(Default)]
pub struct UsageTable {
    sources: BTreeMap<MinistryId, Source>,
}

impl UsageTable {
    /// Follows the map, and returns the ministries that may have inodes of a volume or its nested ones.
    pub fn holders(&mut self, map: &Routing, volume: VolumeId) -> BTreeSet<MinistryId> {
        let gains = last_gains(map);
        self.sources.retain(|ministry, _| gains.contains_key(ministry));
        let holders = gains.into_iter().filter(|(ministry, gain)| {
            let report = &self.sources.entry(*ministry).or_default().report;
            report.as_ref().is_none_or(|Report { usage, version, .. }| {
                volume == VolumeId::ROOT
                    || usage.ownership < *gain
                    || *version != map.volumes.version
                    || usage.volumes.keys().any(|inner| map.volumes.contains(volume, *inner))
            })
        });
        holders.map(|(ministry, _)| ministry).collect()
    }

    /// Returns the ministries to ask for a sum that was requested at `since`.
    pub fn due(
        &self,
        holders: &BTreeSet<MinistryId>,
        since: Instant,
        is_exact: bool,
    ) -> Vec<MinistryId> {
        let due = self.sources.iter().filter(|(ministry, source)| {
            let is_holder = holders.contains(ministry);
            let is_old = source.report.as_ref().is_none_or(|report| match is_holder {
                true if is_exact => !report.is_exact || report.asked <= since,
                true => report.asked + ALLOWANCE_LIFETIME <= since,
                false => report.asked.elapsed() >= RECHECK,
            });
            let may_ask = source.failures.is_none_or(|(first, last)| {
                (is_holder && last < first + PATIENCE && last <= since)
                    || last.elapsed() >= PATIENCE
            });
            is_old && may_ask
        });
        due.map(|(ministry, _)| *ministry).collect()
    }

    /// Stores the result of a request.
    pub fn note(&mut self, ministry: MinistryId, report: Option<Report>) {
        let (source, now) = (self.sources.entry(ministry).or_default(), Instant::now());
        match report {
            Some(_) => *source = Source { report, failures: None },
            None => source.failures.get_or_insert((now, now)).1 = now,
        }
    }

    fn of(&self, holders: &BTreeSet<MinistryId>) -> impl Iterator<Item = &Source> {
        holders.iter().filter_map(|ministry| self.sources.get(ministry))
    }

    /// Returns those holders of a volume that have answered the last request.
    pub fn answering(&mut self, map: &Routing, volume: VolumeId) -> BTreeSet<MinistryId> {
        let mut holders = self.holders(map, volume);
        holders.retain(|ministry| self.sources[ministry].failures.is_none());
        holders
    }

    /// Returns whether a holder has just become silent, as in a failover, and its last report does not do.
    pub fn must_wait(&self, holders: &BTreeSet<MinistryId>, is_exact: bool) -> bool {
        self.of(holders).any(|source| {
            source.failures.is_some_and(|(first, last)| last < first + PATIENCE)
                && (is_exact || source.report.is_none())
        })
    }

    /// Returns whether the holders that answer have reported by the owners of this map.
    pub fn agree(&self, holders: &BTreeSet<MinistryId>, map: &Routing) -> bool {
        let last = last_gains(map).into_values().max();
        let mut answering = self.of(holders).filter(|source| source.failures.is_none());
        answering.all(|source| source.report.as_ref().map(|of| of.usage.ownership) == last)
    }

    /// Returns whether the holders answer, and have counted all of the volume.
    pub fn is_complete(&self, holders: &BTreeSet<MinistryId>, volume: VolumeId) -> bool {
        self.of(holders).all(|source| {
            let has_root = source.report.as_ref().is_some_and(|report| report.usage.has_root);
            source.failures.is_none() && (has_root || volume != VolumeId::ROOT)
        })
    }

    /// Returns what is below the root of each volume.
    pub fn sums(&self, volumes: &Volumes) -> BTreeMap<VolumeId, VolumeUsage> {
        let mut sums = BTreeMap::<VolumeId, VolumeUsage>::new();
        let reports = self.sources.values().filter_map(|source| source.report.as_ref());
        for (inner, usage) in reports.flat_map(|report| &report.usage.volumes) {
            for volume in volumes.chain(*inner) {
                let sum = sums.entry(volume.id).or_default();
                (sum.named, sum.orphans) = (sum.named + usage.named, sum.orphans + usage.orphans);
            }
        }
        sums.values_mut().for_each(|sum| sum.named = sum.named - Usage::new(0, 1));
        sums
    }
}

/// The sessions that have just asked for an allowance.
#[derive(Default)]
pub struct Spenders(Mutex<BTreeMap<(VolumeId, SessionId), Instant>>);

impl Spenders {
    /// Returns a session's share of the room in a volume.
    pub fn allowance(&self, volume: VolumeId, session: SessionId, room: Usage) -> Usage {
        let (mut spenders, now) = (self.0.lock(), Instant::now());
        spenders.retain(|_, asked| now < *asked + 2 * ALLOWANCE_LIFETIME);
        spenders.insert((volume, session), now);
        let parts = ROOM_PARTS * spenders.keys().filter(|(of, _)| *of == volume).count() as u64;
        Usage::new(room.bytes / parts, room.files / parts)
    }
}
