//! Keeps the other pages and the size of a cold file current, while its correction is behind pages that wait for a tier.
//!
//! A bypass can get stuck itself, behind a dirty page or a read that has only just begun. Then the next one leaves that out too.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::{Kernel, KernelFile, State};

/// Pause before each bypass.
pub(super) const PAUSE: Duration = Duration::from_millis(100);
/// Number of bypasses that one file has under way.
const STUCK_MAX: usize = 32;
/// A file can have many dirty pages, so the time for a bypass beside writes doubles, up to so many times.
const DOUBLINGS_MAX: usize = 8;

impl KernelFile {
    /// Never returns.
    pub(super) async fn run_bypasses(self: &Arc<Self>) {
        let own_turns = Arc::new(Semaphore::new(STUCK_MAX));
        loop {
            sleep(PAUSE).await;
            let is_needed = {
                let state = self.state.lock();
                state.stall.needs_bypass(state.requested, &state.transfers)
            };
            let Some(turn) = Arc::clone(&own_turns).try_acquire_owned().ok().filter(|_| is_needed)
            else {
                continue;
            };
            let bypass = move |file: &Self, kernel: &Kernel| {
                file.bypass(kernel);
                drop(turn);
            };
            let mut ended = std::pin::pin!(self.notify_with(&self.context.bypasses, bypass));
            let stuck = STUCK_MAX - 1 - own_turns.available_permits();
            for _ in 0..1 << stuck.min(DOUBLINGS_MAX) {
                if timeout(2 * PAUSE, &mut ended).await.is_ok()
                    || self.state.lock().transfers.are_repeatable()
                {
                    break;
                }
            }
        }
    }

    fn bypass(&self, kernel: &Kernel) {
        let size = self.context.client.known(self.inode).map_or(0, |of| of.size);
        let (number, is_whole, ranges, old_size) = {
            let State { requested, transfers, least_size, .. } = &mut *self.state.lock();
            (*requested, transfers.are_repeatable(), transfers.bypass(), *least_size)
        };
        ranges.iter().for_each(|bytes| kernel.invalidate(self.inode, bytes.clone()));
        // Otherwise a page that stays has zeros behind the old end.
        if ranges.last().is_some_and(|last| last.start <= old_size) {
            self.raise_size(kernel, size);
        }
        self.state.lock().stall.note_bypass(number, is_whole);
    }
}
