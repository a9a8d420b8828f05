//! The CPU clocks of this process, and how much CPU time it can get.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Returns the CPU time of all threads.
pub fn process_time() -> Duration {
    read_clock(libc::CLOCK_PROCESS_CPUTIME_ID)
}

/// Returns the CPU time of the calling thread.
pub fn thread_time() -> Duration {
    read_clock(libc::CLOCK_THREAD_CPUTIME_ID)
}

fn read_clock(clock: libc::clockid_t) -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the call writes only to `time`.
    unsafe { libc::clock_gettime(clock, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// The CPU time that a process can get.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Capacity {
    /// The number of its cores, or the lowest quota of its cgroups if that is less.
    pub cores: f64,
    /// Equal for processes that compete for these cores or this quota. `None`: the machine has no boot id.
    pub shared: Option<u64>,
}

/// Returns the capacity of this process. It can change at any time.
pub fn capacity() -> Capacity {
    let allowed = allowed_cores();
    let quota = own_cgroup().and_then(|folder| lowest_quota(&folder));
    let quota = quota.filter(|(cores, _)| *cores < allowed.len() as f64);
    let shared = std::fs::read("/proc/sys/kernel/random/boot_id").ok().map(|boot| {
        let mut hasher = DefaultHasher::new();
        (boot, &allowed, quota.map(|(_, cgroup)| cgroup)).hash(&mut hasher);
        hasher.finish()
    });
    Capacity { cores: quota.map_or(allowed.len() as f64, |(cores, _)| cores), shared }
}

fn allowed_cores() -> Vec<usize> {
    // SAFETY: the set is plain bits, the call gets its size, and the tested numbers are within it.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        if libc::sched_getaffinity(0, size_of_val(&set), &raw mut set) != 0 {
            return (0..std::thread::available_parallelism().map_or(1, usize::from)).collect();
        }
        (0..8 * size_of_val(&set)).filter(|core| libc::CPU_ISSET(*core, &set)).collect()
    }
}

/// Returns the folder of the cgroup that controls this process's CPU time. In a container, only one of its ancestors
/// may exist, which then stands for it.
pub fn own_cgroup() -> Option<PathBuf> {
    cgroup_folder(&std::fs::read_to_string("/proc/self/cgroup").ok()?)
}

fn cgroup_folder(memberships: &str) -> Option<PathBuf> {
    let of = |controller: &str| {
        let mut lines =
            memberships.lines().filter_map(|line| line.split_once(':')?.1.split_once(':'));
        let (_, path) = lines.find(|(names, _)| names.split(',').any(|name| name == controller))?;
        Some(Path::new("/sys/fs/cgroup").join(controller).join(path.trim_start_matches('/')))
    };
    // Version 2 names no controller.
    of("cpu").or_else(|| of(""))
}

/// Returns the lowest quota of a cgroup and its ancestors in cores, and the inode of the cgroup that has it. Unlike the
/// path, the inode differs between containers.
fn lowest_quota(cgroup: &Path) -> Option<(f64, u64)> {
    let of = |folder: &Path| Some((quota(folder)?, folder.metadata().ok()?.ino()));
    cgroup.ancestors().filter_map(of).min_by(|a, b| a.0.total_cmp(&b.0))
}

fn quota(cgroup: &Path) -> Option<f64> {
    let read = |name| std::fs::read_to_string(cgroup.join(name)).ok();
    let version_1 =
        || Some(format!("{} {}", read("cpu.cfs_quota_us")?, read("cpu.cfs_period_us")?));
    let text = read("cpu.max").or_else(version_1)?;
    // No limit is `max` or -1.
    let mut numbers = text.split_whitespace().map(|word| word.parse::<u64>().ok());
    Some(numbers.next()?? as f64 / numbers.next()?? as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cgroup_is_found_in_both_versions() {
        let hybrid = "3:cpuset:/x\n2:cpuacct,cpu:/a:b\n0::/y\n";
        assert_eq!(cgroup_folder(hybrid), Some("/sys/fs/cgroup/cpu/a:b".into()));
        assert_eq!(cgroup_folder("0::/a/b\n"), Some("/sys/fs/cgroup/a/b".into()));
    }

    #[test]
    fn the_lowest_quota_of_the_ancestors_counts() {
        let top = std::env::temp_dir().join(format!("ministry-quota-{}", std::process::id()));
        std::fs::create_dir_all(top.join("a/b/c")).unwrap();
        for (file, text) in [
            ("cpu.max", "max 100000\n"),
            ("a/cpu.max", "150000 100000\n"),
            ("a/b/cpu.cfs_quota_us", "6000\n"),
            ("a/b/cpu.cfs_period_us", "50000\n"),
            ("a/b/c/cpu.cfs_quota_us", "-1\n"),
            ("a/b/c/cpu.cfs_period_us", "50000\n"),
        ] {
            std::fs::write(top.join(file), text).unwrap();
        }
        let found = ["", "a", "a/b/c/absent"].map(|path| Some(lowest_quota(&top.join(path))?.0));
        std::fs::remove_dir_all(top).unwrap();
        assert_eq!(found, [None, Some(1.5), Some(0.12)]);
    }
}
