//! Delays single requests before they are handled, as if their thread were preempted. Only tests turn this on.

use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

/// `SEED:ONE_IN:MILLIS` delays one in so many requests, by at most so long.
const VARIABLE: &str = "MINISTRY_TEST_DELAYS";

#[derive(Debug, Clone, Copy)]
pub(crate) struct Delays {
    seed: u64,
    one_in: u64,
    longest: Duration,
}

impl Delays {
    pub(crate) fn of_process() -> Option<Delays> {
        let text = std::env::var(VARIABLE).ok()?;
        let numbers: Option<Vec<u64>> = text.split(':').map(|word| word.parse().ok()).collect();
        let [seed, one_in @ (1..), millis] = numbers?[..] else { return None };
        tracing::warn!(seed, one_in, millis, "requests are delayed for a test");
        Some(Delays { seed, one_in, longest: Duration::from_millis(millis) })
    }

    /// Blocks for a time that depends only on the seed and the kernel's number of the request.
    pub(crate) fn hold(&self, request: u64) {
        let mut random = SmallRng::seed_from_u64(self.seed.rotate_left(32) ^ request);
        if random.random_range(0..self.one_in) == 0 {
            // Races need short delays as well as long ones.
            std::thread::sleep(self.longest.mul_f64(random.random::<f64>().powi(3)));
        }
    }
}
