//! A model of a cluster, in which the policy's orders have consequences.
//!
//! It begins with one ministry on equal nodes. Clients keep up their demand whatever a node can
//! do. Like a real one, a node reports at most 100 %, so the policy does not see the excess.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_types::balance::{BalanceSettings, Limit, Rule, Step};
use ministry_types::limits::MINISTRY_MEMBERS;
use ministry_types::load::{LOAD_INTERVAL, MinisterLoad, Permille, SplitCandidate};
use ministry_types::pools::PoolId;
use ministry_types::{InodeId, LogIndex, MinistryId, NodeId, Timestamp};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::cluster::WHOLE;
use crate::input::{Input, Member, Ministry, Node, NodeIndex, Obstacle, Usage};
use crate::policy::{Decision, Outcome, decide};
use crate::workload::{Demand, Workload};

/// What a write costs a clerk, by its cost to the minister.
const APPLY_COST: f64 = 0.4;
/// What it costs the minister more for each added clerk.
const REPLICATION_COST: f64 = 0.1;
/// What validating a clerk's answer costs the minister, by the cost of answering.
const VALIDATION_COST: f64 = 0.25;
/// Load of a minister above which its clerks answer the reads.
const CLERK_READS_ABOVE: f64 = 0.5;
/// Writes per second that fill a node. Only the precision of σ depends on it.
const WRITES_PER_NODE: f64 = 10_000.0;
/// Largest relative error of a report.
const NOISE: f64 = 0.02;
/// Duration of a migration, or of the copy for a new member.
const COPY_TIME: Duration = Duration::from_secs(60);
/// Time for which the demand stays the same.
const DEMAND_INTERVAL: Duration = Duration::from_secs(60);
const FAILURE_DOMAINS: usize = 20;

/// The state of the model after a round. Utilizations are demand by capacity, so 2.0 is possible.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Sample {
    /// Utilization of the busiest node.
    pub highest: f64,
    /// No arrangement has a lower one: the mean of all nodes, or what one directory costs its minister.
    pub lower_bound: f64,
    /// Number of nodes above the limit `overloaded`.
    pub overloaded: usize,
    /// Number of ministries.
    pub ministries: usize,
}

/// The directories of a ministry.
#[derive(Debug, Default)]
struct Holding {
    directories: Vec<usize>,
    demand: Demand,
}

/// An order that is being carried out.
#[derive(Debug)]
struct Running {
    decision: Decision,
    nodes: Vec<NodeIndex>,
    ends: Duration,
}

/// The modelled cluster.
#[derive(Debug)]
pub struct Model {
    input: Input,
    time: Duration,
    workload: Workload,
    peaks: Vec<Demand>,
    demands: Vec<Demand>,
    lower_bound: f64,
    holdings: BTreeMap<MinistryId, Holding>,
    running: Vec<Running>,
    orders: u64,
    random: SmallRng,
}

fn permille(ratio: f64) -> Permille {
    (ratio * f64::from(WHOLE)) as Permille
}

/// Returns the reads, writes and applies of a minister, and those of each of its clerks.
fn costs(demand: Demand, clerks: usize) -> ([f64; 3], [f64; 3]) {
    let apply = demand.write * APPLY_COST;
    let added = (clerks + 1 - MINISTRY_MEMBERS) as f64;
    let write = demand.write * (1.0 + added * REPLICATION_COST) - apply;
    match demand.total() > CLERK_READS_ABOVE {
        true => (
            [demand.read * VALIDATION_COST, write, apply],
            [demand.read / clerks as f64, 0.0, apply],
        ),
        false => ([demand.read, write, apply], [0.0, 0.0, apply]),
    }
}

impl Model {
    /// Creates a cluster.
    ///
    /// # Panics
    ///
    /// If there are too few nodes for a ministry.
    pub fn new(nodes: u32, workload: Workload, settings: BalanceSettings, seed: u64) -> Model {
        assert!(nodes as usize >= MINISTRY_MEMBERS, "too few nodes for a ministry");
        let mut random = SmallRng::seed_from_u64(seed);
        let peaks = workload.peaks(nodes as usize, &mut random);
        let nodes = (0..nodes).map(|number| {
            let mut id = NodeId::default();
            id.0[..4].copy_from_slice(&number.to_be_bytes());
            Node { id, domain: number as usize % FAILURE_DOMAINS, ..Node::default() }
        });
        let mut input =
            Input { nodes: nodes.collect(), next_ministry: MinistryId::ROOT, ..Input::default() };
        input.state.settings = settings;
        let all = Holding { directories: (0..peaks.len()).collect(), ..Holding::default() };
        let mut model = Model {
            input,
            time: Duration::ZERO,
            workload,
            peaks,
            demands: Vec::new(),
            lower_bound: 0.0,
            holdings: BTreeMap::from([(MinistryId::ROOT, all)]),
            running: Vec::new(),
            orders: 0,
            random,
        };
        model.create((0..MINISTRY_MEMBERS).collect(), None);
        model
    }

    /// Returns the time since the beginning.
    pub fn time(&self) -> Duration {
        self.time
    }

    /// Lets the time of one round pass, and shows that round to `observe`.
    pub fn round(&mut self, observe: impl FnOnce(&Input, &Outcome)) -> Sample {
        if self.time.as_secs().is_multiple_of(DEMAND_INTERVAL.as_secs()) {
            self.update_demands();
        }
        self.time += LOAD_INTERVAL;
        self.input.now = Timestamp(self.time.as_nanos() as i64);
        let sample = self.measure();
        let outcome = decide(&self.input);
        observe(&self.input, &outcome);
        self.input.timers = outcome.timers;
        for (result, _) in &outcome.results {
            self.input.state.apply(result, |_| true).expect("the step is in the ledger");
        }
        outcome.decisions.into_iter().for_each(|decision| self.begin(decision));
        let ended: Vec<_> = self.running.extract_if(.., |it| it.ends <= self.time).collect();
        if !ended.is_empty() {
            ended.iter().for_each(|running| self.complete(running));
            let changing: BTreeSet<_> =
                self.running.iter().map(|it| it.decision.step.ministry).collect();
            let exists = |id| self.holdings.contains_key(&id);
            self.input.state.update(self.input.now, exists, |id| changing.contains(&id));
        }
        self.input.copies = self.running.len();
        sample
    }

    fn update_demands(&mut self) {
        let demands = self.peaks.iter().enumerate().map(|(directory, peak)| {
            let level = self.workload.level(directory, self.time);
            Demand { read: peak.read * level, write: peak.write * level }
        });
        self.demands = demands.collect();
        let write_cost = 1.0 + (MINISTRY_MEMBERS - 1) as f64 * APPLY_COST;
        let work: f64 = self.demands.iter().map(|it| it.read + it.write * write_cost).sum();
        let indivisible = self.demands.iter().map(|it| it.read * VALIDATION_COST + it.write);
        self.lower_bound = indivisible.fold(work / self.input.nodes.len() as f64, f64::max);
        let ids: Vec<_> = self.holdings.keys().copied().collect();
        ids.into_iter().for_each(|id| self.survey(id));
    }

    /// Sums up the demand of a ministry, and picks directories with about half of it.
    fn survey(&mut self, id: MinistryId) {
        let Some(Holding { directories, demand }) = self.holdings.get_mut(&id) else { return };
        let demands = directories.iter().map(|directory| self.demands[*directory]);
        *demand = Demand {
            read: demands.clone().map(|it| it.read).sum(),
            write: demands.map(|it| it.write).sum(),
        };
        let load = |directory: &usize| self.demands[*directory].total();
        directories.sort_by(|a, b| load(b).total_cmp(&load(a)));
        let (mut roots, mut sum, half) = (Vec::new(), 0.0, demand.total() / 2.0);
        for directory in &*directories {
            if (sum + load(directory) - half).abs() < (sum - half).abs() {
                roots.push(InodeId(*directory as u64));
                sum += load(directory);
            }
        }
        let share = permille(sum / demand.total());
        let candidate = (250..=750).contains(&share).then(|| SplitCandidate {
            path: format!("/{}", roots[0]),
            roots,
            share,
        });
        self.ministry(id).report.get_or_insert_default().candidate = candidate;
    }

    /// Fills in the reports of all nodes.
    fn measure(&mut self) -> Sample {
        let Input { nodes, ministries, state, .. } = &mut self.input;
        let mut demands = vec![0.0; nodes.len()];
        for (ministry, holding) in ministries.iter().zip(self.holdings.values()) {
            let (minister, clerk) = costs(holding.demand, ministry.clerks.len());
            demands[ministry.minister.node] += minister.iter().sum::<f64>();
            ministry.clerks.iter().for_each(|it| demands[it.node] += clerk.iter().sum::<f64>());
        }
        let mut factors = Vec::with_capacity(nodes.len());
        for (node, demand) in nodes.iter_mut().zip(&demands) {
            let factor = (1.0 + self.random.random_range(-NOISE..NOISE)).min(1.0 / demand);
            let cpu = permille(demand * factor);
            node.usage = Some(Usage {
                age: LOAD_INTERVAL,
                utilization: cpu,
                cpu,
                capacity: WHOLE,
                machine: None,
            });
            node.answered_for = self.time;
            node.settled_for =
                if node.is_copying { Duration::ZERO } else { node.settled_for + LOAD_INTERVAL };
            factors.push(factor);
        }
        for (ministry, holding) in ministries.iter_mut().zip(self.holdings.values()) {
            let report = |member: &mut Member, costs: [f64; 3]| {
                let factor = factors[member.node];
                [member.read, member.write, member.apply] = costs.map(|it| permille(it * factor));
                member.apply_busy = member.apply;
                member.writes = (holding.demand.write * factor * WRITES_PER_NODE) as u32;
            };
            let (minister, clerk) = costs(holding.demand, ministry.clerks.len());
            report(&mut ministry.minister, minister);
            ministry.clerks.iter_mut().for_each(|member| report(member, clerk));
        }
        let limit = state.settings.ratio(Limit::Overloaded);
        Sample {
            highest: demands.iter().copied().fold(0.0, f64::max),
            lower_bound: self.lower_bound,
            overloaded: demands.iter().filter(|demand| permille(**demand) > limit).count(),
            ministries: ministries.len(),
        }
    }

    fn node(&self, id: NodeId) -> NodeIndex {
        self.input.nodes.binary_search_by_key(&id, |node| node.id).expect("orders name known nodes")
    }

    fn ministry(&mut self, id: MinistryId) -> &mut Ministry {
        let index = self.input.ministries.binary_search_by_key(&id, |ministry| ministry.id);
        &mut self.input.ministries[index.expect("orders name known ministries")]
    }

    fn create(&mut self, nodes: Vec<NodeIndex>, parent: Option<MinistryId>) {
        let id = self.input.next_ministry;
        self.input.next_ministry.0 += 1;
        let mut clerks: Vec<_> =
            nodes.into_iter().map(|node| Member { node, ..Member::default() }).collect();
        let minister = clerks.remove(0);
        let report =
            Some(MinisterLoad { hears_all_sessions: true, parent, ..MinisterLoad::default() });
        self.input.ministries.push(Ministry {
            id,
            pool: PoolId::ROOT,
            minister,
            clerks,
            report,
            obstacle: None,
            bytes: Some(0),
        });
        self.holdings.entry(id).or_default();
    }

    fn begin(&mut self, decision: Decision) {
        let step = &decision.step;
        self.orders += 1;
        self.input.state.begin(LogIndex(self.orders), step.clone());
        if step.creates_target {
            self.create(
                decision.members.iter().map(|id| self.node(*id)).collect(),
                Some(step.ministry),
            );
        }
        let obstacle = match step.rule {
            Rule::Lead | Rule::Shrink => None,
            Rule::Grow | Rule::Member => Some(Obstacle::ChangingMembers),
            Rule::Split | Rule::Merge => Some(Obstacle::Migrating),
        };
        let mut nodes = Vec::from_iter(step.to.map(|id| self.node(id)));
        for id in step.ministries() {
            let ministry = self.ministry(id);
            ministry.obstacle = obstacle;
            nodes.extend(ministry.members().map(|member| member.node));
        }
        nodes.iter().for_each(|node| self.input.nodes[*node].is_copying = true);
        let ends = self.time + obstacle.map_or(Duration::ZERO, |_| COPY_TIME);
        self.running.push(Running { decision, nodes, ends });
    }

    fn complete(&mut self, Running { decision, nodes, .. }: &Running) {
        let step = &decision.step;
        for node in nodes {
            let node = &mut self.input.nodes[*node];
            (node.is_copying, node.settled_for) = (false, Duration::ZERO);
        }
        step.ministries().for_each(|id| self.ministry(id).obstacle = None);
        match step.target {
            Some(target) => self.migrate(step.ministry, target, decision.subtrees.as_ref()),
            None => self.change_roles(step),
        }
    }

    fn change_roles(&mut self, step: &Step) {
        let [from, to] = [step.from, step.to].map(|id| id.map(|id| self.node(id)));
        let Ministry { minister, clerks, .. } = self.ministry(step.ministry);
        match clerks.iter_mut().find(|clerk| Some(clerk.node) == to) {
            Some(successor) => std::mem::swap(minister, successor),
            None => {
                clerks.retain(|clerk| Some(clerk.node) != from);
                let is_added = step.rule == Rule::Grow;
                clerks.extend(to.map(|node| Member { node, is_added, ..Member::default() }));
            }
        }
    }

    /// Moves subtrees, or without them everything.
    fn migrate(
        &mut self,
        source: MinistryId,
        target: MinistryId,
        subtrees: Option<&SplitCandidate>,
    ) {
        let roots =
            subtrees.map(|it| BTreeSet::from_iter(it.roots.iter().map(|root| root.0 as usize)));
        let moves = |directory: &mut usize| roots.as_ref().is_none_or(|it| it.contains(directory));
        let held = &mut self.holdings.entry(source).or_default().directories;
        let moved: Vec<_> = held.extract_if(.., moves).collect();
        self.holdings.entry(target).or_default().directories.extend(moved);
        if subtrees.is_none() {
            self.holdings.remove(&source);
            self.input.ministries.retain(|ministry| ministry.id != source);
            let reports = self.input.ministries.iter_mut().filter_map(|it| it.report.as_mut());
            reports.filter(|it| it.parent == Some(source)).for_each(|it| it.parent = Some(target));
        }
        self.survey(source);
        self.survey(target);
    }
}
