//! Deals the new subdirectories of spread directories out to buckets.

use std::collections::BTreeMap;
use std::time::Duration;

use ministry_types::balance::bucket_of;
use ministry_types::{InodeId, MinistryId};
use parking_lot::Mutex;
use tokio::time::Instant;

/// Each takes a transaction. After a burst of so many, one is dealt in each [`INTERVAL`]. A migration moves more of them
/// at a lower cost.
const BURST: u32 = 32;
const INTERVAL: Duration = Duration::from_millis(100);
/// Time for which a ministry gets none after it has failed to take one.
const AVOIDED_FOR: Duration = Duration::from_secs(5);

/// See the module.
#[derive(Debug, Default)]
pub struct Dealer(Mutex<Inner>);

#[derive(Debug, Default)]
struct Inner {
    dealt: u64,
    /// When a whole burst is allowed again.
    rested: Option<Instant>,
    avoided_until: BTreeMap<MinistryId, Instant>,
}

impl Dealer {
    /// Returns the next bucket, unless too many were dealt lately.
    pub fn next_bucket(&self, now: Instant) -> Option<usize> {
        let mut inner = self.0.lock();
        let rested = inner.rested.map_or(now, |rested| rested.max(now)) + INTERVAL;
        (rested <= now + BURST * INTERVAL).then(|| {
            (inner.rested, inner.dealt) = (Some(rested), inner.dealt + 1);
            bucket_of(InodeId(inner.dealt))
        })
    }

    pub fn note_failure(&self, ministry: MinistryId, now: Instant) {
        let avoided = &mut self.0.lock().avoided_until;
        avoided.retain(|_, until| now < *until);
        avoided.insert(ministry, now + AVOIDED_FOR);
    }

    pub fn avoids(&self, ministry: MinistryId, now: Instant) -> bool {
        self.0.lock().avoided_until.get(&ministry).is_some_and(|until| now < *until)
    }
}
