//! Keeps the other pages and the size of a cold file current, while its correction is behind pages that wait for a tier.
//!
//! A bypass can get stuck itself, behind a dirty page or a read that has only just begun. Then the next one leaves that out too.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

use super::{BYPASS_CONCURRENCY, Kernel, KernelFile, State};

/// Pause before each bypass.
pub(super) const PAUSE: Duration = Duration::from_millis(100);
/// Number of bypasses that one file has under way.
const STUCK_MAX: usize = 32;
/// Number of a mount's turns that are kept from files that are stuck behind writes. Each dirty page can take one.
const RESERVED: usize = BYPASS_CONCURRENCY as usize * 3 / 4;
/// A file can have many dirty pages, so the time for a bypass beside writes doubles, up to so many times.
const DOUBLINGS_MAX: usize = 8;

impl KernelFile {
    /// Never returns.
    pub(super) async fn run_bypasses(self: &Arc<Self>) {
        let own_turns = Arc::new(Semaphore::new(STUCK_MAX));
        loop {
            sleep(PAUSE).await;
            let stuck = STUCK_MAX - own_turns.available_permits();
            let has_plenty = self.context.bypasses.available_permits() > RESERVED;
            let is_needed = {
                let state = self.state.lock();
                state.stall.needs_bypass(state.requested, &state.transfers)
                    && (stuck == 0 || has_plenty || state.transfers.are_repeatable())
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
        // A page that keeps its bytes has zeros behind the old end. And raising the size locks the new last page.
        if ranges
            .last()
            .is_some_and(|last| last.start <= old_size || (is_whole && last.start < size))
        {
            self.raise_size(kernel, size);
        }
        self.state.lock().stall.note_bypass(number, is_whole);
    }
}
