//! The compared systems: a local folder, bindfs without and with its caches, the mount of a cluster, etcd.
//!
//! All use the same disk. Dropping this stops and removes everything.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use ministry_tests::process::Spawner;
use ministry_tests::{Cluster, Plan};

use crate::bindfs::{Bindfs, Caches};
use crate::etcd::Etcd;
use crate::figures::Side;
use crate::library::Library;

/// All systems.
pub struct Places {
    /// The cluster of the mounts.
    pub cluster: Cluster,
    mounts: [usize; 2],
    former_mounts: Vec<u32>,
    local: PathBuf,
    // In the order in which they must be dropped: mounts before the thread that started them.
    bindfs: Vec<Bindfs>,
    spawner: Spawner,
    library: Option<Library>,
    // Results of etcd, by the number of callers.
    puts: Vec<(usize, Side)>,
}

impl Places {
    /// Starts a cluster of five nodes with two mounts, and bindfs.
    pub fn new() -> Places {
        let cluster = Cluster::with(Plan { mounts: 2, ..Plan::default() });
        let local = cluster.scratch().join("local");
        let mut places = Places {
            cluster,
            mounts: [0, 1],
            former_mounts: Vec::new(),
            local,
            bindfs: Vec::new(),
            spawner: Spawner::new(),
            library: None,
            puts: Vec::new(),
        };
        for folder in places.on_disk() {
            std::fs::create_dir(folder).expect("a folder");
        }
        places.start_bindfs();
        places
    }

    fn start_bindfs(&mut self) {
        let scratch = self.cluster.scratch();
        self.bindfs.clear();
        let [_, plain, cached] = self.on_disk();
        for (below, caches) in [(&plain, Caches::Off), (&plain, Caches::Off), (&cached, Caches::On)]
        {
            let path = scratch.join(format!("bindfs-{}", self.bindfs.len()));
            self.bindfs.push(Bindfs::start(&self.spawner, below, &path, caches));
        }
    }

    /// Returns the local folder.
    pub fn local(&self) -> &Path {
        &self.local
    }

    /// Returns the local folder, and the folders below bindfs without and with its caches.
    pub fn on_disk(&self) -> [PathBuf; 3] {
        let [plain, cached] =
            ["below", "below-cached"].map(|name| self.cluster.scratch().join(name));
        [self.local.clone(), plain, cached]
    }

    /// Returns the local folder, bindfs without and with its caches, and the mount.
    pub fn all(&self) -> [PathBuf; 4] {
        self.twice().map(|[first, _]| first)
    }

    /// Returns two paths to the same files on each system: two mounts, if these see each other's changes at once.
    pub fn twice(&self) -> [[PathBuf; 2]; 4] {
        let bindfs = |numbers: [usize; 2]| numbers.map(|number| self.bindfs[number].path().into());
        let mounts = self.mounts.map(|number| self.cluster.mount(number).to_owned());
        [[self.local.clone(), self.local.clone()], bindfs([0, 1]), bindfs([2, 2]), mounts]
    }

    /// Drops all caches: replaces the mounts of the cluster, and clears the kernel's caches of the
    /// disk below the nodes, bindfs and the local folder.
    pub fn forget(&mut self) -> Result<()> {
        self.former_mounts = self.mount_ids();
        for place in 0..self.mounts.len() {
            let mount = self.cluster.mount_process(self.mounts[place]);
            // If it were killed, the next write would wait until its leases have expired.
            mount
                .process()
                .stop(std::time::Duration::from_secs(30))
                .context("a mount does not end")?;
            mount.kill();
            self.mounts[place] = self.cluster.add_mount();
        }
        self.start_bindfs();
        // SAFETY: no memory is involved.
        unsafe { libc::sync() };
        std::fs::write("/proc/sys/vm/drop_caches", "3").context("dropping the caches needs root")
    }

    /// Returns a client without a mount.
    pub fn library(&mut self) -> Result<&Library> {
        if self.library.is_none() {
            let identity = self.cluster.new_client("library");
            self.library = Some(Library::connect(&identity)?);
        }
        self.library.as_ref().context("it was just made")
    }

    /// Returns the result of etcd with this number of callers. Starts etcd only once for each.
    pub fn etcd(&mut self, callers: usize, count: usize) -> Result<Side> {
        if let Some((_, side)) = self.puts.iter().find(|(by, _)| *by == callers) {
            return Ok(side.clone());
        }
        let folder = self.cluster.scratch().join("etcd");
        std::fs::create_dir_all(&folder)?;
        let etcd = Etcd::start(&folder)?;
        let side = etcd.puts(callers, count)?;
        drop(etcd);
        std::fs::remove_dir_all(&folder)?;
        self.puts.push((callers, side.clone()));
        Ok(side)
    }

    /// Returns the process ids of the nodes.
    pub fn node_ids(&mut self) -> Vec<u32> {
        (0..self.cluster.nodes()).map(|node| self.cluster.running(node).id()).collect()
    }

    /// Returns the process ids of the mounts, including those that were replaced.
    pub fn mount_ids(&mut self) -> Vec<u32> {
        let running = self.mounts.map(|number| self.cluster.mount_process(number).process().id());
        [&self.former_mounts[..], &running].concat()
    }
}
