//! An etcd cluster of three members on the same disk, to compare the cost of a replicated commit.
//!
//! It uses the defaults of Debian. Like every change in Ministry, every put is synced in the logs
//! of two members before it is acknowledged. In favour of etcd, there is no TLS, and the clients
//! connect directly to the leader. Stopped and removed when dropped.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ministry_tests::ports::Ports;
use ministry_tests::process::{Process, Spawner};
use ministry_tests::{Program, wait};
use serde_json::Value;

use crate::figures::Side;
use crate::grpc::{Connection, field, varint};

const MEMBERS: usize = 3;
/// The size that etcd's own benchmarks use.
pub const VALUE: [u8; 256] = [b'e'; 256];

/// A running etcd.
pub struct Etcd {
    members: Vec<Process>,
    _spawner: Spawner,
    _ports: Ports,
    leader: String,
}

impl Etcd {
    /// Starts etcd in a folder and waits for a leader.
    pub fn start(folder: &Path) -> Result<Etcd> {
        let spawner = Spawner::new();
        let ports = Ports::reserve();
        let client = |member: usize| format!("http://{}", ports.spare(member));
        let peer = |member: usize| format!("http://{}", ports.spare(8 + member));
        let names = (0..MEMBERS).map(|member| format!("m{member}={}", peer(member)));
        let cluster = names.collect::<Vec<_>>().join(",");
        let mut members = Vec::new();
        for member in 0..MEMBERS {
            let name = format!("m{member}");
            let data = folder.join(&name);
            std::fs::create_dir_all(&data)?;
            let mut command = Command::new("etcd");
            command.args(["--name", &name, "--data-dir"]).arg(&data);
            command.args(["--listen-client-urls", &client(member)]);
            command.args(["--advertise-client-urls", &client(member)]);
            command.args(["--listen-peer-urls", &peer(member)]);
            command.args(["--initial-advertise-peer-urls", &peer(member)]);
            command.args(["--initial-cluster", &cluster, "--initial-cluster-state", "new"]);
            command.args(["--log-level", "error"]);
            members.push(spawner.start(command, &folder.join(format!("{name}.log"))));
        }
        let all = (0..MEMBERS).map(client).collect::<Vec<_>>().join(",");
        let found = wait::until(Duration::from_secs(60), "etcd has a leader", || leader(&all));
        let leader = found.trim_start_matches("http://").to_owned();
        Ok(Etcd { members, _spawner: spawner, _ports: ports, leader })
    }

    /// Measures puts by several callers, each of which waits for its answer. All share one
    /// connection, which was faster for 64 callers than 2, 8 or 64 connections.
    pub fn puts(&self, callers: usize, count: usize) -> Result<Side> {
        let mut connection = Connection::open(&self.leader, "/etcdserverpb.KV/Put")?;
        // The setup of the connection is not measured.
        connection.call(16, 1, |_, round| put(&format!("first-{round:08}")))?;
        let began = Instant::now();
        let answers = connection.call(count, callers, |caller, round| {
            put(&format!("put-{:08}", round * callers + caller))
        })?;
        let elapsed = began.elapsed();
        Ok(Side::new(count as f64, elapsed, &Vec::from_iter(answers.iter().map(|(time, _)| *time))))
    }

    /// The same for transactions that put a key if it has the version that its caller knows.
    pub fn swaps(&self, callers: usize, count: usize) -> Result<Side> {
        let mut connection = Connection::open(&self.leader, "/etcdserverpb.KV/Txn")?;
        let refused = connection.call(16, 1, |_, _| swap("absent", 1))?;
        ensure!(!refused.iter().any(|(_, answer)| has_swapped(answer)), "etcd does not compare");
        let began = Instant::now();
        let answers = connection.call(count, callers, |caller, round| {
            swap(&format!("swap-{callers}-{caller}"), round)
        })?;
        let elapsed = began.elapsed();
        ensure!(answers.iter().all(|(_, answer)| has_swapped(answer)), "a comparison has failed");
        Ok(Side::new(count as f64, elapsed, &Vec::from_iter(answers.iter().map(|(time, _)| *time))))
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for member in &mut self.members {
            member.kill();
        }
    }
}

/// Encodes a `PutRequest`.
fn put(key: &str) -> Vec<u8> {
    [field(1, key.as_bytes()), field(2, &VALUE)].concat()
}

/// Encodes a `TxnRequest`. By default, a `Compare` tests whether the number of puts so far equals its field 4.
fn swap(key: &str, version: usize) -> Vec<u8> {
    let compare = [field(3, key.as_bytes()), vec![4 << 3], varint(version)].concat();
    [field(1, &compare), field(2, &field(2, &put(key)))].concat()
}

/// Returns `succeeded` of a `TxnResponse`, which follows a short header.
fn has_swapped(answer: &[u8]) -> bool {
    let rest = answer.get(1).and_then(|length| answer.get(2 + usize::from(*length)..));
    rest.is_some_and(|rest| rest.starts_with(&[2 << 3, 1]))
}

/// Returns the client address of the leader when all members agree on it.
fn leader(endpoints: &str) -> Option<String> {
    let ended = Program::new("etcdctl")
        .args(["endpoint", "status", "-w", "json", "--endpoints", endpoints])
        .env("ETCDCTL_API", "3")
        .run();
    let answer: Value = serde_json::from_str(&ended.out).ok()?;
    let members = answer.as_array().filter(|members| members.len() == MEMBERS)?;
    let found = members.iter().find(|member| {
        let status = &member["Status"];
        status["leader"].as_u64() != Some(0) && status["leader"] == status["header"]["member_id"]
    })?;
    found["Endpoint"].as_str().map(str::to_owned)
}
