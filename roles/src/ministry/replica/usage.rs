//! The background work for quotas and recursive totals. It sleeps while neither is used.

use std::sync::Arc;
use std::time::Duration;

use metrics::Gauge;
use ministry_types::routing::Routing;
use ministry_types::volumes::VolumeId;
use tokio::time::{Instant, sleep};

use super::Replica;
use crate::ministry::minister::Minister;

/// Interval at which the metrics of quotas are updated.
const MEASURE_INTERVAL: Duration = Duration::from_secs(5);

/// Gauges that lose their values when another node has to show them, or none.
#[derive(Default)]
struct Shown(Vec<Gauge>);

impl Shown {
    fn replace(&mut self, values: Vec<(Gauge, u64)>) {
        self.0.drain(..).for_each(|gauge| gauge.set(f64::NAN));
        for (gauge, value) in values {
            gauge.set(value as f64);
            self.0.push(gauge);
        }
    }
}

impl Drop for Shown {
    fn drop(&mut self) {
        self.replace(Vec::new());
    }
}

impl Replica {
    /// Keeps the cached totals valid between two counts. Cancel safe.
    pub(super) async fn invalidate_totals(&self) {
        let machine = &self.member.machine;
        loop {
            machine.tree_changes.due.notified().await;
            if self.minister().is_none() || self.member.count_trees(Vec::new()).await.is_err() {
                machine.tree_changes.stop();
                machine.totals.lock().await.clear();
            }
        }
    }

    /// Counts the root volume if it has a quota, and updates the metrics. Cancel safe.
    pub(super) async fn watch_quotas(&self) {
        let (mut maps, mut shown) = (self.member.context.map.clone(), Shown::default());
        loop {
            let (began, map) = (self.began.notified(), Arc::clone(&maps.borrow()));
            let minister = self.minister().filter(|_| map.volumes.quotas_version() > 0);
            let mut pause = MEASURE_INTERVAL;
            if let Some(minister) = &minister {
                let root_quota = map.volumes.get(VolumeId::ROOT).and_then(|of| of.settings.quota());
                let started = Instant::now();
                if root_quota.is_some() && minister.count_root_volume().await == Ok(true) {
                    // Clients keep two thirds of the log's time.
                    pause = 2 * started.elapsed();
                } else if let Some(values) = self.measure_quotas(minister, &map).await {
                    shown.replace(values);
                }
            } else {
                shown.replace(Vec::new());
            }
            let changed = async {
                maps.wait_for(|new| new.volumes.version != map.volumes.version).await.is_ok()
            };
            tokio::select! {
                biased;
                () = began => {}
                true = changed => {}
                () = sleep(pause), if minister.is_some() => {}
            }
        }
    }

    /// One minister measures all quotas, so that each ministry is asked only once.
    async fn measure_quotas(
        &self,
        minister: &Minister,
        map: &Routing,
    ) -> Option<Vec<(Gauge, u64)>> {
        if map.ownership.owner(VolumeId::ROOT.root()) != Some(self.member.ministry) {
            return None;
        }
        let (sums, _) = minister.sum_usage(VolumeId::ROOT, false).await.ok()?;
        let mut values = Vec::new();
        for volume in map.volumes.iter() {
            let Some(quota) = volume.settings.quota() else { continue };
            let used = sums.get(&volume.id).copied().unwrap_or_default().all();
            let labels = [("volume", volume.id.to_string()), ("path", volume.path.clone())];
            values.push((metrics::gauge!("ministry_quota_used_bytes", &labels), used.bytes));
            values.push((metrics::gauge!("ministry_quota_used_files", &labels), used.files));
            if let Some(limit) = quota.bytes {
                values.push((metrics::gauge!("ministry_quota_limit_bytes", &labels), limit));
            }
            if let Some(limit) = quota.files {
                values.push((metrics::gauge!("ministry_quota_limit_files", &labels), limit));
            }
        }
        Some(values)
    }
}
