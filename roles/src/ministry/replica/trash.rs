//! The task that expires the trash. It sleeps while the trash is empty.

use std::time::Duration;

use futures::future::OptionFuture;
use ministry_namespace::TrashScan;
use tokio::time::sleep;

use super::Replica;

/// The pause after a scan, and what each record adds to it. So scans take a small, fixed share of the time.
const PAUSE: Duration = Duration::from_secs(1);
const MICROS_PER_RECORD: u64 = 200;
/// The longest sleep until an expiry, because the clock may be set meanwhile.
const LONGEST_SLEEP: Duration = Duration::from_secs(3600);

/// Clears the gauges when the task ends, as after a merge.
struct ClearOnDrop<'a>(&'a Replica);

impl Drop for ClearOnDrop<'_> {
    fn drop(&mut self) {
        self.0.report_trash(&TrashScan::default());
    }
}

impl Replica {
    /// Cancel safe. Every step can be repeated.
    pub(super) async fn keep_trash_expired(&self) {
        let _gauges = ClearOnDrop(self);
        let mut epochs = self.newest.subscribe();
        loop {
            let began = self.began.notified();
            tokio::select! {
                biased;
                () = began => {}
                // A former minister must not go on reporting.
                _ = epochs.changed() => self.report_trash(&TrashScan::default()),
                () = self.expire_and_wait() => {}
            }
        }
    }

    /// Makes a scan, and returns when the next one is due.
    async fn expire_and_wait(&self) {
        let scan = match self.minister() {
            Some(minister) => minister.expire_trash().await,
            None => Ok(TrashScan::default()),
        };
        let Ok(scan) = scan else { return sleep(PAUSE).await };
        self.report_trash(&scan);
        sleep(PAUSE + Duration::from_micros(scan.records * MICROS_PER_RECORD)).await;
        let now = self.member.context.clock.now();
        let left = scan.earliest.map(|at| u64::try_from(at.0.saturating_sub(now.0)).unwrap_or(0));
        let expiry = left.map(|left| sleep(Duration::from_nanos(left).min(LONGEST_SLEEP)));
        tokio::select! {
            biased;
            () = self.member.machine.trash_changed.notified() => {}
            Some(()) = OptionFuture::from(expiry) => {}
        }
    }

    fn report_trash(&self, scan: &TrashScan) {
        let ministry = self.member.ministry.to_string();
        metrics::gauge!("ministry_minister_trash_names", "ministry" => ministry.clone())
            .set(scan.names as f64);
        metrics::gauge!("ministry_minister_trash_bytes", "ministry" => ministry)
            .set(scan.bytes as f64);
    }
}
