//! The async runtime of a process, and gauges for its CPU, memory and open files.
//!
//! [`run_sampler`] updates the gauges every few seconds. It does not read disks, because listing
//! them accesses every mount, and a mount that does not answer would block the node.

use std::time::Duration;

use metrics::gauge;
use sysinfo::{CpuRefreshKind, Pid, ProcessRefreshKind, ProcessesToUpdate, System};
use tokio::task::spawn_blocking;
use tokio::time::{MissedTickBehavior, interval};

/// Returns the runtime of a server process, with one thread for every two cores.
///
/// A request needs only microseconds of one thread in each process. The runtime wakes further
/// threads to look for work. With one thread per core this costs more than it helps: on two cores,
/// one thread served 50 % more calls than two. The other cores are used by the kernel, the log
/// writer, RocksDB and blocking calls. `TOKIO_WORKER_THREADS` overrides the number.
pub fn runtime() -> tokio::runtime::Builder {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    builder.enable_all();
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        let cores = std::thread::available_parallelism().map_or(1, |cores| cores.get());
        builder.worker_threads(cores.div_ceil(2));
    }
    builder
}

/// Interval between samples.
pub const SAMPLE_INTERVAL: Duration = Duration::from_secs(3);

/// A sample of the process and its machine.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Sample {
    /// CPU usage since the last sample, in cores.
    pub cpu_cores: f64,
    /// Resident memory.
    pub resident_bytes: u64,
    /// Address space.
    pub virtual_bytes: u64,
    /// Open files and sockets.
    pub open_files: u64,
    /// Uptime of the process.
    pub uptime_seconds: u64,
    /// CPU usage of the whole machine since the last sample, 0 to 1.
    pub machine_cpu_ratio: f64,
    /// Memory of the machine, or the limit of the process's control group.
    pub machine_memory_bytes: u64,
    /// The part of it that is available to programs.
    pub machine_available_bytes: u64,
}

/// Takes samples. It keeps the previous one, because CPU usage is a difference.
#[derive(Debug)]
pub struct Sampler {
    system: System,
    pid: Pid,
}

impl Sampler {
    /// Takes the first sample. Fails if the operating system does not list processes.
    pub fn new() -> Result<Sampler, sysinfo::Error> {
        let mut sampler =
            Sampler { system: System::new()?, pid: Pid::from_u32(std::process::id()) };
        sampler.refresh();
        Ok(sampler)
    }

    fn refresh(&mut self) {
        let wanted = ProcessRefreshKind::nothing().with_cpu().with_memory();
        self.system.refresh_processes_specifics(
            ProcessesToUpdate::Some(&[self.pid]),
            false,
            wanted,
        );
        self.system.refresh_cpu_specifics(CpuRefreshKind::nothing().with_usage());
    }

    /// Takes a sample. Returns `None` if the operating system does not list this process.
    pub fn sample(&mut self) -> Option<Sample> {
        self.refresh();
        let process = self.system.process(self.pid)?;
        let scarcest = crate::memory::limits().into_iter().min_by_key(|memory| memory.available)?;
        Some(Sample {
            cpu_cores: f64::from(process.cpu_usage()) / 100.0,
            resident_bytes: process.memory(),
            virtual_bytes: process.virtual_memory(),
            open_files: open_files(),
            uptime_seconds: process.run_time(),
            machine_cpu_ratio: f64::from(self.system.global_cpu_usage()) / 100.0,
            machine_memory_bytes: scarcest.total,
            machine_available_bytes: scarcest.available,
        })
    }
}

/// Counts the entries of `/proc/self/fd`, without the one for the listing itself.
fn open_files() -> u64 {
    let entries = std::fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count());
    entries.saturating_sub(1) as u64
}

/// Sets the gauges to a sample.
pub fn record(sample: &Sample) {
    gauge!("ministry_process_cpu_cores").set(sample.cpu_cores);
    gauge!("ministry_process_resident_bytes").set(sample.resident_bytes as f64);
    gauge!("ministry_process_virtual_bytes").set(sample.virtual_bytes as f64);
    gauge!("ministry_process_open_files").set(sample.open_files as f64);
    gauge!("ministry_process_uptime_seconds").set(sample.uptime_seconds as f64);
    gauge!("ministry_machine_cpu_ratio").set(sample.machine_cpu_ratio);
    gauge!("ministry_machine_memory_bytes").set(sample.machine_memory_bytes as f64);
    gauge!("ministry_machine_memory_available_bytes").set(sample.machine_available_bytes as f64);
}

/// Updates the gauges until the future is dropped, which is always safe. Skips failed samples.
pub async fn run_sampler() {
    let mut sampler = match Sampler::new() {
        Ok(sampler) => sampler,
        Err(error) => return tracing::warn!(%error, "cannot read CPU and memory usage"),
    };
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // The first tick is immediate, too soon after the first sample for a useful difference.
    ticks.tick().await;
    loop {
        ticks.tick().await;
        // Reading `/proc` usually takes microseconds, but can block on an overloaded machine.
        let looked = spawn_blocking(move || {
            let sample = sampler.sample();
            (sampler, sample)
        });
        let Ok((back, sample)) = looked.await else { return };
        sampler = back;
        if let Some(sample) = sample {
            record(&sample);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_look_sees_this_process() {
        let mut sampler = Sampler::new().unwrap();
        let sample = sampler.sample().unwrap();
        assert!(sample.resident_bytes > 1 << 20, "{sample:?}");
        assert!(sample.virtual_bytes >= sample.resident_bytes, "{sample:?}");
        assert!(sample.machine_memory_bytes > sample.resident_bytes, "{sample:?}");
        assert!(sample.open_files >= 3, "{sample:?}");
    }
}
