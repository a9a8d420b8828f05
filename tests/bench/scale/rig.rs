//! A cluster with library clients and CPU quotas, and the checks that a measurement on it counts.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use futures::future::try_join_all;
use ministry_client::{Caching, Client};
use ministry_tests::{Cluster, Plan};
use ministry_types::InodeId;
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::callers::{Callers, FILES_PER_DIRECTORY, mkdir, touch};
use super::quotas::{Quotas, cpu_seconds};

/// Number of clients, and of trees for their creates.
pub const CLIENTS: usize = 12;
/// With less, the machine may be the limit instead of the quotas.
const IDLE_PERCENT_MIN: f64 = 15.0;
/// With less, the callers do not saturate a node.
const THROTTLED_PERCENT_MIN: u32 = 50;

/// A cluster whose balancer is off.
pub struct Rig {
    // In the order in which they must be dropped.
    pub runtime: Runtime,
    pub cluster: Cluster,
    quotas: Option<Quotas>,
    pub processes: Vec<u32>,
    pub identity: PathBuf,
}

/// The counters at one moment.
pub struct Reading {
    time: Instant,
    calls: u64,
    /// The quota of each node.
    cores: f64,
    /// CPU time and throttled time of each node.
    nodes: Vec<[f64; 2]>,
    /// The first line of `/proc/stat`.
    machine: Vec<f64>,
}

impl Rig {
    /// Starts nine nodes that can get quotas. Their data is in memory, because they would share one disk.
    pub fn for_throughput(cores: f64) -> Result<Rig> {
        let plan = Plan { nodes: 9, mounts: 0, disk_bytes: Some(16 << 30), ..Plan::default() };
        Rig::start(plan, Some(Quotas::new(cores)?))
    }

    /// Starts six nodes on the disk.
    pub fn for_latency() -> Result<Rig> {
        Rig::start(Plan { nodes: 6, mounts: 0, ..Plan::default() }, None)
    }

    /// Starts six nodes with the threads of large machines, whose disks can be throttled.
    pub fn for_disks() -> Result<Rig> {
        let plan =
            Plan { nodes: 6, mounts: 0, loop_disks: true, threads: Some(16), ..Plan::default() };
        Rig::start(plan, Some(Quotas::for_disks()?))
    }

    pub fn start(plan: Plan, quotas: Option<Quotas>) -> Result<Rig> {
        let mut cluster = Cluster::with(plan);
        cluster.wait_until_healthy();
        cluster.ctl(&["balance", "off"]).ok();
        let processes = (0..plan.nodes).map(|node| cluster.running(node).id()).collect();
        let identity = cluster.new_client("library");
        let runtime = ministry_telemetry::process::runtime().build()?;
        Ok(Rig { runtime, cluster, quotas, processes, identity })
    }

    /// Puts each node under its quota.
    pub fn limit(&mut self) -> Result<()> {
        let quotas = self.quotas.as_mut().context("a rig without quotas")?;
        self.processes.iter().enumerate().try_for_each(|(node, process)| {
            match self.cluster.disks() {
                [] => quotas.limit(*process),
                _ => quotas.limit_writes(*process, &self.cluster.data(node)),
            }
        })
    }

    /// Changes a setting of all nodes.
    pub fn restart_with(&mut self, name: &str, value: &str) {
        (0..self.cluster.nodes()).for_each(|node| self.cluster.set(node, name, value));
        self.restart();
    }

    /// Kills all nodes, and waits until they serve again.
    pub fn restart(&mut self) {
        self.cluster.kill_all(false);
        self.cluster.start_all();
        self.cluster.wait_until_healthy();
        self.processes =
            (0..self.cluster.nodes()).map(|node| self.cluster.running(node).id()).collect();
    }

    pub fn nodes_cpu_seconds(&self) -> Result<f64> {
        self.processes.iter().map(|id| cpu_seconds(*id)).sum()
    }

    pub fn client(&self, cache: Caching) -> Result<Client> {
        Ok(self.runtime.block_on(Client::from_credentials(&self.identity, cache))?)
    }

    /// Connects clients that wait for the commit of each change.
    pub fn clients(&self) -> Result<Vec<Client>> {
        self.clients_with(Caching::Read)
    }

    pub fn clients_with(&self, cache: Caching) -> Result<Vec<Client>> {
        (0..CLIENTS).map(|_| self.client(cache)).collect()
    }

    /// Creates the directories `0`, `1` and so on in each parent, each with `files` empty files. Returns them.
    pub fn fill(&self, parents: &[InodeId], count: usize, files: usize) -> Result<Vec<InodeId>> {
        let client = self.client(Caching::Full)?;
        let fill = async |parent: &InodeId| {
            let mut directories = Vec::new();
            for number in 0..count {
                let directory = mkdir(&client, *parent, &number.to_string()).await?;
                for file in 0..files {
                    touch(&client, directory, &format!("file-{file}")).await?;
                }
                directories.push(directory);
            }
            client.fsync_directory(*parent).await?;
            anyhow::Ok(directories)
        };
        let directories = self.runtime.block_on(try_join_all(parents.iter().map(fill)))?;
        self.runtime.block_on(client.shutdown()).ok();
        Ok(directories.concat())
    }

    /// Spreads at least `files` files over full directories in these trees. Returns the directories.
    pub fn populate(&self, trees: &[InodeId], files: usize) -> Result<Vec<InodeId>> {
        self.fill(trees, files.div_ceil(trees.len() * FILES_PER_DIRECTORY), FILES_PER_DIRECTORY)
    }

    /// Returns the nodes that are not members of the first ministry.
    pub fn spare_nodes(&self) -> Vec<usize> {
        let members = self.cluster.members(1);
        (0..self.cluster.nodes()).filter(|node| !members.contains(node)).collect()
    }

    /// Splits a tree off and waits for the end. Without `nodes`, the president chooses them.
    pub fn split(&self, path: &str, nodes: &[usize]) -> Result<Value> {
        let ids: Vec<&str> = nodes.iter().map(|node| self.cluster.id(*node)).collect();
        let flag = (!ids.is_empty()).then(|| format!("--nodes={}", ids.join(",")));
        let split = self.cluster.ctl(&["--json", "ministry", "split", "--fs-path", path, "--wait"]);
        let ended = split.args(flag).within(Duration::from_secs(3600)).ok();
        let ended: Value = serde_json::from_str(&ended)?;
        ensure!(ended["moved_inodes"].as_u64() > Some(0), "nothing has moved: {ended}");
        Ok(ended)
    }

    /// Returns the orders from the index `next` on, and advances it.
    pub fn orders(&self, next: &mut u64) -> Vec<Value> {
        let answer = self.cluster.json(&["events", "--from", &next.to_string()]);
        let events = answer["events"].as_array().cloned().unwrap_or_default();
        *next = events.last().and_then(|last| last["index"].as_u64()).map_or(*next, |at| at + 1);
        events
    }

    /// Reads the counters of nodes that are under their quotas.
    pub fn read(&self, callers: &Callers) -> Result<Reading> {
        let quotas = self.quotas.as_ref().context("a rig without quotas")?;
        let node = |id: &u32| Ok([cpu_seconds(*id)?, quotas.throttled_seconds(*id)?]);
        let machine = std::fs::read_to_string("/proc/stat")?;
        Ok(Reading {
            time: Instant::now(),
            calls: callers.calls(),
            cores: quotas.cores,
            nodes: self.processes.iter().map(node).collect::<Result<_>>()?,
            machine: machine.split_whitespace().skip(1).take(8).flat_map(str::parse).collect(),
        })
    }
}

impl Reading {
    pub fn rate_since(&self, before: &Reading) -> f64 {
        (self.calls - before.calls) as f64 / (self.time - before.time).as_secs_f64()
    }

    /// Returns the figures of a period in which `busy` nodes should have been saturated, and no `orders` given.
    pub fn row_since(&self, before: &Reading, case: &str, busy: usize, orders: &[Value]) -> Value {
        let seconds = (self.time - before.time).as_secs_f64();
        let percents = |of: usize, full: f64| -> Vec<u32> {
            let used = self.nodes.iter().zip(&before.nodes).map(|(now, then)| now[of] - then[of]);
            used.map(|used| (100.0 * used / seconds / full).round() as u32).collect()
        };
        let ticks = self.machine.iter().zip(&before.machine).map(|(now, then)| now - then);
        let ticks: Vec<f64> = ticks.collect();
        let (idle, throttled) = (100.0 * ticks[3] / ticks.iter().sum::<f64>(), percents(1, 1.0));
        let mut flaws: Vec<Value> = orders.iter().map(|order| order["text"].clone()).collect();
        if idle < IDLE_PERCENT_MIN {
            flaws.push("the machine was too busy".into());
        }
        if throttled.iter().filter(|percent| **percent >= THROTTLED_PERCENT_MIN).count() < busy {
            flaws.push("too few nodes were throttled".into());
        }
        json!({
            "case": case,
            "calls_per_second": self.rate_since(before),
            "machine_idle_percent": idle,
            "nodes_percent_of_quota": percents(0, self.cores),
            "nodes_throttled_percent": throttled,
            "valid": flaws.is_empty(),
            "flaws": flaws,
        })
    }
}

/// Adds to each row its rate relative to the first.
pub fn with_gains(mut rows: Vec<Value>) -> Vec<Value> {
    let rate = |row: &Value| row["calls_per_second"].as_f64().unwrap_or_default();
    let first = rate(&rows[0]);
    rows.iter_mut().for_each(|row| row["gain"] = (rate(row) / first).into());
    rows
}
