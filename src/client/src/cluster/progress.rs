//! Progress of operations that may exceed the usual deadline.
//!
//! A sync takes as long as the disks need for the written data. [`crate::storage::data_path::DataPath`]
//! records the progress that storage nodes report. [`super::deadline`] ends the operation if there is
//! no progress for the time of an operation.

use ministry_types::limits::OPERATION_TIMEOUT;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::pauses;

/// Time of the last progress of an operation.
#[derive(Debug, Default)]
pub struct Progress {
    last: Mutex<Option<Instant>>,
}

impl Progress {
    /// Records progress.
    pub fn note(&self) {
        *self.last.lock() = Some(Instant::now());
    }

    /// Returns the deadline, extended if there was progress or a pause.
    pub fn extended(&self, deadline: Instant) -> Instant {
        let deadline = pauses::extended(deadline);
        self.last.lock().map_or(deadline, |last| deadline.max(last + OPERATION_TIMEOUT))
    }

    /// Waits until the extended deadline has passed.
    pub(crate) async fn missed(&self, deadline: Instant) {
        while self.extended(deadline) > Instant::now() {
            sleep_until(self.extended(deadline).min(Instant::now() + pauses::LOOK_INTERVAL)).await;
        }
    }
}
