//! When scheduled snapshots are taken and deleted. All periods are in UTC.
//!
//! Retention counts snapshots, not their ages. So a wrong clock or a long outage deletes no more than a new snapshot does.

use std::time::{Duration, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

use super::{Snapshot, SnapshotId, Snapshots};
use crate::Timestamp;
use crate::limits::SNAPSHOTS_PER_FILE_MAX;
use crate::volumes::VolumeId;

const MINUTE: u64 = 60;
const DAY: u64 = 24 * 3600;
/// The first day of 1970 was a Thursday, and weeks begin on Mondays.
const WEEK_OFFSET: u64 = 3 * DAY;
/// Seconds without a further attempt, for each one that has failed in a row.
const RETRY_SECONDS: u64 = 5;

/// The schedule of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    /// One snapshot is taken in each period of this length.
    pub every: Duration,
    /// So many of the newest are kept.
    pub keep: u32,
    /// So is the last one of each of so many days.
    pub daily: u32,
    /// The same for weeks.
    pub weekly: u32,
}

fn seconds(time: Timestamp) -> u64 {
    u64::try_from(time.0).unwrap_or(0) / 1_000_000_000
}

/// Returns a name for a snapshot of this time. It has no colon, which Windows does not allow.
pub fn name_of(time: Timestamp) -> String {
    let time = UNIX_EPOCH + Duration::from_secs(seconds(time));
    humantime::format_rfc3339_seconds(time).to_string().replace(':', "-")
}

impl Schedule {
    /// Fails if it cannot be followed.
    pub fn check(&self) -> Result<(), String> {
        let kept: u64 = [self.keep, self.daily, self.weekly].map(u64::from).iter().sum();
        if !(MINUTE..=366 * DAY).contains(&self.every.as_secs()) {
            Err("the interval must be between a minute and a year".to_owned())
        } else if self.keep == 0 {
            Err("a schedule must keep at least its newest snapshot".to_owned())
        } else if kept >= SNAPSHOTS_PER_FILE_MAX as u64 {
            Err(format!(
                "a schedule can keep at most {} snapshots, not {kept}",
                SNAPSHOTS_PER_FILE_MAX - 1
            ))
        } else {
            Ok(())
        }
    }
}

impl Snapshots {
    fn scheduled(&self, volume: VolumeId) -> impl Iterator<Item = &Snapshot> {
        self.of(volume).rev().filter(|row| row.is_scheduled)
    }

    /// Returns the volumes that should get a snapshot now.
    pub fn due(&self, now: Timestamp) -> Vec<VolumeId> {
        let rests = self.failure.as_ref().is_some_and(|failure| {
            let pause = MINUTE.min(RETRY_SECONDS * u64::from(failure.count));
            seconds(now).abs_diff(seconds(failure.time)) < pause
        });
        if rests || self.taking.is_some() {
            return Vec::new();
        }
        let due = self.schedules.iter().filter(|(volume, (schedule, _))| {
            let period = |time| seconds(time) / schedule.every.as_secs();
            self.scheduled(**volume).all(|row| period(row.time) != period(now))
        });
        let mut due = Vec::from_iter(due.map(|(volume, _)| *volume));
        // One that always fails must not starve the others.
        let failures = self.failure.as_ref().map_or(0, |failure| failure.count as usize);
        let first = failures.checked_rem(due.len()).unwrap_or(0);
        due.rotate_left(first);
        due
    }

    /// Returns whether the next snapshot of a schedule is more than five minutes late.
    pub fn is_overdue(&self, volume: VolumeId, now: Timestamp) -> bool {
        self.schedules.get(&volume).is_some_and(|(schedule, since)| {
            let every = schedule.every.as_secs();
            let next = self
                .scheduled(volume)
                .next()
                .map_or(0, |row| (seconds(row.time) / every + 1) * every);
            seconds(now) > next.max(seconds(*since)) + 5 * MINUTE
        })
    }

    /// Returns the snapshots that the schedule of a volume no longer keeps.
    pub fn expired(&self, volume: VolumeId) -> Vec<SnapshotId> {
        let Some((schedule, _)) = self.schedules.get(&volume) else { return Vec::new() };
        let all = Vec::from_iter(self.scheduled(volume));
        let last_of_each = |length: u64, count: u32| {
            let period = move |row: &Snapshot| (seconds(row.time) + WEEK_OFFSET) / length;
            let periods = all.chunk_by(move |one, next| period(one) == period(next));
            periods.take(count as usize).map(|rows| rows[0].id)
        };
        let kept = Vec::from_iter(
            last_of_each(DAY, schedule.daily).chain(last_of_each(7 * DAY, schedule.weekly)),
        );
        let older = all.iter().skip(schedule.keep as usize);
        older.filter(|row| !row.is_pinned && !kept.contains(&row.id)).map(|row| row.id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::volumes::Volumes;

    const ROOT: VolumeId = VolumeId::ROOT;

    fn at(hour: i64) -> Timestamp {
        Timestamp::new(hour * 3600, 0)
    }

    /// Follows an hourly schedule through these hours. Returns the table, and the hours of its snapshots.
    fn follow(hours: impl Iterator<Item = i64>) -> (Snapshots, Vec<i64>) {
        let schedule = Schedule { every: Duration::from_secs(3600), keep: 2, daily: 3, weekly: 2 };
        let mut table =
            Snapshots { schedules: [(ROOT, (schedule, at(0)))].into(), ..Snapshots::default() };
        for (id, hour) in (1..).map(SnapshotId).zip(hours) {
            for volume in table.due(at(hour)) {
                let row = table.draft(&Volumes::default(), volume, &id.to_string()).unwrap();
                let row = Snapshot {
                    id,
                    time: at(hour),
                    is_scheduled: hour != 5,
                    is_pinned: hour == 7,
                    ..row
                };
                table.rows.insert(id, row);
                table.expired(volume).iter().for_each(|id| drop(table.rows.remove(id)));
            }
        }
        let hours = table.of(ROOT).map(|row| seconds(row.time) as i64 / 3600).collect();
        (table, hours)
    }

    #[test]
    fn retention_keeps_the_newest_the_last_of_each_period_and_what_an_operator_wants() {
        let (table, hours) = follow((0..=200).flat_map(|hour| [hour, hour.max(6)]).skip(10));
        // Hour 95 is the last of a Sunday.
        assert_eq!(hours, [5, 7, 95, 167, 191, 199, 200]);
        assert!(!table.is_overdue(ROOT, at(201)) && table.is_overdue(ROOT, at(202)));
    }

    #[test]
    fn a_clock_that_jumps_neither_stops_the_schedule_nor_empties_it() {
        let (_, hours) = follow([30, 31, 1_000_000, 32, 33].into_iter());
        assert_eq!(hours, [31, 1_000_000, 32, 33]);
    }
}
