//! A model of a cluster, in which the policy's orders have consequences.
//!
//! It begins with one ministry on equal nodes. Clients keep up their demand whatever a node can
//! do. Like a real one, a node reports at most 100 %, so the policy does not see the excess.

mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_types::balance::{BalanceSettings, Candidate, Limit, MinisterDetails, Rule, Step};
use ministry_types::format::FeatureLevel;
use ministry_types::limits::MINISTRY_MEMBERS;
use ministry_types::load::{LOAD_INTERVAL, MinisterLoad, Permille};
use ministry_types::pools::PoolId;
use ministry_types::{LogIndex, MinistryId, NodeId, Timestamp};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use self::tree::Directories;
use crate::cluster::WHOLE;
use crate::input::{Condition, Disk, Input, Member, Ministry, Node, NodeIndex, Obstacle, Usage};
use crate::policy::{Decision, Outcome, decide};
use crate::popularity::{CROSSING_COST, Popularity};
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
/// A migration, or the copy for a new member, takes this time and that of its bytes.
const COPY_TIME: Duration = Duration::from_secs(20);
const COPIED_BYTES_PER_SECOND: u64 = 4 << 20;
const INODE_BYTES: u64 = 1024;
/// The time of a commit on an idle disk, and the number of callers that can queue for a busy one.
const COMMIT_TIME: Duration = Duration::from_millis(5);
const CALLERS: f64 = 40.0;
/// Sampling is most of the model's work. So under lasting overload it pauses after so many rounds of each period.
const SAMPLED_ROUNDS: u32 = 18;
const SAMPLING_PERIOD: u32 = 120;
const FAILURE_DOMAINS: usize = 20;

/// The state of the model after a round. Utilizations are demand by capacity, so 2.0 is possible.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Sample {
    /// Utilization of the busiest node: of its CPU, or of the time or space of its disk.
    pub highest: f64,
    /// No arrangement has a lower one: the mean of all nodes, or what one directory costs its minister.
    pub lower_bound: f64,
    /// Number of nodes above the limit `overloaded`.
    pub overloaded: usize,
    /// Number of ministries.
    pub ministries: usize,
}

/// What all ministries demand of a node.
#[derive(Debug, Clone, Copy, Default)]
struct Burden {
    cpu: f64,
    log_disk: f64,
    bytes: u64,
    /// The part of the load that its report shows.
    reported: f64,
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
    directories: Directories,
    lower_bound: f64,
    /// The samples of the busy ministries, each with its number of rounds.
    samples: BTreeMap<MinistryId, (Popularity, u32)>,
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
        input.level = FeatureLevel::SUPPORTED;
        let mut model = Model {
            input,
            time: Duration::ZERO,
            workload,
            directories: Directories::new(workload, peaks),
            lower_bound: 0.0,
            samples: BTreeMap::new(),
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
        if self.time.as_secs().is_multiple_of(self.workload.step().as_secs()) {
            self.update_demands();
        }
        self.time += LOAD_INTERVAL;
        self.input.now = Timestamp(self.time.as_nanos() as i64);
        let sample = self.measure();
        self.offer_candidates();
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
            let exists = |id| self.directories.holdings.contains_key(&id);
            self.input
                .state
                .update(self.input.now, self.input.level, exists, |id| changing.contains(&id));
            self.input.resources.retain(|index, _| self.input.state.ledger.contains_key(index));
        }
        self.input.copies = self.running.len();
        sample
    }

    fn update_demands(&mut self) {
        self.directories.advance(self.time);
        let write_cost = 1.0 + (MINISTRY_MEMBERS - 1) as f64 * APPLY_COST;
        let work: f64 = self.directories.demands().map(|it| it.read + it.write * write_cost).sum();
        let indivisible = self.directories.demands().map(|it| it.read * VALIDATION_COST + it.write);
        self.lower_bound = indivisible.fold(work / self.input.nodes.len() as f64, f64::max);
    }

    /// Lets the ministers sample whose candidates the policy may need.
    fn offer_candidates(&mut self) {
        let Input { nodes, ministries, timers, .. } = &mut self.input;
        let mut earlier = std::mem::take(&mut self.samples);
        for ministry in ministries {
            let (id, directories) = (ministry.id, &self.directories);
            let of_nodes = ministry.members().map(|it| Condition::NodeHigh(nodes[it.node].id));
            let is_busy =
                of_nodes.chain([Condition::LogHigh(id)]).any(|it| timers.contains_key(&it));
            let details = &mut ministry.details;
            if !timers.contains_key(&Condition::Large(id)) {
                details.by_size.clear();
            } else if details.by_size.is_empty() {
                details.by_size = directories.candidates(id, &directories.count(id));
            }
            if !is_busy || ministry.obstacle.is_some() {
                details.by_load.clear();
                continue;
            }
            let (mut samples, round) = earlier
                .remove(&id)
                .filter(|(_, round)| *round < SAMPLING_PERIOD)
                .unwrap_or_default();
            if round < SAMPLED_ROUNDS {
                directories.sample(id, self.time, &mut samples, &mut self.random);
                if round >= 3 {
                    details.by_load = directories.candidates(id, &samples);
                }
            }
            self.samples.insert(id, (samples, round + 1));
        }
    }

    /// Returns the demand on each ministry, with the work of its transactions.
    fn demands(&self) -> Vec<Demand> {
        let renames = self.directories.border().map_or(0.0, |_| self.workload.renames(self.time));
        let factor = 1.0 + renames * f64::from(CROSSING_COST);
        self.directories
            .holdings
            .values()
            .map(|it| Demand { write: it.demand.write * factor, ..it.demand })
            .collect()
    }

    /// Fills in the reports of all nodes.
    fn measure(&mut self) -> Sample {
        let (demands, workload) = (self.demands(), self.workload);
        let Input { nodes, ministries, .. } = &mut self.input;
        let mut burdens = vec![Burden::default(); nodes.len()];
        let holdings = self.directories.holdings.values();
        for ((ministry, demand), holding) in ministries.iter_mut().zip(&demands).zip(holdings) {
            let bytes = holding.directories.len() as u64 * workload.directory_bytes(self.time);
            (ministry.bytes, ministry.inodes) = (Some(bytes), bytes / INODE_BYTES);
            let (minister, clerk) = costs(*demand, ministry.clerks.len());
            for (seat, member) in ministry.members().enumerate() {
                let burden = &mut burdens[member.node];
                burden.cpu += if seat == 0 { minister } else { clerk }.iter().sum::<f64>();
                burden.log_disk += demand.write * workload.disk_cost();
                burden.bytes += bytes;
            }
        }
        let bytes = workload.disk_bytes();
        for (device, (node, burden)) in nodes.iter_mut().zip(&mut burdens).enumerate() {
            burden.reported = (1.0 + self.random.random_range(-NOISE..NOISE))
                .min(1.0 / burden.cpu.max(burden.log_disk));
            let [cpu, log_disk] =
                [burden.cpu, burden.log_disk].map(|it| permille(it * burden.reported));
            node.usage = Some(Usage {
                age: LOAD_INTERVAL,
                utilization: cpu,
                cpu,
                log_disk,
                capacity: WHOLE,
                ..Usage::default()
            });
            node.disk = Some(Disk { device, bytes, room: bytes.saturating_sub(burden.bytes) });
            node.answered_for = self.time;
            node.settled_for =
                if node.is_copying { Duration::ZERO } else { node.settled_for + LOAD_INTERVAL };
        }
        self.report_ministries(&demands, &burdens);
        let limit = self.input.state.settings.ratio(Limit::Overloaded);
        let levels =
            burdens.iter().map(|it| it.cpu.max(it.log_disk).max(it.bytes as f64 / bytes as f64));
        Sample {
            highest: levels.clone().fold(0.0, f64::max),
            lower_bound: self.lower_bound,
            overloaded: levels.filter(|level| permille(*level) > limit).count(),
            ministries: self.input.ministries.len(),
        }
    }

    fn report_ministries(&mut self, demands: &[Demand], burdens: &[Burden]) {
        let ministries = self.input.ministries.iter_mut().zip(demands);
        for ((ministry, demand), holding) in ministries.zip(self.directories.holdings.values()) {
            let report = |member: &mut Member, costs: [f64; 3]| {
                let factor = burdens[member.node].reported;
                [member.read, member.write, member.apply] = costs.map(|it| permille(it * factor));
                member.apply_busy = member.apply;
                member.log_disk = permille(demand.write * self.workload.disk_cost() * factor);
                member.writes = (holding.demand.write * factor * WRITES_PER_NODE) as u32;
            };
            let (minister, clerk) = costs(*demand, ministry.clerks.len());
            report(&mut ministry.minister, minister);
            ministry.clerks.iter_mut().for_each(|member| report(member, clerk));
            let Ministry { id, minister, details, .. } = ministry;
            let queue = 1.0 / (1.0 - burdens[minister.node].log_disk).max(1.0 / CALLERS);
            (details.commit_delay, details.commits_waiting) =
                (COMMIT_TIME.mul_f64(queue), queue as u32);
            let renames = f64::from(minister.writes)
                * self.workload.renames(self.time)
                * LOAD_INTERVAL.as_secs_f64();
            let others = self
                .directories
                .border()
                .into_iter()
                .flatten()
                .filter(|it| it != id && renames > 0.0);
            details.transactions = others.map(|other| (other, renames as u32)).collect();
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
            inodes: 0,
            details: MinisterDetails::default(),
        });
        self.directories.holdings.entry(id).or_default();
    }

    fn begin(&mut self, decision: Decision) {
        let step = &decision.step;
        self.orders += 1;
        self.input.state.begin(LogIndex(self.orders), step.clone());
        self.input.resources.insert(LogIndex(self.orders), decision.resource);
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
        let mut nodes =
            Vec::from_iter(step.to.iter().chain(&decision.members).map(|id| self.node(*id)));
        for id in step.ministries() {
            let ministry = self.ministry(id);
            ministry.obstacle = obstacle;
            nodes.extend(ministry.members().map(|member| member.node));
        }
        nodes.iter().for_each(|node| self.input.nodes[*node].is_copying = true);
        let copied =
            self.directories.select(step.ministry, decision.subtrees.as_ref()).len() as u64;
        let seconds = copied * self.workload.directory_bytes(self.time) / COPIED_BYTES_PER_SECOND;
        let ends = self.time
            + obstacle.map_or(Duration::ZERO, |_| COPY_TIME + Duration::from_secs(seconds));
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
            None if step.rule == Rule::Grow => {
                let added = decision.members.iter().map(|id| Member {
                    node: self.node(*id),
                    is_added: true,
                    ..Member::default()
                });
                let mut added = added.collect();
                self.ministry(step.ministry).clerks.append(&mut added);
            }
            None => self.change_roles(step),
        }
    }

    fn change_roles(&mut self, step: &Step) {
        let [from, to] = [step.from, step.to].map(|id| id.map(|id| self.node(id)));
        let Ministry { minister, clerks, .. } = self.ministry(step.ministry);
        match clerks.iter_mut().find(|clerk| Some(clerk.node) == to) {
            Some(successor) => std::mem::swap(minister, successor),
            None => {
                let is_added =
                    clerks.iter().any(|clerk| Some(clerk.node) == from && clerk.is_added);
                clerks.retain(|clerk| Some(clerk.node) != from);
                clerks.extend(to.map(|node| Member { node, is_added, ..Member::default() }));
            }
        }
    }

    /// Moves subtrees, or without them everything.
    fn migrate(&mut self, source: MinistryId, target: MinistryId, subtrees: Option<&Candidate>) {
        self.directories.migrate(source, target, subtrees);
        if subtrees.is_none() {
            self.input.ministries.retain(|ministry| ministry.id != source);
            let reports = self.input.ministries.iter_mut().filter_map(|it| it.report.as_mut());
            reports.filter(|it| it.parent == Some(source)).for_each(|it| it.parent = Some(target));
        }
    }
}
