//! Quotas of CPU time or written bytes for the nodes: cgroups of version 1 or 2, below that of this process.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ministry_tests::process::Spawner;

/// A throttled node stops for less than a period, which is far from being suspected.
const PERIOD_US: u32 = 50_000;

const WRITTEN_BYTES_PER_SECOND: u32 = 4_000_000;

/// The process id of the run follows.
const PREFIX: &str = "ministry-bench-";

/// The cgroups of a run. Drop this after their processes.
pub struct Quotas {
    /// The quota of each node.
    pub cores: f64,
    own: PathBuf,
    /// Its name in version 2.
    controller: &'static str,
    created: Vec<PathBuf>,
    is_version_2: bool,
    /// Version 2 has no controllers below a cgroup with processes, so this process has moved down.
    has_moved: bool,
}

fn write(cgroup: &Path, name: &str, value: impl ToString) -> Result<()> {
    let path = cgroup.join(name);
    fs::write(&path, value.to_string()).with_context(|| format!("cannot write {}", path.display()))
}

impl Quotas {
    /// Fails unless quotas work here.
    pub fn new(cores: f64) -> Result<Quotas> {
        let own = ministry_telemetry::cpu::own_cgroup().context("this system has no cgroups")?;
        let mut quotas = Quotas::below(own, "cpu", cores)?;
        quotas.check()?;
        Ok(quotas)
    }

    /// Prepares for [`Quotas::limit_writes`].
    pub fn for_disks() -> Result<Quotas> {
        let memberships = fs::read_to_string("/proc/self/cgroup")?;
        let own = match memberships.lines().find_map(|line| line.split_once(":blkio:/")) {
            Some((_, path)) => Path::new("/sys/fs/cgroup/blkio").join(path),
            None => ministry_telemetry::cpu::own_cgroup().context("this system has no cgroups")?,
        };
        Quotas::below(own, "io", 1.0)
    }

    fn below(own: PathBuf, controller: &'static str, cores: f64) -> Result<Quotas> {
        remove_leftovers(&own);
        let enabled = fs::read_to_string(own.join("cgroup.subtree_control")).ok();
        let mut quotas = Quotas {
            cores,
            own,
            controller,
            created: Vec::new(),
            is_version_2: enabled.is_some(),
            has_moved: false,
        };
        if enabled.is_some_and(|names| names.split_whitespace().all(|name| name != controller)) {
            write(&quotas.create(std::process::id())?, "cgroup.procs", std::process::id())?;
            quotas.has_moved = true;
            write(&quotas.own, "cgroup.subtree_control", format!("+{controller}")).context(
                "it needs a cgroup of its own: systemd-run --scope -p Delegate=yes tests/bench/run --scale",
            )?;
        }
        Ok(quotas)
    }

    fn check(&mut self) -> Result<()> {
        let (spawner, mut command) = (Spawner::new(), Command::new("sh"));
        command.args(["-c", "while :; do :; done"]);
        let busy = spawner.start(command, Path::new("/dev/null"));
        self.limit(busy.id())?;
        let (began, before) = (Instant::now(), cpu_seconds(busy.id())?);
        sleep(Duration::from_secs(1));
        let cores = (cpu_seconds(busy.id())? - before) / began.elapsed().as_secs_f64();
        ensure!(
            (cores / self.cores.min(1.0) - 1.0).abs() < 0.3,
            "a busy loop gets {cores:.2} cores, not {}",
            self.cores
        );
        Ok(())
    }

    fn folder(&self, process: u32) -> PathBuf {
        self.own.join(format!("{PREFIX}{}-{process}", std::process::id()))
    }

    fn create(&mut self, process: u32) -> Result<PathBuf> {
        let folder = self.folder(process);
        fs::create_dir(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        self.created.push(folder.clone());
        Ok(folder)
    }

    /// Gives a child of this process its quota.
    pub fn limit(&mut self, process: u32) -> Result<()> {
        let folder = self.create(process)?;
        let quota = (self.cores * f64::from(PERIOD_US)).round() as u32;
        if self.is_version_2 {
            write(&folder, "cpu.max", format!("{quota} {PERIOD_US}"))?;
        } else {
            write(&folder, "cpu.cfs_period_us", PERIOD_US)?;
            write(&folder, "cpu.cfs_quota_us", quota)?;
        }
        write(&folder, "cgroup.procs", process)
    }

    /// Throttles the writes of a child of this process to the disk of a folder. Version 1 sees only those that it syncs.
    pub fn limit_writes(&mut self, process: u32, data: &Path) -> Result<()> {
        let (folder, device) = (self.create(process)?, data.metadata()?.dev());
        let device = format!("{}:{}", libc::major(device), libc::minor(device));
        match self.is_version_2 {
            true => write(&folder, "io.max", format!("{device} wbps={WRITTEN_BYTES_PER_SECOND}"))?,
            false => write(
                &folder,
                "blkio.throttle.write_bps_device",
                format!("{device} {WRITTEN_BYTES_PER_SECOND}"),
            )?,
        }
        write(&folder, "cgroup.procs", process)
    }

    /// Returns the length of all periods in which a process has used its quota up, from `cpu.stat`.
    pub fn throttled_seconds(&self, process: u32) -> Result<f64> {
        if self.controller != "cpu" {
            return Ok(0.0);
        }
        let text = fs::read_to_string(self.folder(process).join("cpu.stat"))?;
        let periods = text.lines().find_map(|line| line.strip_prefix("nr_throttled "));
        Ok(periods.context("no nr_throttled")?.parse::<f64>()? * f64::from(PERIOD_US) / 1e6)
    }
}

impl Drop for Quotas {
    fn drop(&mut self) {
        if self.has_moved {
            let _ = write(&self.own, "cgroup.subtree_control", format!("-{}", self.controller));
            let _ = write(&self.own, "cgroup.procs", std::process::id());
        }
        for folder in &self.created {
            if let Err(error) = fs::remove_dir(folder) {
                eprintln!("cannot remove {}: {error}", folder.display());
            }
        }
    }
}

/// Removes the empty cgroups of runs that were killed.
fn remove_leftovers(own: &Path) {
    for entry in fs::read_dir(own).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let run = name.to_str().and_then(|name| name.strip_prefix(PREFIX)?.split_once('-'));
        if run.is_some_and(|(run, _)| !Path::new("/proc").join(run).exists()) {
            let _ = fs::remove_dir(entry.path());
        }
    }
}

/// Returns the CPU time of a process: fields 14 and 15 of proc_pid_stat(5).
pub fn cpu_seconds(process: u32) -> Result<f64> {
    let status = fs::read_to_string(format!("/proc/{process}/stat"))?;
    status.split(' ').skip(13).take(2).map(|field| Ok(field.parse::<f64>()? / 100.0)).sum()
}
