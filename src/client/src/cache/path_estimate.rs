//! Estimates how many bytes must be under way to keep the path from storage busy.
//!
//! That is the product of the highest rate and the shortest round trip, as in the congestion control BBR.
//! Time in a queue lowers the rate of a request, so a slow link gets no larger window.

use std::time::Duration;

/// The fetches of one sequential run.
#[derive(Debug, Default)]
pub(super) struct PathEstimate {
    round_trip: Option<Duration>,
    /// In bytes a second.
    rate: f64,
}

impl PathEstimate {
    /// Records a fetch, during which so many bytes have arrived, including its own.
    pub fn record(&mut self, time: Duration, bytes: u64) {
        if !time.is_zero() {
            self.round_trip = Some(self.round_trip.map_or(time, |least| least.min(time)));
            self.rate = self.rate.max(bytes as f64 / time.as_secs_f64());
        }
    }

    /// Returns a power of two with room above the product, so that a higher rate can show.
    pub fn window(&self) -> u64 {
        let product = self.rate * self.round_trip.unwrap_or_default().as_secs_f64();
        ((2.0 * product) as u64).next_power_of_two()
    }
}
