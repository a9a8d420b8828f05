//! Reads how much memory the machine and the control groups of this process have left.
//!
//! `sysinfo` compares the limit of a parent group with the usage of the process's own group only. That misses the other
//! services of a slice.

use std::fs::read_to_string;
use std::path::Path;

/// The memory of the machine or of a control group, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Memory {
    /// Its size or limit.
    pub total: u64,
    /// What programs can still get. That includes the page cache.
    pub available: u64,
}

/// The files of one version of control groups.
struct Hierarchy {
    /// Its name in `/proc/self/cgroup`.
    controller: &'static str,
    folder: &'static str,
    limits: &'static [&'static str],
    /// The fields of `memory.stat` that the kernel cannot reclaim without swap.
    used: [&'static str; 2],
}

const HIERARCHIES: [Hierarchy; 2] = [
    Hierarchy {
        controller: "memory",
        folder: "sys/fs/cgroup/memory",
        limits: &["memory.limit_in_bytes"],
        used: ["total_rss", "total_shmem"],
    },
    Hierarchy {
        controller: "",
        folder: "sys/fs/cgroup",
        limits: &["memory.max", "memory.high"],
        used: ["anon", "shmem"],
    },
];

/// Returns the memory of the machine, and of each group that limits this process further. Empty without `/proc`.
pub fn limits() -> Vec<Memory> {
    limits_in(&|path| read_to_string(Path::new("/").join(path)).ok()).unwrap_or_default()
}

type Files<'a> = &'a dyn Fn(&Path) -> Option<String>;

fn limits_in(read: Files<'_>) -> Option<Vec<Memory>> {
    let info = read(Path::new("proc/meminfo"))?;
    let total = field(&info, "MemTotal:")? << 10;
    let mut all = vec![Memory { total, available: field(&info, "MemAvailable:")? << 10 }];
    let groups = read(Path::new("proc/self/cgroup")).unwrap_or_default();
    if let Some((hierarchy, own)) = HIERARCHIES.iter().find_map(|of| Some((of, of.own(&groups)?))) {
        // A container may see only its own group, as the root.
        all.extend(own.ancestors().filter_map(|group| hierarchy.memory(read, group, total)));
    }
    Some(all)
}

impl Hierarchy {
    fn own<'a>(&self, groups: &'a str) -> Option<&'a Path> {
        groups.lines().find_map(|line| {
            let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
            controllers.split(',').any(|name| name == self.controller).then_some(Path::new(path))
        })
    }

    fn memory(&self, read: Files<'_>, group: &Path, machine: u64) -> Option<Memory> {
        let folder = Path::new(self.folder).join(group);
        let limit = |name| read(&folder.join(name))?.trim().parse::<u64>().ok();
        let total = self.limits.iter().filter_map(limit).min().filter(|total| *total < machine)?;
        let stat = read(&folder.join("memory.stat"))?;
        let used = self.used.iter().filter_map(|name| field(&stat, name)).sum();
        Some(Memory { total, available: total.saturating_sub(used) })
    }
}

fn field(table: &str, name: &str) -> Option<u64> {
    let rest = table.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    rest.split_whitespace().next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(files: &[(&str, &str)]) -> Vec<(u64, u64)> {
        let machine = [("proc/meminfo", "MemTotal:  2 kB\nMemFree: 0 kB\nMemAvailable: 1 kB\n")];
        let read = |path: &Path| {
            let file = files.iter().chain(&machine).find(|file| Path::new(file.0) == path)?;
            Some(file.1.to_owned())
        };
        limits_in(&read).unwrap().iter().map(|memory| (memory.total, memory.available)).collect()
    }

    #[test]
    fn the_limit_of_a_container_counts_and_its_page_cache_does_not() {
        assert_eq!(found(&[]), [(2048, 1024)]);
        let container = [
            ("proc/self/cgroup", "5:cpu:/\n4:memory:/docker/a\n0::/\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "100\n"),
            ("sys/fs/cgroup/memory/memory.stat", "total_cache 90\ntotal_rss 10\n"),
        ];
        assert_eq!(found(&container), [(2048, 1024), (100, 90)]);
    }

    #[test]
    fn the_limit_of_a_slice_counts_with_all_its_services() {
        let slice = [
            ("proc/self/cgroup", "0::/slice/mount\n"),
            ("sys/fs/cgroup/slice/mount/memory.max", "max\n"),
            ("sys/fs/cgroup/slice/mount/memory.high", "200\n"),
            ("sys/fs/cgroup/slice/mount/memory.stat", "anon_thp 4\nanon 10\n"),
            ("sys/fs/cgroup/slice/memory.max", "500\n"),
            ("sys/fs/cgroup/slice/memory.stat", "anon 400\nfile 100\nshmem 70\n"),
        ];
        assert_eq!(found(&slice), [(2048, 1024), (200, 190), (500, 30)]);
    }
}
