//! Figures that follow from the input of a round.

use std::collections::BTreeMap;
use std::ops::Deref;
use std::time::Duration;

use ministry_types::MinistryId;
use ministry_types::balance::{Limit, Resource};
use ministry_types::load::{LOAD_INTERVAL, Permille};

use crate::input::{Input, Ministry, Node, NodeIndex, Usage};

/// Time after the end of a measurement for which it is used.
const LOAD_AGE_MAX: Duration = Duration::from_secs(15);
/// All of one node.
pub const WHOLE: Permille = 1000;

/// Returns `value * factor / divisor`.
pub fn scale(value: Permille, factor: u32, divisor: u32) -> Permille {
    let scaled = u64::from(value) * u64::from(factor) / u64::from(divisor.max(1));
    scaled.try_into().unwrap_or(Permille::MAX)
}

/// Returns the report of a node, unless it is outdated.
pub fn recent_usage(node: &Node) -> Option<Usage> {
    node.usage.filter(|usage| usage.age < LOAD_INTERVAL + LOAD_AGE_MAX)
}

/// The nodes that share their cores, and so count as one.
#[derive(Clone, Copy, Default)]
struct Host {
    nodes: usize,
    cpu: Permille,
    busiest: Permille,
}

/// The input, with its nodes grouped into hosts.
pub struct Cluster<'a> {
    pub input: &'a Input,
    /// For each node, the first node of its host.
    host_of: Vec<NodeIndex>,
    hosts: Vec<Host>,
    /// The transactions between two ministries, whichever has coordinated them.
    transactions: BTreeMap<MinistryId, BTreeMap<MinistryId, u32>>,
}

impl Deref for Cluster<'_> {
    type Target = Input;

    fn deref(&self) -> &Input {
        self.input
    }
}

impl<'a> Cluster<'a> {
    pub fn new(input: &'a Input) -> Cluster<'a> {
        let mut machines = BTreeMap::new();
        let mut hosts = vec![Host::default(); input.nodes.len()];
        let host_of = input.nodes.iter().enumerate().map(|(index, node)| {
            let machine = node.usage.and_then(|usage| usage.machine);
            let first = machine.map_or(index, |machine| *machines.entry(machine).or_insert(index));
            let (host, usage) = (&mut hosts[first], recent_usage(node).unwrap_or_default());
            host.nodes += 1;
            host.cpu += usage.cpu;
            host.busiest = host.busiest.max(usage.utilization);
            first
        });
        let mut transactions = BTreeMap::<_, BTreeMap<_, u32>>::new();
        for ministry in &input.ministries {
            for (other, count) in &ministry.details.transactions {
                for (a, b) in [(ministry.id, *other), (*other, ministry.id)] {
                    *transactions.entry(a).or_default().entry(b).or_default() += count;
                }
            }
        }
        Cluster { input, host_of: host_of.collect(), hosts, transactions }
    }

    /// Returns the number of a ministry's transactions with each other one, in the last interval.
    pub fn transactions(&self, id: MinistryId) -> impl Iterator<Item = (MinistryId, u32)> {
        self.transactions.get(&id).into_iter().flatten().map(|(other, count)| (*other, *count))
    }

    /// Returns what an overloaded node lacks.
    pub fn bottleneck(&self, node: NodeIndex) -> Resource {
        match self.hosts[self.host(node)].cpu > self.ratio(Limit::Overloaded) {
            true => Resource::Cpu,
            false => Resource::Thread,
        }
    }

    pub fn ratio(&self, limit: Limit) -> Permille {
        self.state.settings.ratio(limit)
    }

    /// Returns a limit as a part of `load`, if that is more than a whole node. Above a budget that
    /// is not enforced, a few points are noise.
    pub fn ratio_of(&self, limit: Limit, load: Permille) -> Permille {
        scale(self.ratio(limit), load.max(WHOLE), WHOLE)
    }

    pub fn time(&self, limit: Limit) -> Duration {
        self.state.settings.time(limit)
    }

    /// Returns how long a node must have answered before it gets load.
    pub fn probation(&self) -> Duration {
        2 * self.time(Limit::OverloadedFor)
    }

    pub fn name(&self, node: NodeIndex) -> String {
        self.nodes[node].id.short()
    }

    pub fn host(&self, node: NodeIndex) -> NodeIndex {
        self.host_of[node]
    }

    /// Returns the number of nodes on the host of this one.
    pub fn host_size(&self, node: NodeIndex) -> usize {
        self.hosts[self.host(node)].nodes
    }

    /// Returns the utilization of a node's host.
    pub fn utilization(&self, node: NodeIndex) -> Permille {
        let host = self.hosts[self.host(node)];
        host.cpu.max(host.busiest)
    }

    /// Returns whether the load of a node is recent, and was measured with its present roles.
    pub fn is_measured(&self, node: NodeIndex) -> bool {
        let node = &self.nodes[node];
        recent_usage(node).is_some_and(|usage| usage.age <= node.settled_for)
    }

    /// As [`Cluster::is_measured`], for all members.
    pub fn has_loads(&self, ministry: &Ministry) -> bool {
        ministry.report.is_some() && ministry.members().all(|member| self.is_measured(member.node))
    }

    /// Returns what a load of one node would be on another.
    pub fn convert(&self, load: Permille, from: NodeIndex, to: NodeIndex) -> Permille {
        match (self.nodes[from].usage, self.nodes[to].usage) {
            (Some(from), Some(to)) if from.capacity != to.capacity => {
                scale(load, from.capacity, to.capacity)
            }
            _ => load,
        }
    }

    pub fn ministry(&self, id: MinistryId) -> Option<&'a Ministry> {
        let all = &self.input.ministries;
        all.binary_search_by_key(&id, |ministry| ministry.id).ok().map(|index| &all[index])
    }

    /// Returns the ministry that this one would be merged into: the owner of its parent directory,
    /// or else the oldest one of its pool.
    pub fn parent(&self, ministry: &Ministry) -> Option<&'a Ministry> {
        let fits = |other: &&Ministry| other.id != ministry.id && other.pool == ministry.pool;
        let reported = ministry.report.as_ref()?.parent.and_then(|id| self.ministry(id));
        reported.filter(fits).or_else(|| self.input.ministries.iter().find(fits))
    }

    /// Returns the load of the target's minister after a merge.
    pub fn merged_load(&self, source: &Ministry, target: &Ministry) -> Permille {
        let (from, to) = (&source.minister, &target.minister);
        let all = |it: &Ministry| it.read() + it.minister.write + it.minister.apply;
        let load = self.convert(all(source), from.node, to.node) + all(target);
        load.max(from.apply_busy + to.apply_busy)
    }

    /// Returns the mean utilization of a ministry's clerks, if `fewer` left their work to the others.
    pub fn clerk_utilization(&self, ministry: &Ministry, fewer: usize) -> Permille {
        let sum = ministry.clerks.iter().map(|clerk| self.utilization(clerk.node)).sum();
        scale(sum, 1, ministry.clerks.len().saturating_sub(fewer) as u32)
    }
}
