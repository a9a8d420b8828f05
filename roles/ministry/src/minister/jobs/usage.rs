//! The background work for quotas and recursive totals. It sleeps while neither is used.

use std::sync::Arc;
use std::time::Duration;

use metrics::Gauge;
use ministry_namespace::Command;
use ministry_types::routing::Routing;
use ministry_types::volumes::{VolumeId, Volumes};
use ministry_wire::minister::Refusal;
use tokio::time::{Instant, sleep};

use crate::minister::Minister;
use crate::runner::{Failure, Job, Step, until};

/// Inodes of the root volume that one log entry counts.
const COUNTED_AT_ONCE: u32 = 2048;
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

/// Keeps the cached totals valid between two counts.
pub(super) struct TotalsWatch<'a> {
    pub minister: &'a Minister,
}

impl Job for TotalsWatch<'_> {
    const RESTS_FIRST: bool = true;

    async fn step(&mut self) -> Result<Step, Failure> {
        self.minister.member.count_trees(Vec::new()).await.inspect_err(|_| self.clear())?;
        Ok(Step::Done)
    }

    async fn rest(&mut self) {
        self.minister.member.machine.tree_changes.due.notified().await;
    }
}

impl TotalsWatch<'_> {
    fn clear(&self) {
        let machine = &self.minister.member.machine;
        machine.tree_changes.stop();
        // Else the next count does it.
        if let Ok(mut totals) = machine.totals.try_lock() {
            totals.clear();
        }
    }
}

impl Drop for TotalsWatch<'_> {
    fn drop(&mut self) {
        self.clear();
    }
}

/// Counts the root volume if it has a quota, and updates the metrics.
pub(super) struct QuotaWatch<'a> {
    minister: &'a Minister,
    shown: Shown,
    /// The table of the last step.
    volumes: Arc<Volumes>,
    pause: Duration,
    is_counting: bool,
}

impl Job for QuotaWatch<'_> {
    async fn step(&mut self) -> Result<Step, Failure> {
        let map = Arc::clone(&self.minister.member.context.map.borrow());
        (self.volumes, self.pause) = (Arc::clone(&map.volumes), MEASURE_INTERVAL);
        let root_quota = map.volumes.get(VolumeId::ROOT).and_then(|of| of.settings.quota());
        // For `status`. Each command then pays for the counting, so a cluster without volumes does not count.
        let is_shown = !map.volumes.is_unused();
        let started = Instant::now();
        let counted = if root_quota.is_some() || is_shown {
            self.count_root_volume().await
        } else {
            Ok(false)
        };
        self.is_counting = counted != Ok(false);
        if counted == Ok(true) {
            // Clients keep two thirds of the log's time.
            self.pause = 2 * started.elapsed();
        } else if map.volumes.quotas_version() == 0 {
            self.shown.replace(Vec::new());
        } else if map.ownership.owner(VolumeId::ROOT.root()) == Some(self.minister.member.ministry)
        {
            self.measure_quotas(&map).await?;
        }
        counted?;
        Ok(Step::Done)
    }

    async fn rest(&mut self) {
        let maps = self.minister.member.context.map.clone();
        tokio::select! {
            biased;
            () = until(maps, |new| new.volumes.version != self.volumes.version) => {}
            () = sleep(self.pause), if self.is_counting || self.volumes.quotas_version() > 0 => {}
        }
    }
}

impl<'a> QuotaWatch<'a> {
    pub fn new(minister: &'a Minister) -> Self {
        let volumes = Arc::clone(&minister.member.context.map.borrow().volumes);
        QuotaWatch {
            minister,
            shown: Shown::default(),
            volumes,
            pause: MEASURE_INTERVAL,
            is_counting: false,
        }
    }

    /// Counts further inodes of the root volume. `false`: none were left.
    async fn count_root_volume(&self) -> Result<bool, Refusal> {
        let minister = self.minister;
        if minister
            .reign
            .read(|state| minister.member.machine.namespace().has_counted_root(state))?
        {
            return Ok(false);
        }
        let count = Command::CountUsage { epoch: minister.reign.epoch, inodes: COUNTED_AT_ONCE };
        minister.member.command(&count).await.map(|_| true)
    }

    /// One minister measures all quotas, so that each ministry is asked only once.
    async fn measure_quotas(&mut self, map: &Routing) -> Result<(), Refusal> {
        let (sums, _) = self.minister.quotas.sum_usage(VolumeId::ROOT, false).await?;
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
        self.shown.replace(values);
        Ok(())
    }
}
