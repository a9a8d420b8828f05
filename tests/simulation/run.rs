//! A complete run of one seed.
//!
//! The cluster starts, and clients work while faults are injected. Then all faults end, the cluster
//! must recover by itself, and the result is compared with the history.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ministry_namespace::Namespace;
use ministry_transport::{Security, Subject};
use ministry_types::government::ClusterMap;
use ministry_types::placement::PlacementGroup;
use ministry_types::placement::mix;
use ministry_types::pools::PoolId;
use ministry_types::routing::Routing;
use ministry_types::{ClientId, Epoch, Incarnation, InodeId, MinistryId, NodeId, PgId};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::checker;
use crate::clients;
use crate::counters::Counters;
use crate::faults::Faults;
use crate::files::compare_replicas;
use crate::fsck;
use crate::group_splits;
use crate::handovers;
use crate::history::{History, Shared};
use crate::migrations;
use crate::network::{HostId, Link};
use crate::operator;
use crate::oracle;
use crate::phases::Phases;
use crate::scenarios::Scenario;
use crate::straggler::{DELAY_MAX, Straggler};
use crate::trace;
use crate::workloads::Workload;
use crate::world::{Mutant, NODES_MIN, World, node_count};

/// Number of clients.
pub const CLIENTS: usize = 3;
/// Number of checked operations in a run with random faults, at least. The clients go on after the faults until they have made them.
const OPERATIONS_MIN: u64 = 1_500;
/// Duration of the faults in milliseconds.
const TROUBLE: u64 = 24_000;
/// Additional time for faults that wait for a victim, in units of ten milliseconds. After a blackout, the groups may wait 20 s
/// for a voter that was wiped.
const LATE: u64 = 3_500;
/// Timeout for the start of a cluster without faults.
const COMES_UP: u64 = 30_000;
/// Timeout for the recovery after the faults.
const HEALS: u64 = 30_000;
/// Timeout for pending operations: the deadline of an operation plus some slack.
const ENDS: u64 = 70_000;
/// Time without an order after which the president has nothing left to do.
const AT_REST: u64 = 500;
/// Interval between checks of the whole cluster.
const LOOK: u64 = 10;
/// Number of stragglers after the faults, until the write of one has reached storage.
const STRAGGLERS_MAX: usize = 5;

/// Events that are counted by log lines of the product.
const LOGGED: &[(&str, &str)] = &[
    ("snapshots installed", "ministry_raft::state_machine_adapter: installing"),
    ("blocks repaired", "repaired a damaged block"),
    ("migrations cancelled", "a migration is cancelled"),
    ("clerks removed", "an added clerk leaves"),
    ("electors reduced", "'recovery.electors' is"),
    ("groups resumed", "goes on with an outdated member"),
    ("leads handed over", "handed over to the appointed minister"),
    ("late sessions caught up", "a late session has caught up"),
    ("sessions lost", "ministry_client::sessions: the session has ended"),
    ("members of ministries replaced", "the members of the ministry changed"),
    ("placement groups moved", "which is drained"),
    ("storage nodes brought up to date", "a member is up to date again"),
];

/// Result of a run.
pub struct Report {
    /// Violated invariants.
    pub breaches: Vec<String>,
    /// Number of events by name.
    pub coverage: BTreeMap<String, u64>,
    /// The trace.
    pub trace: Vec<String>,
}

/// A run in progress.
pub struct Run {
    /// The hosts and the network.
    pub world: World,
    /// The history of the clients.
    pub shared: Shared,
    /// The nodes whose states were damaged on purpose.
    pub damaged: BTreeSet<NodeId>,
    /// The random faults.
    pub faults: Option<Faults>,
    /// Further events for the coverage, by name.
    pub reached: BTreeMap<String, u64>,
    /// While placement groups split at random: the seed.
    splitting: Option<u64>,
    /// The clients with a late write, and whether each has started during the faults.
    stragglers: Vec<(Straggler, bool)>,
    rng: SmallRng,
    /// The node that served a ministry in an epoch.
    served: BTreeMap<(MinistryId, Epoch), NodeId>,
    /// The presidents at the last check.
    presidents: BTreeSet<NodeId>,
    /// When each member last left the in-sync set of a group.
    departures: BTreeMap<(PgId, NodeId), u64>,
    accessions: u64,
    /// The counters of the product.
    pub counters: Counters,
    comparisons: oracle::Comparisons,
    /// The newest cluster map that a node has adopted.
    map: Arc<Routing>,
    /// When that was.
    map_since: u64,
}

/// Runs a seed in this thread, with random faults or with the given scenario. `left_out`: see [`Faults::plan`].
pub fn run(seed: u64, left_out: u64, mutant: Option<Mutant>, scenario: Option<Scenario>) -> Report {
    trace::begin();
    let nodes =
        scenario.map_or(NODES_MIN + [0, 0, 1, 0, 2][seed as usize % 5], |one| one.nodes(seed));
    trace::note(format_args!("seed {seed}, {nodes} nodes"));
    let shared = Shared::default();
    let mut rng = SmallRng::seed_from_u64(mix(!seed));
    let has_all = scenario.is_some() || mutant.is_some();
    let workloads = if has_all { Workload::all() } else { Workload::draw(&mut rng) };
    trace::note(format_args!("workloads: {workloads:?}"));
    shared.with(|history| {
        history.workloads = workloads;
        history.files.forgets_syncs = mutant == Some(Mutant::ForgetSync);
    });
    let counters = Counters::begin();
    let mut run = Run {
        world: World::new(seed, nodes, mutant),
        shared,
        damaged: BTreeSet::new(),
        faults: None,
        reached: BTreeMap::new(),
        splitting: None,
        stragglers: Vec::new(),
        rng,
        served: BTreeMap::new(),
        presidents: BTreeSet::new(),
        departures: BTreeMap::new(),
        accessions: 0,
        comparisons: oracle::Comparisons::new(&counters),
        counters,
        map: Arc::default(),
        map_since: 0,
    };
    let ended = match scenario {
        Some(scenario) => scenario.play(&mut run, seed),
        None => run.all(seed, left_out),
    };
    if !ended && !trace::is_broken() {
        trace::breach("the run did not come to its end");
    }
    let mut coverage = run.coverage();
    let Run { world, .. } = run;
    // The shutdown is not part of the run.
    let (breaches, trace) = (trace::breaches(), trace::take());
    for (name, text) in LOGGED {
        let lines = trace.iter().filter(|line| line.contains(text)).count();
        coverage.insert((*name).to_owned(), lines as u64);
    }
    drop(world);
    Report { breaches, coverage, trace }
}

/// Returns the nodes that have the state of a ministry, or are getting it.
fn nodes_of(routing: &Routing, ministry: MinistryId) -> BTreeSet<NodeId> {
    let entry = routing.ministries.get(&ministry).into_iter();
    let members = entry.flat_map(|entry| entry.members.iter().chain(&entry.joining));
    members.chain(routing.learners.get(&ministry).into_iter().flatten()).copied().collect()
}

impl Run {
    /// Starts all nodes and waits until the root ministry is served.
    pub fn come_up(&mut self) -> bool {
        for node in 0..node_count() {
            if !self.world.is_up(node) {
                self.world.start_node(node);
            }
        }
        self.until("the cluster comes up", COMES_UP, |run| run.is_served())
    }

    /// Starts the cluster and the clients. Returns the hosts of the clients.
    pub fn begin_work(&mut self) -> Option<Vec<HostId>> {
        if !self.come_up() || !self.guest("prepare", Subject::Operator, clients::prepare, COMES_UP)
        {
            return None;
        }
        let mut hosts = Vec::new();
        for number in 0..CLIENTS {
            let shared = self.shared.clone();
            shared.works(true);
            let host = self.world.start_client(&format!("client-{number}"), |link, who, rng| {
                clients::work((number, CLIENTS), shared, link, who, rng)
            });
            hosts.push(host);
        }
        Some(hosts)
    }

    /// Ends the faults and the clients, and compares the result with the history.
    pub fn end_work(&mut self) -> bool {
        self.heal() && self.compare()
    }

    /// Draws a number from the seed.
    pub fn draw(&mut self, range: std::ops::Range<u64>) -> u64 {
        self.rng.random_range(range)
    }

    /// Returns the newest cluster map that a node has adopted.
    pub fn map(&self) -> &ClusterMap {
        &self.map
    }

    /// Returns the decisions that belong to that map.
    pub fn routing(&self) -> &Routing {
        &self.map
    }

    /// Starts an operator who works until the clients are stopped.
    fn start_operator<F>(
        &mut self,
        name: &str,
        program: impl FnOnce(Shared, Link, Arc<Security>, SmallRng) -> F,
    ) where
        F: Future<Output = ()> + Send + 'static,
    {
        let shared = self.shared.clone();
        shared.works(true);
        self.world
            .start_guest(name, Subject::Operator, |link, who, rng| program(shared, link, who, rng));
    }

    /// Runs all phases. Returns `false` if one did not complete.
    fn all(&mut self, seed: u64, left_out: u64) -> bool {
        let Some(hosts) = self.begin_work() else { return false };
        let nodes: Vec<NodeId> = (0..node_count()).map(|number| self.world.id(number)).collect();
        self.start_operator("operator", |shared, link, who, rng| {
            operator::work(nodes, shared, link, who, rng)
        });
        if !seed.is_multiple_of(2) {
            self.start_operator("checker", checker::work);
        }
        // Few seeds, because a second pool doubles the placement groups.
        if seed.is_multiple_of(4) {
            self.start_operator("founder", handovers::work);
        }
        if !seed.is_multiple_of(8) {
            self.start_operator("migrator", migrations::work);
        }
        if seed.is_multiple_of(3) {
            self.start_operator("clerks", migrations::change_clerks);
        }
        let now = self.world.tick();
        self.faults = Some(Faults::plan(
            mix(seed),
            left_out,
            (now + 1_000, now + TROUBLE - 2_000),
            hosts,
            self.shared.clone(),
        ));
        self.splitting = (seed % 3 != 2).then_some(seed);
        let before = self.rng.random_range(0..TROUBLE);
        if !self.steps(before) {
            return false;
        }
        // Not in each run, because every new minister waits for a client that is stopped.
        if self.rng.random_bool(0.5) {
            self.start_straggler(true);
        }
        if !self.steps(TROUBLE - before) {
            return false;
        }
        // Gives faults that wait for a victim more time.
        for _ in 0..LATE {
            if self.faults.as_ref().is_none_or(Faults::all_begun) || !self.steps(10) {
                break;
            }
        }
        let late_until = self.faults.as_ref().map_or(0, |faults| faults.late_until);
        self.steps(late_until.saturating_sub(self.world.tick())) && self.end_work()
    }

    /// Ends all faults. The cluster must recover by itself and serve.
    fn heal(&mut self) -> bool {
        self.splitting = None;
        if let Some(faults) = &mut self.faults {
            faults.heal(&mut self.world);
        }
        let served = self.client("probe", clients::probe, HEALS);
        if !served || !self.until("one president, a minister", HEALS, |run| run.is_governed()) {
            return false;
        }
        // Some plans leave the cluster without a majority for most of the time.
        if self.faults.is_some()
            && !self.until("enough operations", HEALS, Run::has_enough_operations)
        {
            return false;
        }
        self.shared.stop();
        (self.faults.is_none() || self.deliver_late_write())
            && self.until("the clients end", ENDS, |run| run.shared.working() == 0)
            && self.until("the migrations end", ENDS, |run| run.map.migrations.is_empty())
            && self.until("the members agree", HEALS, Run::members_agree)
    }

    fn start_straggler(&mut self, is_during_faults: bool) {
        let delay = match self.rng.random_range(0..100) {
            _ if !self.stragglers.is_empty() => 0,
            0..5 => DELAY_MAX,
            5..10 => self.rng.random_range(0..DELAY_MAX),
            _ => self.rng.random_range(0..1_000),
        };
        let straggler = Straggler::start(&mut self.world, &mut self.rng, delay);
        self.stragglers.push((straggler, is_during_faults));
    }

    /// Runs until a write of an evicted client has reached storage, and has changed nothing.
    fn deliver_late_write(&mut self) -> bool {
        let have_ended = |run: &Run| run.stragglers.iter().all(|(one, _)| one.has_ended());
        for _ in 0..=STRAGGLERS_MAX {
            if !self.until("the straggler's file is checked", DELAY_MAX + ENDS, have_ended) {
                return false;
            }
            if self.late_writes(|_, _| true) > 0 {
                return true;
            }
            self.start_straggler(false);
        }
        trace::breach("no late write has reached storage");
        false
    }

    /// Counts those of the selected stragglers whose write has reached storage.
    fn late_writes(&self, selects: fn(&Straggler, bool) -> bool) -> u64 {
        let selected = self.stragglers.iter().filter(|(one, is_during)| selects(one, *is_during));
        selected.filter(|(one, _)| one.has_arrived(&self.world)).count() as u64
    }

    fn has_enough_operations(&self) -> bool {
        let count = |history: &mut History| {
            let on_names = history.counts.done + history.counts.reads + history.shelf.operations();
            on_names + history.files.counts.calls + history.lock_periods.len() as u64
        };
        self.shared.with(count) >= OPERATIONS_MIN
    }

    fn compare(&mut self) -> bool {
        let agree = self.client("inspect", clients::inspect, ENDS)
            && self.until("the members agree", HEALS, Run::members_agree)
            && self.until("all replicas are in sync", HEALS, Run::is_at_rest)
            && (!self.shared.with(|history| history.files.has_flips)
                || self.guest("scrub", Subject::Operator, operator::scrub, HEALS));
        let agree = agree && self.until("removed files are gone", ENDS, Run::has_no_orphans);
        if agree {
            let inspected = self.shared.with(|history| history.inspected.clone());
            compare_replicas(&self.world, &inspected);
        }
        agree && self.check_tree()
    }

    /// Waits until all transactions, handovers, batches and removals have ended. The names must then form one tree.
    pub fn check_tree(&mut self) -> bool {
        let have_ended = |run: &Run| run.world.replicas.phases(Phases::have_ended);
        let deadline = self.world.tick() + HEALS;
        while self.until("no transaction lock or commit record is left", HEALS, have_ended) {
            match fsck::check(&self.world, &self.map) {
                Ok(()) => return true,
                Err(defect) if self.world.tick() >= deadline => trace::breach(defect),
                Err(_) => _ = self.steps(AT_REST),
            }
        }
        false
    }

    /// Runs a client until it ends. It reports that with [`Shared::works`].
    pub fn client<F>(
        &mut self,
        name: &str,
        program: impl FnOnce(Shared, Link, Arc<Security>, SmallRng) -> F,
        limit: u64,
    ) -> bool
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.guest(name, Subject::Client, program, limit)
    }

    /// As [`Run::client`], with another type of certificate.
    pub fn guest<F>(
        &mut self,
        name: &str,
        subject: impl FnOnce(ClientId) -> Subject,
        program: impl FnOnce(Shared, Link, Arc<Security>, SmallRng) -> F,
        limit: u64,
    ) -> bool
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let before = self.shared.working();
        self.shared.works(true);
        let shared = self.shared.clone();
        self.world.start_guest(name, subject, |link, who, rng| program(shared, link, who, rng));
        self.until(name, limit, |run| run.shared.working() <= before)
    }

    fn step(&mut self) {
        if let Some(faults) = &mut self.faults {
            faults.step(&mut self.world);
        }
        if let Some(seed) = self.splitting {
            group_splits::step(&self.world, &self.shared, seed);
        }
        self.stragglers.iter().for_each(|(straggler, _)| straggler.step(&mut self.world));
        self.world.step();
        self.look_at_groups();
        self.comparisons.step(self.world.tick());
        if self.world.tick().is_multiple_of(LOOK) {
            self.look();
        }
    }

    /// Advances by `count` milliseconds. Returns `false` if an invariant was violated.
    pub fn steps(&mut self, count: u64) -> bool {
        for _ in 0..count {
            self.step();
            if trace::is_broken() {
                return false;
            }
        }
        true
    }

    /// Runs until a condition holds. A timeout is a violation.
    pub fn until(&mut self, what: &str, limit: u64, done: impl Fn(&Run) -> bool) -> bool {
        let begun = self.world.tick();
        while !trace::is_broken() {
            self.step();
            let time = self.world.tick() - begun;
            if done(self) {
                trace::note(format_args!("{what}: after {time} ms"));
                return true;
            }
            if time >= limit {
                trace::breach(format_args!("{what}: not within {limit} ms"));
            }
        }
        false
    }

    /// Checks the invariants that must always hold.
    fn look(&mut self) {
        self.world.look();
        crate::tier::check_deletions(self);
        self.world.replicas.ownership(|ownership| ownership.check_leases());
        for number in 0..node_count() {
            let id = self.world.id(number);
            let status = self.world.status(number);
            let presides = status.as_ref().is_some_and(|status| status.president);
            if presides && self.presidents.insert(id) {
                self.accessions += 1;
            } else if !presides {
                self.presidents.remove(&id);
            }
            let Some(status) = status else { continue };
            for (ministry, epoch) in status.ministries {
                let Some(epoch) = epoch else { continue };
                let first = *self.served.entry((ministry, epoch)).or_insert(status.node);
                if first != status.node {
                    trace::breach(format_args!(
                        "{} and {} both serve {ministry} under epoch {epoch}",
                        first.short(),
                        status.node.short()
                    ));
                }
            }
        }
    }

    /// Looks for placement groups that have lost all nodes that were in sync. That must not happen
    /// while one of these processes is running.
    fn look_at_groups(&mut self) {
        let maps = (0..node_count()).filter_map(|node| self.world.routing(node));
        let Some(map) =
            maps.max_by_key(|map| map.version).filter(|map| map.version > self.map.version)
        else {
            return;
        };
        for (pg, new) in map.pgs.iter() {
            // The group itself, or the one from which it has split.
            let range = map.pools.range(pg);
            let origin = self.map.pools.ranges().group_at(range.shard, range.first);
            let Some(old) = self.map.pgs.get(origin) else { continue };
            let stays =
                |(node, process): &(&NodeId, &Incarnation)| new.in_sync.get(node) == Some(process);
            for (node, _) in old.in_sync.iter().filter(|member| !stays(member)) {
                self.departures.insert((pg, *node), self.world.tick());
            }
            if old.in_sync.iter().any(|member| stays(&member)) {
                continue;
            }
            // A revival can lose the orders that `old` has, and all members.
            if !old.in_sync.contains_key(&new.master) && map.revivals.is_empty() {
                self.check_resumption(pg, old, new.master);
            }
            trace::note(format_args!("{pg} has lost all nodes that were in sync"));
            self.shared.with(|history| history.files.lost(range));
            let runs =
                old.in_sync.iter().find(|(node, process)| self.world.is_running(**node, **process));
            if let Some((node, _)) = runs {
                trace::breach(format_args!("{pg} begins anew, but {} has its data", node.short()));
            }
        }
        for diverged in map.ministries.values().filter_map(|entry| entry.diverged) {
            if !self.damaged.contains(&diverged.node) {
                trace::breach(format_args!("a sound state is said to differ: {diverged:?}"));
            }
        }
        self.follow_ministries(&map);
        (self.map, self.map_since) = (map, self.world.tick());
    }

    /// Tells the oracles and the operators how the ministries have changed.
    fn follow_ministries(&self, new: &Arc<Routing>) {
        for id in self.map.ministries.keys() {
            for node in nodes_of(&self.map, *id).difference(&nodes_of(new, *id)) {
                self.world.record_departure(*node, *id);
                if self.map.learners.get(id).is_some_and(|clerks| clerks.contains(node)) {
                    trace::note(format_args!("an added clerk leaves ministry {id}"));
                }
            }
        }
        self.world.replicas.ownership(|ownership| ownership.follow(new));
        self.shared.with(|history| history.routing = Arc::clone(new));
    }

    /// Checks a group that goes on with a member that was not in sync.
    fn check_resumption(&self, pg: PgId, old: &PlacementGroup, master: NodeId) {
        trace::note(format_args!("{pg} goes on with an outdated member"));
        let wiped = self.shared.with(|history| history.wiped);
        let left = |node: &NodeId| {
            self.departures.get(&(pg, *node)).filter(|_| old.away.contains_key(node))
        };
        let last = old.members.iter().filter_map(left).max();
        if old.in_sync.keys().any(|node| Some(*node) != wiped) || left(&master) != last {
            trace::breach(format_args!("another node has more of {pg} than {}", master.short()));
        }
        self.shared.with(|history| {
            history.files.resumed(self.map.pools.range(pg), last.copied().unwrap_or(0))
        });
    }

    /// Returns whether all members of all placement groups are in sync, and no group is being moved.
    pub fn is_at_rest(&self) -> bool {
        self.world.tick() >= self.map_since + AT_REST
            && self.map.pgs.groups.iter().all(PlacementGroup::is_whole)
    }

    /// Returns whether each object at a member of its group belongs to a file with a name.
    pub fn has_no_orphans(&self) -> bool {
        let has_name = |inode| {
            let ministry = self.map.ownership.owner(inode)?;
            let minister = self.world.number(self.map.ministries.get(&ministry)?.minister?)?;
            let state = self.world.state(minister)?;
            let found = Namespace::new(ministry.0, ministry).attributes(&**state, inode).ok()?;
            Some(found?.links > 0)
        };
        let is_tidy = |number: usize| {
            let (id, objects) = (self.world.id(number), self.world.objects(number));
            let is_member =
                |pg| self.map.pgs.get(pg).is_some_and(|group| group.members.contains(&id));
            let mut objects =
                objects.into_iter().filter(|object| is_member(self.map.pools.group_of(*object)));
            let orphan = objects.find(|object| has_name(object.inode) != Some(true));
            orphan
                .inspect(|orphan| trace::note(format_args!("node {number} has {orphan}")))
                .is_none()
        };
        // Rarely, because it lists all disks.
        self.world.tick().is_multiple_of(500) && (0..node_count()).all(is_tidy)
    }

    fn is_served(&self) -> bool {
        let serves = |number: usize| {
            let status = self.world.status(number);
            status.is_some_and(|status| status.ministries.values().any(Option::is_some))
        };
        (0..node_count()).any(serves)
    }

    /// Returns whether all nodes know one president, and the ministers of the latest epochs serve.
    fn is_governed(&self) -> bool {
        let statuses: Vec<_> =
            (0..node_count()).filter_map(|node| self.world.status(node)).collect();
        let presidents: Vec<_> = statuses.iter().filter(|status| status.president).collect();
        let [president] = presidents[..] else { return false };
        let known = statuses.iter().all(|status| status.known_president == Some(president.node));
        let is_served = |id: &MinistryId| {
            let newest = Some(self.world.replicas.newest_reign(id.0));
            statuses.iter().filter(|status| status.ministries.get(id) == Some(&newest)).count() == 1
        };
        statuses.len() == node_count() && known && self.map.ministries.keys().all(is_served)
    }

    /// Returns whether all members of each group have applied the same entries. Their states are
    /// then equal, because they are compared during the run.
    fn members_agree(&self) -> bool {
        let agree = |group: u64, nodes: Vec<usize>| {
            let states: BTreeSet<_> = nodes
                .iter()
                .map(|node| self.world.state(*node).and_then(|state| state.state(group)))
                .collect();
            states.len() == 1 && !states.contains(&None)
        };
        agree(0, (0..node_count()).collect())
            && self.map.ministries.iter().all(|(id, ministry)| {
                let clerks = self.map.learners.get(id).into_iter().flatten();
                agree(
                    id.0,
                    ministry
                        .members
                        .iter()
                        .chain(clerks)
                        .filter_map(|id| self.world.number(*id))
                        .collect(),
                )
            })
    }

    fn coverage_of_migrations(&self) -> Vec<(&'static str, u64)> {
        const BATCHES: &str = "ministry_president_batches_total";
        let all = self.world.replicas.ownership(|ownership| ownership.migrated.clone());
        let migrated = |inodes: fn(&mut History) -> Vec<InodeId>| {
            let inodes = self.shared.with(inodes);
            all.iter().filter(|of| inodes.contains(&of.inode)).count() as u64
        };
        let ministries = &self.map.ministries;
        let pools = ministries.values().filter(|entry| entry.pool != PoolId::ROOT);
        vec![
            ("batches committed", self.counters.sum(BATCHES, "committed")),
            ("batches aborted", self.counters.sum(BATCHES, "aborted")),
            ("migrated inodes", all.len() as u64),
            ("migrated orphans", all.iter().filter(|of| of.links == 0).count() as u64),
            ("migrated items", migrated(|of| of.items.iter().filter_map(|at| at.inode).collect())),
            (
                "migrated large files",
                migrated(|of| of.files.all.iter().map(|at| at.inode).collect()),
            ),
            ("migrated registers", migrated(|of| vec![of.register.0])),
            ("migrated homes", migrated(|of| of.transactions.homes.clone())),
            ("ministries removed", self.map.last_ministry.0 - ministries.len() as u64),
            ("directories handed over", pools.count() as u64),
            ("leases checked at a freeze", oracle::counts().frozen),
            ("answers from clerks", self.counters.sum("ministry_clerk_queries_total", "answered")),
            ("orphans released", self.counters.sum("ministry_minister_orphans_released_total", "")),
            ("trees removed", self.shared.with(|history| history.removed_trees)),
        ]
    }

    fn coverage(&self) -> BTreeMap<String, u64> {
        const STAGED: &str = "ministry_client_staged_files_total";
        const TRANSACTIONS: &str = "ministry_minister_transactions_total";
        let seen = self.world.network.seen();
        let (counts, pages) = self.shared.with(|history| (history.counts, history.files.counts));
        let mut coverage: BTreeMap<String, u64> = [
            ("connections broken", seen.broken),
            ("replies lost", seen.replies_lost),
            ("sendings held by a partition", seen.held),
            ("sendings stalled", seen.stalled),
            ("late messages of clients", seen.late),
            ("messages of clients a minute late", seen.very_late),
            ("late writes", self.late_writes(|_, _| true)),
            ("late writes during faults", self.late_writes(|_, is_during| is_during)),
            (
                "late writes a minute after the eviction",
                self.late_writes(|one, _| one.delay == DELAY_MAX),
            ),
            ("leases checked at a change", oracle::counts().changes),
            ("leases compared", oracle::counts().pairs),
            ("runs with seven nodes", u64::from(node_count() == 7)),
            ("placement groups split", self.map.pools.ranges().splits() as u64),
            ("ministries", self.map.ministries.len() as u64),
            ("states compared", self.world.replicas.compared()),
            ("changes done", counts.done),
            ("outcomes unknown", counts.unknown),
            ("reads", counts.reads),
            ("file calls", pages.calls),
            ("file pages written", pages.written),
            ("file pages read", pages.read),
            ("file pages lost", pages.losses),
            ("file pages read with a flipped bit", pages.flips_served),
            ("file changes without space", pages.without_space),
            ("file syncs", pages.syncs),
            ("file syncs failed", pages.failed_syncs),
            ("appends checked", self.shared.with(|history| history.logs.checked)),
            ("file truncations", pages.cuts),
            ("file holes", pages.holes),
            ("reigns", self.world.replicas.newest_reign(MinistryId::ROOT.0).0),
            ("accessions of a president", self.accessions),
            ("answers from caches", self.counters.sum("ministry_client_cache_total", "hit")),
            ("answers from ministers", self.counters.sum("ministry_client_cache_total", "miss")),
            ("leases taken back", self.counters.sum("ministry_minister_recalls_total", "")),
            ("recalls timed out", self.counters.sum("ministry_minister_recall_timeouts_total", "")),
            ("waits for kernels", self.counters.sum("ministry_minister_kernel_waits_total", "")),
            ("leases on regions", self.counters.sum("ministry_minister_region_grants_total", "")),
            ("tenures", self.counters.sum("ministry_minister_tenures_total", "")),
            ("existing objects given", self.counters.sum("ministry_minister_own_grants_total", "")),
            ("changes in journals", self.counters.sum("ministry_client_journal_steps_total", "")),
            (
                "changes in journals lost",
                self.counters.sum("ministry_client_journal_lost_total", ""),
            ),
            ("files staged for storage", self.counters.sum(STAGED, "storage")),
            ("files staged for the log", self.counters.sum(STAGED, "log")),
            ("young files", self.counters.sum("ministry_client_young_files_total", "")),
            (
                "writes with their sync",
                self.counters.sum("ministry_client_synced_writes_total", ""),
            ),
            ("extents in lists", self.counters.sum("ministry_client_listed_extents_total", "")),
            (
                "prefetched inodes",
                self.counters.sum("ministry_minister_prefetched_inodes_total", ""),
            ),
            ("reads of regions", self.counters.sum("ministry_client_region_reads_total", "")),
            (
                "reads at slaves",
                self.counters.sum("ministry_storekeeper_request_seconds", "read_replica"),
            ),
            ("rests of ministries", self.counters.sum("ministry_raft_rests_total", "")),
            ("leases given up", self.counters.sum("ministry_client_evictions_total", "")),
            ("leases evicted", self.counters.sum("ministry_minister_evictions_total", "")),
            ("locks held", self.shared.with(|history| history.lock_periods.len() as u64)),
            (
                "lock calls under leases",
                self.counters.sum("ministry_client_leased_lock_calls_total", ""),
            ),
            ("transactions committed", self.counters.sum(TRANSACTIONS, "committed")),
            ("transactions aborted", self.counters.sum(TRANSACTIONS, "aborted")),
            ("leases checked at a transaction", oracle::counts().locked),
            (
                "names read during their change",
                self.shared.with(|history| history.episodes.concurrent_reads),
            ),
            ("common directories moved", self.shared.with(|history| history.transactions.moves)),
            ("loops refused", self.shared.with(|history| history.transactions.loops)),
            (
                "files written beside transactions",
                self.shared.with(|history| history.transactions.files),
            ),
            ("milliseconds", self.world.tick()),
        ]
        .into_iter()
        .chain(self.coverage_of_migrations())
        .map(|(name, count)| (name.to_owned(), count))
        .chain(self.reached.clone())
        .collect();
        if let Some(faults) = &self.faults {
            for missed in &faults.missed {
                *coverage.entry(format!("missed: {missed}")).or_default() += 1;
            }
            let bitten = faults.bitten.iter();
            coverage.extend(bitten.map(|(name, count)| ((*name).to_owned(), *count)));
        }
        coverage
    }
}
