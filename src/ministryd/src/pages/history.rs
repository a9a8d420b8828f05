//! The last 15 minutes of a few metrics of this node, drawn for its page.
//!
//! The values come from the same text that Prometheus reads, so that both show the same.

use std::collections::VecDeque;
use std::time::Duration;

use ministry_telemetry::dashboards::Unit;
use ministry_telemetry::recorder::PrometheusHandle;
use parking_lot::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::chart::{self, POINTS, STEP};

/// Width of a graph.
const WIDTH: f64 = 190.0;

/// How a graph is computed from metrics.
enum Value {
    /// The sum of the increases of counters, per second.
    Rate(&'static [&'static str]),
    /// The mean of the new values of a histogram.
    Mean(&'static str),
    /// The value of a gauge.
    Gauge(&'static str),
}

struct Graph {
    title: &'static str,
    value: Value,
    unit: Unit,
}

const GRAPHS: [Graph; 5] = [
    Graph {
        title: "name operations",
        value: Value::Rate(&[
            "ministry_minister_change_seconds_count",
            "ministry_minister_journal_steps_total",
            "ministry_minister_query_seconds_count",
            "ministry_clerk_queries_total",
        ]),
        unit: Unit::PerSecond,
    },
    Graph {
        title: "file data",
        value: Value::Rate(&["ministry_storekeeper_bytes_total"]),
        unit: Unit::BytesPerSecond,
    },
    Graph {
        title: "log sync",
        value: Value::Mean("ministry_raft_log_sync_seconds"),
        unit: Unit::Seconds,
    },
    Graph {
        title: "cores in use",
        value: Value::Gauge("ministry_process_cpu_cores"),
        unit: Unit::Count,
    },
    Graph {
        title: "memory",
        value: Value::Gauge("ministry_process_resident_bytes"),
        unit: Unit::Bytes,
    },
];

/// Returns the titles of the graphs, in the order of their numbers.
pub fn titles() -> impl Iterator<Item = &'static str> {
    GRAPHS.iter().map(|graph| graph.title)
}

/// Returns the sum of a metric over all its labels, in the text format of Prometheus.
fn sum(page: &str, name: &str) -> f64 {
    let lines = page.lines().filter_map(|line| {
        let rest = line.strip_prefix(name)?;
        let value = match rest.strip_prefix('{') {
            Some(labels) => labels.rsplit_once('}')?.1,
            None => rest.strip_prefix(' ')?,
        };
        value.trim().parse::<f64>().ok()
    });
    lines.sum()
}

/// The totals of the last sample, from which the next values are computed.
#[derive(Default)]
struct Totals {
    sums: [f64; GRAPHS.len()],
    counts: [f64; GRAPHS.len()],
}

/// The samples of this process.
#[derive(Default)]
pub struct History {
    samples: Mutex<VecDeque<[f64; GRAPHS.len()]>>,
}

impl History {
    /// Takes samples until the future is dropped, which is safe at any time.
    pub async fn run(&self, metrics: PrometheusHandle) {
        let mut ticks = interval(STEP);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut last, mut then) = (None, Instant::now());
        loop {
            ticks.tick().await;
            let now = Instant::now();
            last = Some(self.sample(&metrics.render(), last, now - then));
            then = now;
        }
    }

    /// Adds a sample. The first look only gives the totals.
    fn sample(&self, page: &str, last: Option<Totals>, elapsed: Duration) -> Totals {
        let mut totals = Totals::default();
        let mut values = [0.0; GRAPHS.len()];
        for (number, graph) in GRAPHS.iter().enumerate() {
            let before = last.as_ref().map(|last| (last.sums[number], last.counts[number]));
            let (sum, count) = match graph.value {
                Value::Rate(names) => (names.iter().map(|name| sum(page, name)).sum(), 0.0),
                Value::Mean(name) => {
                    (sum(page, &format!("{name}_sum")), sum(page, &format!("{name}_count")))
                }
                Value::Gauge(name) => (sum(page, name), 0.0),
            };
            (totals.sums[number], totals.counts[number]) = (sum, count);
            let (sum_before, count_before) = before.unwrap_or((sum, count));
            values[number] = match graph.value {
                Value::Rate(_) => (sum - sum_before) / elapsed.as_secs_f64().max(1.0),
                Value::Mean(_) => (sum - sum_before) / (count - count_before).max(1.0),
                Value::Gauge(_) => sum,
            };
        }
        if last.is_some() {
            let mut samples = self.samples.lock();
            samples.push_back(values);
            if samples.len() > POINTS {
                samples.pop_front();
            }
        }
        totals
    }

    /// Draws one graph as an SVG image, if there is one with this number.
    pub fn svg(&self, number: usize) -> Option<String> {
        let (graph, mut line) = (GRAPHS.get(number)?, [f64::NAN; POINTS]);
        for (point, values) in line.iter_mut().rev().zip(self.samples.lock().iter().rev()) {
            *point = values[number];
        }
        let caption = format!("{}: {}", graph.title, chart::text(graph.unit, line[POINTS - 1]));
        Some(chart::svg(WIDTH, graph.unit, &[line], &caption).into_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(queries: u32, synced: f64, syncs: u32) -> String {
        format!(
            "# TYPE ministry_minister_query_seconds histogram\n\
             ministry_minister_query_seconds_count{{query=\"a}}b\"}} {queries}\n\
             ministry_minister_query_seconds_count{{query=\"c\"}} 5\n\
             ministry_raft_log_sync_seconds_sum {synced}\nministry_raft_log_sync_seconds_count {syncs}\n\
             ministry_process_cpu_cores 0.5\nministry_process_cpu_cores_other 7\n"
        )
    }

    #[test]
    fn rates_and_means_are_those_of_the_interval() {
        let history = History::default();
        let first = history.sample(&page(100, 1.0, 10), None, STEP);
        assert!(history.samples.lock().is_empty());
        history.sample(&page(300, 1.2, 20), Some(first), STEP);
        let values = history.samples.lock()[0];
        assert_eq!((values[0], values[3]), (20.0, 0.5));
        assert!((values[2] - 0.02).abs() < 1e-9, "{values:?}");
        let image = history.svg(0).unwrap();
        assert!(image.contains("name operations: 20/s"), "{image}");
    }

    #[test]
    fn the_oldest_samples_are_dropped() {
        let history = History::default();
        let mut last = history.sample("", None, STEP);
        for _ in 0..POINTS + 5 {
            last = history.sample("", Some(last), STEP);
        }
        assert_eq!(history.samples.lock().len(), POINTS);
    }
}
