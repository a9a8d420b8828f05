//! A network in which each node has its own network namespace, so that single links can be cut.
//!
//! ```text
//! test, mounts, ministryctl ── bridge ─┬─ node 0 (10.0.0.1)
//!                                      ├─ node 1 (10.0.0.2)
//! ```
//!
//! Everything lies in namespaces of the test process and ends with it. Lost packets get no reply, as if
//! a cable was pulled: the other end notices nothing until it stops waiting.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::{Program, sandbox};

/// A hardware address that no interface has.
const NOWHERE: &str = "02:00:00:00:00:01";

/// The network of a cluster.
#[derive(Debug)]
pub struct Network {
    nodes: usize,
}

fn ip(arguments: &str) {
    Program::new("ip").args(arguments.split(' ')).ok();
}

/// Runs `ip` several times from one process. While a mount waits for a failover, starting a child has taken up to 0.8 s,
/// probably because it closes the test's files. With a child for each link, the next link was cut only after that.
fn ip_at_once(calls: impl IntoIterator<Item = String>) {
    let lines: Vec<String> = calls.into_iter().map(|arguments| format!("ip {arguments}")).collect();
    Program::script(&lines.join("\n")).ok();
}

impl Network {
    /// Moves this thread and its children into a new network namespace, and connects the namespaces of
    /// the nodes with it. Needs root, and [`sandbox::enter_mount_namespace`] before.
    pub fn create(nodes: usize) -> Network {
        crate::needs::root();
        // SAFETY: no memory is involved; threads may have different network namespaces.
        let unshared = unsafe { libc::unshare(libc::CLONE_NEWNET) };
        assert_eq!(unshared, 0, "a network namespace: {}", std::io::Error::last_os_error());
        // `ip netns` keeps its namespaces there. This mount ends with the test.
        sandbox::small_disk("/run/netns".as_ref(), 1 << 20);
        ip("link set lo up");
        ip("link add bridge0 type bridge");
        ip("addr add 10.0.0.254/24 dev bridge0");
        ip("link set bridge0 up");
        for node in 0..nodes {
            ip(&format!("netns add n{node}"));
            ip(&format!("link add v{node} type veth peer name eth0 netns n{node}"));
            ip(&format!("link set v{node} master bridge0 up"));
            ip(&format!("-n n{node} addr add {}/24 dev eth0", Network::address(node)));
            ip(&format!("-n n{node} link set lo up"));
            ip(&format!("-n n{node} link set eth0 up"));
        }
        Network { nodes }
    }

    /// Returns the address of a node.
    pub fn address(node: usize) -> String {
        format!("10.0.0.{}", node + 1)
    }

    /// Makes the program run in the namespace of a node.
    pub fn enter(&self, command: &mut Command, node: usize) {
        let namespace = File::open(format!("/run/netns/n{node}")).expect("the node's namespace");
        // SAFETY: setns is safe to call between fork and exec, and touches no memory of ours.
        unsafe {
            command.pre_exec(move || {
                match libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET) {
                    0 => Ok(()),
                    _ => Err(std::io::Error::last_os_error()),
                }
            });
        }
    }

    /// Cuts a node from everything.
    pub fn isolate(&self, node: usize) {
        ip(&format!("link set v{node} down"));
    }

    /// Loses what the first node of each pair sends to the second. The other direction works.
    pub fn cut(&self, links: impl IntoIterator<Item = (usize, usize)>) {
        ip_at_once(links.into_iter().map(|(from, to)| {
            let to = Network::address(to);
            format!("-n n{from} neigh replace {to} lladdr {NOWHERE} dev eth0 nud permanent")
        }));
    }

    /// Cuts a node from others, in both directions.
    pub fn separate(&self, node: usize, others: impl IntoIterator<Item = usize>) {
        self.cut(others.into_iter().flat_map(|other| [(node, other), (other, node)]));
    }

    /// Loses what the test, its mounts and `ministryctl` send to a node.
    pub fn cut_from_clients(&self, node: usize) {
        let node = Network::address(node);
        ip(&format!("neigh replace {node} lladdr {NOWHERE} dev bridge0 nud permanent"));
    }

    /// Loses this percent of the packets to and from a node while `during` runs.
    pub fn lose_packets(&self, node: usize, percent: u32, during: impl FnOnce()) {
        let tc = |arguments: String| Program::new("tc").args(arguments.split(' '));
        // Classic BPF, because some kernels have no netem: load a random number, and drop the packet if it is small.
        let filter =
            format!("4,32 0 0 4294963256,37 1 0 {},6 0 0 2,6 0 0 0", u32::MAX / 100 * percent);
        tc(format!("qdisc add dev v{node} clsact")).ok();
        for way in ["ingress", "egress"] {
            tc(format!("filter add dev v{node} {way} bpf da bytecode")).arg(&filter).ok();
        }
        during();
        let counts = tc(format!("-s qdisc show dev v{node} ingress")).ok();
        assert!(counts.contains("dropped ") && !counts.contains("dropped 0,"), "{counts}");
        tc(format!("qdisc del dev v{node} clsact")).ok();
    }

    /// Repairs all links.
    pub fn heal(&self) {
        ip("neigh flush dev bridge0 nud permanent");
        for node in 0..self.nodes {
            ip(&format!("link set v{node} up"));
            // The next packet asks for the right hardware address.
            ip(&format!("-n n{node} neigh flush dev eth0 nud permanent"));
        }
    }
}
