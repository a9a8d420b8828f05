//! Raises the kernel's size before a program sees the bytes that another mount has appended.
//!
//! The kernel cuts each write-back at its size. So a store into such bytes would be lost, although `msync` succeeds.

use std::sync::Arc;
use std::sync::atomic::{AtomicI32, Ordering};
use std::time::Duration;

use tokio::time::{Instant, timeout};

use super::{KernelFile, Occasion, PATIENCE, is_runnable};

/// Longest wait of a read. Asynchronous ones can take the kernel's places from the requests that they wait for.
const READ_PATIENCE: Duration = Duration::from_secs(2);
/// A notification has reached its page if its thread sleeps at both ends of this time.
const SLEEPS_FOR: Duration = Duration::from_millis(2);

impl KernelFile {
    /// Raises the kernel's size to the newest known one.
    pub async fn grow(self: &Arc<Self>) {
        let Some(now) = self.context.client.known(self.inode) else { return };
        {
            let mut state = self.state.lock();
            if now.size > state.least_size {
                self.request(&mut state);
            }
        }
        self.settle_unless_blocked(Instant::now() + PATIENCE).await;
    }

    /// As [`KernelFile::grow`], for a caller that holds no pages, and so can wait in any case.
    pub async fn await_size(self: &Arc<Self>) {
        let newest = self.context.client.known(self.inode).map_or(0, |of| of.size);
        if newest > self.state.lock().least_size {
            self.request(&mut self.state.lock());
            self.revalidate(Occasion::Unasked).await;
        } else {
            self.grow().await;
        }
    }

    /// As [`KernelFile::grow`], before the reply to a read. For a cold file, it also waits for a bypass.
    pub async fn grow_for_read(self: &Arc<Self>) {
        match self.is_cold() {
            true => _ = Box::pin(timeout(READ_PATIENCE, self.await_size())).await,
            false => self.grow().await,
        }
    }

    /// Raises the size to the end of the data for some pages, before the reply to their read.
    ///
    /// If that changes the size, the old end is in these pages, so no other one has zeros behind it. The notification sets
    /// the size, and then waits for the last of them. It takes no turn, because all turns can be waiting for this reply.
    pub async fn cover(self: &Arc<Self>, end: u64) {
        if end <= self.state.lock().least_size {
            return;
        }
        let (file, thread) = (Arc::clone(self), Arc::new(AtomicI32::new(0)));
        let own = Arc::clone(&thread);
        let mut sent = self.context.runtime.spawn_blocking(move || {
            // SAFETY: the call has no arguments and cannot fail.
            own.store(unsafe { libc::gettid() }, Ordering::Relaxed);
            file.context.kernel.get().inspect(|kernel| file.raise_size(kernel, end));
        });
        let (until, mut slept) = (Instant::now() + READ_PATIENCE, false);
        while timeout(SLEEPS_FOR, &mut sent).await.is_err() && Instant::now() < until {
            let thread = thread.load(Ordering::Relaxed);
            let sleeps = thread != 0 && self.state.lock().least_size >= end && !is_runnable(thread);
            if sleeps && slept {
                return;
            }
            slept = sleeps;
        }
    }
}
