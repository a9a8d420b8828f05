//! The Prometheus recorder for the metrics of this process.

use std::time::Duration;

use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder};
pub use metrics_exporter_prometheus::{PrometheusHandle, PrometheusRecorder};
use tokio::time::{MissedTickBehavior, interval};

use crate::names;
pub use crate::names::Process;

/// Upper bounds of the buckets for durations: from a call over an open connection to the timeout of
/// an operation.
pub const SECONDS_BUCKETS: [f64; 19] = [
    0.000_05, 0.000_1, 0.000_25, 0.000_5, 0.001, 0.002_5, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5,
    1.0, 2.5, 5.0, 10.0, 30.0, 60.0,
];

/// Upper bounds of the buckets for sizes: from a disk block to the largest frame.
pub const BYTES_BUCKETS: [f64; 9] = [
    512.0,
    4_096.0,
    16_384.0,
    65_536.0,
    262_144.0,
    1_048_576.0,
    4_194_304.0,
    8_388_608.0,
    16_777_216.0,
];

/// Upper bounds of the buckets for all other values, such as batch sizes.
pub const COUNT_BUCKETS: [f64; 12] =
    [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 512.0, 1_024.0, 4_096.0];

/// Interval at which the recorder merges new values into its buckets. This bounds its memory even
/// if no one reads the metrics page.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The recorder cannot be set up.
#[derive(Debug, thiserror::Error)]
#[error("cannot set up the collection of metrics: {0}")]
pub struct RecorderError(#[from] BuildError);

fn builder() -> Result<PrometheusBuilder, RecorderError> {
    let suffix = |text: &str| Matcher::Suffix(text.to_owned());
    Ok(PrometheusBuilder::new()
        .set_buckets_for_metric(suffix("_seconds"), &SECONDS_BUCKETS)?
        .set_buckets_for_metric(suffix("_bytes"), &BYTES_BUCKETS)?
        .set_buckets(&COUNT_BUCKETS)?)
}

/// Creates a recorder for tests, or for a program that installs it itself.
pub fn recorder() -> Result<PrometheusRecorder, RecorderError> {
    Ok(builder()?.build_recorder())
}

/// Installs the recorder of this process and describes all metrics. Call it once.
pub fn install(process: Process) -> Result<PrometheusHandle, RecorderError> {
    let handle = builder()?.install_recorder()?;
    names::describe_all();
    names::start_at_zero(process);
    Ok(handle)
}

/// Runs the recorder's maintenance until the future is dropped, which is safe at any time.
pub async fn run_upkeep(handle: PrometheusHandle) {
    let mut ticks = interval(UPKEEP_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        handle.run_upkeep();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_reach_from_fifty_microseconds_to_a_minute() {
        assert_eq!(SECONDS_BUCKETS.first(), Some(&0.000_05));
        assert_eq!(SECONDS_BUCKETS.last(), Some(&60.0));
        for buckets in [&SECONDS_BUCKETS[..], &BYTES_BUCKETS, &COUNT_BUCKETS] {
            assert!(buckets.is_sorted_by(|a, b| a < b));
        }
    }

    #[test]
    fn counters_and_histograms_are_shown_before_their_first_event() {
        let recorder = recorder().unwrap();
        metrics::with_local_recorder(&recorder, || names::start_at_zero(Process::Node));
        let page = recorder.handle().render();
        assert!(page.contains("ministry_minister_writes_lost_total 0"), "{page}");
        assert!(page.contains("ministry_minister_accession_seconds_count 0"), "{page}");
        assert!(!page.contains("ministry_client_"), "{page}");
    }

    #[test]
    fn a_duration_lands_in_the_bucket_it_belongs_to() {
        let recorder = recorder().unwrap();
        let handle = recorder.handle();
        metrics::with_local_recorder(&recorder, || {
            names::describe_all();
            metrics::histogram!("ministry_client_operation_seconds").record(0.003);
        });
        let page = handle.render();
        assert!(
            page.contains("ministry_client_operation_seconds_bucket{le=\"0.0025\"} 0"),
            "{page}"
        );
        assert!(
            page.contains("ministry_client_operation_seconds_bucket{le=\"0.005\"} 1"),
            "{page}"
        );
    }
}
