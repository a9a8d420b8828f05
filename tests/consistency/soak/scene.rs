//! The cluster of the soak, and the directories that its actions share.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ministry_tests::bucket::Bucket;
use ministry_tests::{Cluster, Plan, Program, threads, wait};
use parking_lot::{Mutex, RwLock};
use rand::RngExt;
use rand::rngs::SmallRng;
use serde_json::Value;

use super::trees::Trees;
use super::{operator, services, snapshots};

/// A code needs four.
pub const NODES: usize = 4;
/// Each of the first three is in each ministry, so its footprint does not depend on placement.
const NODE_FLAGS: [&str; NODES] = ["", "", "", "--metadata=false"];
pub const MOUNTS: usize = 3;
/// The node that is never restarted, so that its leaks add up.
pub const SURVIVOR: usize = 2;
/// The mount whose worker is replaced by upgrades. Its kernel keeps names behind gates.
pub const UPGRADED: usize = 1;
/// The smallest cache that a node can have.
pub const STATE_CACHE_MIB: usize = 16;
/// Time limit of a command or a wait, on a busy machine.
pub const PATIENCE: Duration = Duration::from_secs(180);
/// The directories that exist while the lanes run. `team` has a quota, a trash and a change feed.
pub const DIRECTORIES: [&str; 7] =
    ["plain", "plain/one", "plain/two", "plain/three", "team", "team/inbox", "data"];

pub struct Scene {
    /// A fault holds the lock until it has healed.
    pub cluster: Mutex<Cluster>,
    /// `ministryctl` fails if no node answers. So its actions share this lock, and an outage has it alone.
    pub commands: RwLock<()>,
    pub mounts: Vec<PathBuf>,
    /// The local tree, with the same paths as a mount.
    pub local: PathBuf,
    pub plain: Trees,
    pub team: Trees,
    ctl: Program,
    pub bucket: Bucket,
    began: Instant,
}

impl Scene {
    pub fn start() -> Scene {
        let threads = Some(threads::MANY);
        let bucket = Bucket::start();
        let mut cluster = bucket.cluster(Plan {
            nodes: NODES,
            mounts: 0,
            threads,
            flags: &NODE_FLAGS,
            ..Plan::default()
        });
        cluster.kill_all(false);
        for node in 0..NODES {
            // So little that the balancer sees overload.
            cluster.set(node, "cpu_budget", "0.1");
            // By default it grows with the machine.
            cluster.set(node, "state_cache_mib", &STATE_CACHE_MIB.to_string());
        }
        cluster.start_all();
        for mount in 0..MOUNTS {
            let waits = ["hard", "soft"][mount % 2];
            let kernel = if mount == UPGRADED { "full" } else { "off" };
            let metrics = cluster.ports().spare(mount);
            cluster.add_mount_with(&format!("{waits},kernel_cache={kernel},metrics={metrics}"));
        }
        let mounts: Vec<_> = (0..MOUNTS).map(|mount| cluster.mount(mount).to_owned()).collect();
        let ctl = cluster.ctl(&["--json", "--timeout", &format!("{}s", PATIENCE.as_secs())]);
        let scene = Scene {
            plain: Trees::new(&cluster, "plain", true),
            team: Trees::new(&cluster, "team", false),
            mounts,
            local: cluster.scratch(),
            ctl: ctl.within(2 * PATIENCE).dir(&cluster.scratch()),
            cluster: Mutex::new(cluster),
            bucket,
            commands: RwLock::new(()),
            began: Instant::now(),
        };
        fs::create_dir(scene.mounts[0].join("team")).unwrap();
        scene.ctl("quota set --fs-path /team --bytes 1G --files 100000").ok();
        scene.ctl("trash set --fs-path /team --keep 1d").ok();
        scene.ctl("balance set overloaded-for=5s rest=10s merge-after=30s").ok();
        scene
    }

    /// `ministryctl --json`, in the local tree.
    pub fn ctl(&self, words: &str) -> Program {
        self.ctl.clone().args(words.split(' '))
    }

    pub fn json(&self, words: &str) -> Value {
        serde_json::from_str(&self.ctl(words).ok()).expect(words)
    }

    pub fn any_mount(&self, random: &mut SmallRng) -> &Path {
        &self.mounts[random.random_range(0..MOUNTS)]
    }

    /// Prints an event that helps to understand a later failure.
    pub fn note(&self, event: &str) {
        println!("{:6.1} s: {event}", self.began.elapsed().as_secs_f64());
    }

    pub fn prepare(&self) {
        for top in [&self.local, &self.mounts[0]] {
            DIRECTORIES.iter().for_each(|name| fs::create_dir_all(top.join(name)).unwrap());
        }
        services::watcher(self, 0).ok();
    }

    /// Compares and removes all files, and waits until one ministry and no data are left. The volume
    /// stays, so that errors in its usage add up.
    pub fn clear(&self) {
        self.note("removing all files");
        snapshots::shrink_to(0, self, &mut rand::SeedableRng::seed_from_u64(0));
        self.plain.shrink_to(0, self, &self.mounts[1]);
        self.team.shrink_to(0, self, &self.mounts[2]);
        for top in [&self.local, &self.mounts[0]] {
            let team = top.join("team");
            let entries = [top, &team].into_iter().flat_map(|of| fs::read_dir(of).unwrap());
            let paths = entries.map(|entry| entry.unwrap().path()).filter(|path| *path != team);
            Program::new("rm").arg("-r").args(paths).within(PATIENCE).ok();
        }
        self.ctl("trash purge --fs-path /team").ok();
        assert_eq!(self.json("trash list --fs-path /")["names"], 0);
        operator::merge_all(self);
        wait::until_true(PATIENCE, "one quota is left, and counts nothing", || {
            let list = self.json("quota list");
            matches!(&list["quotas"].as_array().unwrap()[..],
                [team] if team["used_bytes"] == 0 && team["used_files"] == 0)
        });
        let cluster = self.cluster.lock();
        wait::until_true(PATIENCE, "no node has file data", || cluster.objects().is_empty());
        cluster.wait_until_healthy();
        self.note("at rest");
    }
}
