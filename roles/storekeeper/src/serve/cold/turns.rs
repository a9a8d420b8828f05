//! Bounds the work that needs a tier, and so its memory. Each tier has turns of its own, so one that hangs delays no other.

use std::collections::BTreeMap;
use std::sync::Arc;

use ministry_types::tiers::TierId;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// See the module.
pub(super) struct Turns {
    at_once: usize,
    tiers: Mutex<BTreeMap<TierId, Arc<Semaphore>>>,
}

impl Turns {
    pub(super) fn new(at_once: usize) -> Turns {
        Turns { at_once, tiers: Mutex::default() }
    }

    /// Waits for a turn, which lasts until the result is dropped.
    pub(super) async fn take(&self, tier: TierId) -> OwnedSemaphorePermit {
        let turns = {
            let mut tiers = self.tiers.lock();
            tiers.retain(|_, turns| Arc::strong_count(turns) > 1);
            Arc::clone(tiers.entry(tier).or_insert_with(|| Arc::new(Semaphore::new(self.at_once))))
        };
        turns.acquire_owned().await.expect("it is never closed")
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_busy_tier_leaves_the_turns_of_the_others() {
        let turns = Turns::new(1);
        let taken = [1, 1, 2].map(|tier| turns.take(TierId(tier)).now_or_never());
        assert_eq!(taken.each_ref().map(Option::is_some), [true, false, true]);
    }
}
