//! Counts the events that the product reports as metrics, for the coverage of a run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use metrics::{
    Counter, Gauge, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder, SharedString, Unit,
};
use parking_lot::Mutex;

/// The counters of this process, by name and labels.
#[derive(Clone, Default)]
pub struct Counters {
    counts: Arc<Mutex<BTreeMap<String, Arc<AtomicU64>>>>,
}

impl Counters {
    /// Starts to count.
    pub fn begin() -> Counters {
        let counters = Counters::default();
        metrics::set_global_recorder(counters.clone()).expect("a process runs one seed");
        counters
    }

    /// Returns a counter without labels. It is cheaper to read than [`Counters::sum`].
    pub fn one(&self, name: &str) -> Arc<AtomicU64> {
        Arc::clone(self.counts.lock().entry(format!("{name} ")).or_default())
    }

    /// Returns the sum of the counters with this name and, if given, this label value.
    pub fn sum(&self, name: &str, label: &str) -> u64 {
        let counts = self.counts.lock();
        let wanted = counts.iter().filter(|(key, _)| key.starts_with(name) && key.contains(label));
        wanted.map(|(_, count)| count.load(Ordering::Relaxed)).sum()
    }
}

/// A histogram counts only its samples.
struct Samples(Counter);

impl HistogramFn for Samples {
    fn record(&self, _: f64) {
        self.0.increment(1);
    }
}

impl Recorder for Counters {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        let labels: Vec<&str> = key.labels().map(|label| label.value()).collect();
        let name = format!("{} {}", key.name(), labels.join(" "));
        Counter::from_arc(self.counts.lock().entry(name).or_default().clone())
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        // Others would only slow the run.
        if key.name() != "ministry_storekeeper_request_seconds" {
            return Histogram::noop();
        }
        Histogram::from_arc(Arc::new(Samples(self.register_counter(key, metadata))))
    }
}
