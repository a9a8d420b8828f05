//! Measures the utilization of a node, and divides it among its ministries.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use metrics::gauge;
use ministry_types::balance::{LoadDetails, Resource};
use ministry_types::load::{MinistryLoad, NodeLoad, Permille};
use ministry_types::{Epoch, MinistryId};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::cpu::{CpuSource, CpuUsage};
use super::ministry_meter::{MinistryMeter, permille};
use super::timer::{TIMED_ONE_IN, Timer};

/// Work is charged at most this multiple of its timed part. Otherwise a few requests would be charged for a scrub.
const OVERHEAD_MAX: f64 = 16.0;

/// A request that waits longer for a thread has queued.
const QUEUED_AFTER: Duration = Duration::from_millis(20);
/// Fewer requests in an interval saturate no thread, however long they wait.
const REQUESTS_MIN: u32 = 5000;

/// The load of this node.
pub struct NodeMeter {
    source: CpuSource,
    data: Timer,
    utilization: AtomicU32,
    /// The requests of the running interval: those that have not queued, and the others.
    requests: [AtomicU32; 2],
    ministries: Mutex<BTreeMap<MinistryId, Weak<MinistryMeter>>>,
    /// The beginning of the running interval, with the busy time of the log until then.
    began: Mutex<Option<(Instant, CpuUsage, Duration)>>,
    /// The last complete interval, and its beginning.
    last: Mutex<Option<(Instant, NodeLoad)>>,
    details: Mutex<LoadDetails>,
}

impl NodeMeter {
    /// Creates a meter that has measured nothing.
    pub fn new(source: CpuSource) -> NodeMeter {
        NodeMeter {
            source,
            data: Timer::default(),
            utilization: AtomicU32::new(0),
            ministries: Mutex::default(),
            began: Mutex::default(),
            last: Mutex::default(),
            details: Mutex::default(),
            requests: Default::default(),
        }
    }

    /// Returns the meter of a ministry. It ends with its last user.
    pub fn ministry(&self, id: MinistryId) -> Arc<MinistryMeter> {
        let mut ministries = self.ministries.lock();
        ministries.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| {
            let meter = Arc::new(MinistryMeter::new(id, self.source.clone()));
            ministries.retain(|_, other| other.strong_count() > 0);
            ministries.insert(id, Arc::downgrade(&meter));
            meter
        })
    }

    /// Returns the utilization in the last interval.
    pub fn utilization(&self) -> Permille {
        self.utilization.load(Relaxed)
    }

    /// Returns [`NodeLoad::machine`].
    pub fn machine(&self) -> Option<u64> {
        self.began.lock().as_ref().and_then(|(_, usage, _)| usage.machine)
    }

    /// Returns the load of the last interval, without what only ministers know.
    pub fn last(&self) -> Option<NodeLoad> {
        self.last.lock().clone().map(|(began, load)| NodeLoad { age: began.elapsed(), ..load })
    }

    /// Returns the other figures of the last interval, without those of ministries.
    pub fn details(&self) -> LoadDetails {
        self.details.lock().clone()
    }

    /// Counts a request that has waited so long for a thread.
    pub fn count_request(&self, delay: Duration) {
        self.requests[usize::from(delay > QUEUED_AFTER)].fetch_add(1, Relaxed);
    }

    /// Returns how busy the busiest thread was. A task that changes its worker shows only in the queue.
    fn busiest_thread(&self, before: &CpuUsage, now: &CpuUsage, seconds: f64) -> f64 {
        let workers =
            now.busy.iter().zip(&before.busy).map(|(now, then)| now.saturating_sub(*then));
        let [prompt, queued] = self.requests.each_ref().map(|count| count.swap(0, Relaxed));
        let queued = f64::from(queued) / f64::from((prompt + queued).max(REQUESTS_MIN));
        (workers.max().unwrap_or_default().as_secs_f64() / seconds).clamp(queued, 1.0)
    }

    /// Runs a data connection, so that no ministry is charged for it.
    pub async fn time_data(&self, connection: impl Future<Output = ()>) {
        self.data.polls(&self.source, TIMED_ONE_IN, pin!(connection)).await;
    }

    /// Ends an interval and begins the next. `epochs` has the ministries of this node, and `log_busy` is the time that its
    /// log has taken so far. May block.
    pub fn measure(&self, epochs: BTreeMap<MinistryId, Epoch>, log_busy: Duration) {
        let usage = match &self.source {
            CpuSource::Measured(cpu) => cpu.usage(),
            CpuSource::Modelled(_) => CpuUsage { cores: 1.0, ..CpuUsage::default() },
        };
        let now = Instant::now();
        let Some((began, before, log_before)) =
            self.began.lock().replace((now, usage.clone(), log_busy))
        else {
            return;
        };
        let seconds = (now - began).as_secs_f64();
        let times: Vec<_> = epochs.keys().map(|id| self.ministry(*id).take_times()).collect();
        let timed = self.data.take() + times.iter().map(|times| times.sum()).sum::<f64>();
        let used = match self.source {
            CpuSource::Measured(_) => usage.time.saturating_sub(before.time).as_secs_f64(),
            CpuSource::Modelled(_) => timed,
        };
        let cpu = used / seconds / usage.cores;
        let busy = self.busiest_thread(&before, &usage, seconds);
        let utilization = cpu.max(busy);
        let log_disk = (log_busy.saturating_sub(log_before).as_secs_f64() / seconds).min(1.0);
        for (resource, used) in
            [(Resource::Cpu, cpu), (Resource::Thread, busy), (Resource::LogDisk, log_disk)]
        {
            gauge!("ministry_node_resource_ratio", "resource" => resource.name()).set(used);
        }
        *self.details.lock() = LoadDetails {
            thread: permille(busy),
            log_disk: permille(log_disk),
            ..LoadDetails::default()
        };
        let scale = if timed > 0.0 { utilization / timed.max(used / OVERHEAD_MAX) } else { 0.0 };
        tracing::debug!(seconds, used, timed, busy, "measured the load");
        let ministries = epochs.into_iter().zip(&times).map(|((id, epoch), times)| {
            (id, self.ministry(id).end_interval(times, scale, seconds, epoch))
        });
        let load = NodeLoad {
            age: now - began,
            utilization: permille(utilization),
            cpu: permille(cpu),
            capacity: permille(usage.cores),
            machine: usage.machine,
            ministries: ministries.collect(),
        };
        self.utilization.store(load.utilization, Relaxed);
        let before = self.last.lock().replace((began, load.clone()));
        set_gauges(&load, &before.map(|(_, load)| load).unwrap_or_default());
    }
}

fn set_gauges(load: &NodeLoad, before: &NodeLoad) {
    let ratio = |value: Permille| f64::from(value) / 1000.0;
    gauge!("ministry_node_utilization_ratio").set(ratio(load.utilization));
    let none = MinistryLoad::default();
    let left = before.ministries.keys().filter(|id| !load.ministries.contains_key(id));
    for (id, load) in left.map(|id| (id, &none)).chain(&load.ministries) {
        for (kind, part) in [("read", load.read), ("write", load.write), ("apply", load.apply)] {
            gauge!("ministry_member_load_ratio", "ministry" => id.to_string(), "kind" => kind)
                .set(ratio(part));
        }
        gauge!("ministry_member_apply_busy_ratio", "ministry" => id.to_string())
            .set(ratio(load.apply_busy));
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::InodeId;

    use super::*;
    use crate::load::{CostModel, Cpu, Work};

    /// A process with half a core.
    #[derive(Default)]
    struct Clocks(Mutex<CpuUsage>);

    impl Clocks {
        fn spend(&self, milliseconds: u64) {
            self.0.lock().time += Duration::from_millis(milliseconds);
        }
    }

    impl Cpu for Clocks {
        fn usage(&self) -> CpuUsage {
            CpuUsage { cores: 0.5, ..self.0.lock().clone() }
        }

        fn thread_time(&self) -> Duration {
            self.0.lock().time
        }
    }

    async fn after_two_seconds(node: &NodeMeter) -> (Permille, MinistryLoad) {
        tokio::time::advance(Duration::from_secs(2)).await;
        node.measure([(MinistryId::ROOT, Epoch(1))].into(), Duration::ZERO);
        (node.utilization(), node.last().unwrap().ministries[&MinistryId::ROOT].clone())
    }

    #[tokio::test(start_paused = true)]
    async fn a_ministry_is_charged_for_its_overhead_but_not_for_file_data_or_upkeep() {
        let clocks = Arc::new(Clocks::default());
        let node = NodeMeter::new(CpuSource::Measured(Arc::clone(&clocks) as _));
        let meter = node.ministry(MinistryId::ROOT);
        clocks.0.lock().busy = vec![Duration::ZERO; 16];
        node.measure(BTreeMap::new(), Duration::ZERO);
        meter.time(Work::Journal, async { clocks.spend(30) }).await;
        meter.time_apply(1, || clocks.spend(10));
        for _ in 0..160 {
            node.time_data(async { clocks.spend(1) }).await;
        }
        clocks.spend(600);
        let (utilization, load) = after_two_seconds(&node).await;
        assert_eq!((utilization, load.read), (800, 0));
        assert!(load.write.abs_diff(120) <= 12 && load.apply.abs_diff(40) <= 4, "{load:?}");

        meter.time_apply(1, || clocks.spend(1));
        clocks.spend(899);
        let (utilization, load) = after_two_seconds(&node).await;
        assert_eq!((utilization, load.total()), (900, 16));

        meter.time_apply(1, || clocks.spend(100));
        clocks.0.lock().busy[7] += Duration::from_millis(1900);
        let (utilization, load) = after_two_seconds(&node).await;
        assert_eq!((utilization, load.total()), (950, 950), "one worker is the bottleneck");

        for (requests, expected) in [(100, 10), (10_000, 500)] {
            (0..requests).for_each(|at| node.count_request(at % 2 * 2 * QUEUED_AFTER));
            assert_eq!(
                after_two_seconds(&node).await.0,
                expected,
                "half of {requests} have queued"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_demand_for_reads_stays_when_clerks_answer_them() {
        let model = CostModel { read: Duration::from_millis(16), ..CostModel::default() };
        let node = NodeMeter::new(CpuSource::Modelled(model));
        let meter = node.ministry(MinistryId::ROOT);
        node.measure(BTreeMap::new(), Duration::ZERO);
        for (own, validated, expected) in
            [(100, 0, (800, 800)), (0, 100, (100, 800)), (0, 0, (0, 0))]
        {
            (0..own).for_each(|_| meter.count_query(InodeId::ROOT));
            (0..validated).for_each(|_| meter.count_validated(InodeId::ROOT));
            after_two_seconds(&node).await;
            assert_eq!((meter.read_load(), meter.read_demand()), expected);
        }
    }
}
