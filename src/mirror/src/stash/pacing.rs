//! Slows the pushes of a large file that keeps changing. Each push leaves a whole version in the trash.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Instant;

use crate::entry::BLOCK_BYTES;

/// So many pushes in a row have no pause, as when a person saves again.
const FREE_PUSHES: u32 = 3;
/// The pause after these. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_secs(30);
/// The longest pause is a second for each so many bytes, up to an hour.
const BYTES_PER_SECOND: u64 = 32 << 10;
const PAUSE_MAX: Duration = Duration::from_hours(1);
/// A file that stays unchanged for this time after its pause begins anew.
const CALM: Duration = Duration::from_mins(2);

/// The end of the pause of each busy file, and the number of its pushes in a row.
#[derive(Default)]
pub struct Pacing(BTreeMap<PathBuf, (Instant, u32)>);

impl Pacing {
    /// Returns until when the changes of a file wait.
    pub fn resume_at(&self, path: &Path) -> Option<Instant> {
        self.0.get(path).map(|(end, _)| *end)
    }

    pub fn note_push(&mut self, path: &Path, size: u64, now: Instant) {
        if size <= BLOCK_BYTES {
            self.0.remove(path);
            return;
        }
        let (end, pushes) = self.0.entry(path.to_owned()).or_insert((now, 0));
        *pushes += 1;
        let doublings = pushes.checked_sub(FREE_PUSHES);
        let pause = doublings.map_or(Duration::ZERO, |count| FIRST_PAUSE * (1 << count.min(8)));
        *end = now + pause.min(Duration::from_secs(size / BYTES_PER_SECOND)).min(PAUSE_MAX);
    }

    pub fn forget_calm(&mut self, now: Instant) {
        self.0.retain(|_, (end, _)| now < *end + CALM);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the pushes in a day of a file that changes at this interval.
    fn pushes(size: u64, seconds: u64) -> usize {
        let (mut pacing, start, path) = (Pacing::default(), Instant::now(), Path::new("log"));
        let times = (0..86_400 / seconds).map(|step| start + Duration::from_secs(step * seconds));
        let is_pushed = |now: &Instant| {
            pacing.forget_calm(*now);
            let is_due = pacing.resume_at(path).is_none_or(|end| end <= *now);
            is_due.then(|| pacing.note_push(path, size, *now)).is_some()
        };
        times.filter(is_pushed).count()
    }

    #[test]
    fn only_a_large_file_that_keeps_changing_is_pushed_less_often() {
        assert_eq!(pushes(100 << 20, 30), 35);
        assert_eq!(pushes(1 << 20, 30), 2880);
        assert_eq!(pushes(100 << 20, 600), 144);
    }
}
