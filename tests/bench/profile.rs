//! CPU profiles for each figure of Ministry.
//!
//! For `--profile DIR`, Debian's `linux-perf` samples all cores by clock during a measurement. Each figure gets the samples
//! of its own periods. So the other systems and the preparations do not count, but other work on the machine does.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ministry_tests::Cluster;

use crate::figures::{Line, number};

/// Odd, so that the samples do not coincide with millisecond timers.
const SAMPLES_A_SECOND: u32 = 999;
/// Time that `perf` gets to begin.
const START: Duration = Duration::from_secs(1);
/// Number of functions that are listed for a figure.
const FUNCTIONS: usize = 40;

/// Groups of processes. The others are mainly the caller and threads of the kernel.
const NODES: &str = "nodes";
const MOUNTS: &str = "mounts";
const OTHERS: &str = "others";

/// The process ids of a cluster.
#[derive(Clone, Default)]
pub struct Processes {
    nodes: Vec<u32>,
    /// Including those that were replaced.
    pub mounts: Vec<u32>,
}

impl Processes {
    pub fn of_nodes(cluster: &mut Cluster) -> Processes {
        let nodes = (0..cluster.nodes()).map(|node| cluster.running(node).id()).collect();
        Processes { nodes, mounts: Vec::new() }
    }
}

/// A running `perf`.
pub struct Profile {
    perf: Child,
    data: PathBuf,
}

/// What a busy core did at one moment.
struct Sample<'a> {
    time: Instant,
    group: &'static str,
    is_kernel: bool,
    function: &'a str,
}

impl Profile {
    /// Starts `perf` with an output file named after the measurement.
    pub fn start(folder: &Path, measure: &str) -> Result<Profile> {
        std::fs::create_dir_all(folder)?;
        let name: String =
            measure.chars().map(|one| if one.is_alphanumeric() { one } else { '-' }).collect();
        let data = folder.join(format!("{name}.data"));
        let perf = Command::new("perf")
            .args(["record", "--quiet", "--all-cpus", "--no-buildid", "--event", "cpu-clock"])
            .args(["--clockid", "monotonic", "--freq", &SAMPLES_A_SECOND.to_string(), "--output"])
            .arg(&data)
            .stdin(Stdio::null())
            .spawn()
            .context("perf is not installed: apt-get install linux-perf")?;
        std::thread::sleep(START);
        Ok(Profile { perf, data })
    }

    /// Stops `perf` and writes a table for each figure next to the data.
    pub fn stop(mut self, figures: &[Line], processes: Processes) -> Result<()> {
        // SAFETY: no memory is involved, and the number is our child's until it is waited for.
        unsafe { libc::kill(self.perf.id() as libc::pid_t, libc::SIGINT) };
        self.perf.wait()?;
        let script = Command::new("perf")
            .args(["script", "--fields", "pid,time,ip,sym", "--input"])
            .arg(&self.data)
            .output()?;
        let errors = String::from_utf8_lossy(&script.stderr);
        ensure!(script.status.success(), "perf script has failed: {errors}");
        let nodes = processes.nodes.into_iter().map(|id| (id, NODES));
        let groups = nodes.chain(processes.mounts.into_iter().map(|id| (id, MOUNTS))).collect();
        let (lines, zero) = (String::from_utf8_lossy(&script.stdout), clock_zero());
        let samples: Vec<_> = lines.lines().filter_map(|line| parse(line, zero, &groups)).collect();
        ensure!(!samples.is_empty(), "perf has recorded no samples in {}", self.data.display());
        let tables: Result<String> = figures.iter().map(|one| table(one, &samples)).collect();
        let path = self.data.with_extension("txt");
        std::fs::write(&path, tables?)?;
        eprintln!("  profile: {}", path.display());
        Ok(())
    }
}

impl Drop for Profile {
    fn drop(&mut self) {
        // It still runs if the measurement has failed.
        let _ = self.perf.kill().and_then(|()| self.perf.wait());
    }
}

/// Returns the moment from which `perf` counts its times.
fn clock_zero() -> Instant {
    let mut now = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is to a local value of the right type.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now) };
    Instant::now() - Duration::new(now.tv_sec as u64, now.tv_nsec as u32)
}

/// Parses `PID SECONDS: ADDRESS FUNCTION`. `None`: the core was idle, or the line is no sample.
fn parse<'a>(
    line: &'a str,
    zero: Instant,
    groups: &BTreeMap<u32, &'static str>,
) -> Option<Sample<'a>> {
    let (id, rest) = line.trim().split_once(' ')?;
    let (seconds, rest) = rest.trim().split_once(':')?;
    let (address, function) = rest.trim().split_once(' ')?;
    let id = id.parse().ok().filter(|id| *id != 0)?;
    Some(Sample {
        time: zero + Duration::from_secs_f64(seconds.parse().ok()?),
        group: groups.get(&id).copied().unwrap_or(OTHERS),
        is_kernel: u64::from_str_radix(address, 16).ok()? >> 63 == 1,
        function,
    })
}

/// Returns the CPU time for one unit of a figure, and the functions with the most samples.
fn table(figure: &Line, samples: &[Sample<'_>]) -> Result<String> {
    let Line { name, unit, side } = figure;
    let is_measured = |sample: &&Sample<'_>| {
        let next = side.periods.partition_point(|period| period.end <= sample.time);
        side.periods.get(next).is_some_and(|period| period.contains(&sample.time))
    };
    let samples: Vec<_> = samples.iter().filter(is_measured).collect();
    let cores = |count: usize| count as f64 / f64::from(SAMPLES_A_SECOND) / side.seconds;
    let percent = |count: usize| 100.0 * count as f64 / samples.len().max(1) as f64;
    let mut text = format!("{name}: {} µs a {unit}; CPU µs:", number(1e6 / side.rate));
    for group in [NODES, MOUNTS, OTHERS] {
        let count = samples.iter().filter(|sample| sample.group == group).count();
        write!(text, " {group} {:.0},", 1e6 * cores(count) / side.rate)?;
    }
    let kernel = percent(samples.iter().filter(|sample| sample.is_kernel).count());
    writeln!(text, " {kernel:.0} % in the kernel; {:.1} cores busy", cores(samples.len()))?;
    let mut functions = BTreeMap::new();
    for sample in &samples {
        *functions.entry((sample.group, sample.function)).or_insert(0) += 1;
    }
    let mut functions = Vec::from_iter(functions);
    functions.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
    for ((group, function), count) in functions.into_iter().take(FUNCTIONS) {
        writeln!(text, "  {:5.1} %  {group:6}  {function}", percent(count))?;
    }
    Ok(text + "\n")
}
