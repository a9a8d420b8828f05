//! The faults of a run: planned from the seed and injected at their time.
//!
//! The victim of a fault is chosen when the fault is due (for example, the present president).
//! Every planned fault must take effect. If one finds no victim, the run reports it and fails.

use std::collections::{BTreeMap, BTreeSet};

use ministry_storage::chunk_store::data_path;
use ministry_types::{MinistryId, NodeId};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};

use crate::history::Shared;
use crate::network::{HostId, VERY_LATE, Weather};
use crate::pages::PAGE_BYTES;
use crate::trace;
use crate::workloads::Workload;
use crate::world::{World, node_count};

/// Others may no longer wait for a client that is paused for so long, in milliseconds: a session's lifetime, less
/// the interval of its renewals.
const GIVEN_UP_AFTER: u64 = 3_500;

/// Number of faults that take effect in a run, at least.
const FAULTS: usize = 20;

/// Number of bits that flip in a run that has this fault.
const BIT_FLIPS: usize = 12;

/// Marks the lines of the plan in a trace.
pub const PLANNED: &str = "planned at";

/// Victim of a fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Victim {
    /// The minister of the ministry at this place among all, which wraps around. 0 is the root ministry.
    Minister(usize),
    /// The president.
    President,
    /// The master of a file that is being written.
    Master,
    /// This node.
    Node(usize),
}

/// Direction of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// Both directions.
    Both,
    /// The node receives nothing.
    In,
    /// Messages of the node are not delivered.
    Out,
}

impl Way {
    /// Returns the senders and receivers between which a partition of a host holds messages.
    fn between(self, host: HostId, others: impl Iterator<Item = HostId>) -> Vec<(HostId, HostId)> {
        let pairs = |other| match self {
            Way::Both => vec![(other, host), (host, other)],
            Way::In => vec![(other, host)],
            Way::Out => vec![(host, other)],
        };
        others.flat_map(pairs).collect()
    }
}

/// A fault. A last number of type `u64` is its duration in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Fault {
    /// A node crashes and restarts.
    Crash(Victim, u64),
    /// The minister crashes, and this client stops at the same moment, for twice as long.
    CrashWithClient(usize, u64),
    /// The minister crashes while this client is cut off. So does its successor, which waits for that client's reclaim.
    Successions(usize, u64),
    /// All nodes lose power at once.
    Blackout(u64),
    /// A node is paused.
    Pause(Victim, u64),
    /// A client is paused.
    PauseClient(usize, u64),
    /// A node is partitioned from all hosts.
    CutOff(Victim, Way, u64),
    /// The president and the minister are partitioned from each other; all other nodes reach both.
    Rift(u64),
    /// The minister is partitioned from the other members of its ministry. If none of them is
    /// president, the president reaches every node.
    LostQuorum(u64),
    /// The nodes are split into two partitions, given by the bits. Clients reach all nodes.
    Split(u8, u64),
    /// Connections break and stall.
    Storm(u64),
    /// The link of a node carries only so many bytes in a millisecond.
    SlowLink(Victim, u64, u64),
    /// The port of a node loses large packets.
    BlackHole(Victim, u64),
    /// A client is partitioned from the nodes that are given by the bits. Its messages arrive afterwards.
    CutOffClient(usize, u8, Way, u64),
    /// Each sync of a node's log takes so many milliseconds.
    SlowDisk(Victim, u64, u64),
    /// Syncs of a node's file data fail. The duration begins when its process ends.
    FailedDisk(Victim, u64),
    /// The disk of a node has only so many bytes left for file data.
    FullDisk(Victim, u64, u64),
    /// The wall clock of a node jumps by so many milliseconds.
    ClockJump(Victim, i64),
    /// A node loses all its disks, and joins as a new node. The operator removes the old one.
    Wipe(Victim, u64),
    /// A bit of a file flips on the disk of this node.
    BitFlip(usize),
}

impl Fault {
    /// Returns whether it must find a victim. The president may be the minister during the whole run, and a node may
    /// have none of the files.
    fn is_required(self) -> bool {
        !matches!(self, Fault::Rift(_) | Fault::BitFlip(_))
    }
}

struct Planned {
    at: u64,
    fault: Fault,
}

/// The faults of a run.
pub struct Faults {
    planned: Vec<Planned>,
    /// Faults that a fault has planned in this step.
    following: Vec<Planned>,
    /// End times of active faults.
    ends: Vec<(u64, End)>,
    cuts: BTreeMap<(HostId, HostId), u32>,
    storms: u32,
    /// Nodes whose syncs fail, with the time that they will be down.
    failing: BTreeMap<usize, u64>,
    rng: SmallRng,
    clients: Vec<HostId>,
    shared: Shared,
    /// Number of injected faults by name.
    pub bitten: BTreeMap<&'static str, u64>,
    /// Planned faults that found no victim.
    pub missed: Vec<String>,
    /// The run must go on until this time, because messages of a client are kept back.
    pub late_until: u64,
}

enum End {
    Start(usize),
    Heal(Vec<(HostId, HostId)>),
    Calm,
    SpeedUp(usize),
    FastLink(usize),
    RightMtu(usize),
    MakeRoom(usize),
}

impl Faults {
    /// Plans the faults of a seed within a period, also against these clients.
    /// Each bit of `left_out` stands for one of them, in the order of their times.
    pub fn plan(
        seed: u64,
        left_out: u64,
        (from, to): (u64, u64),
        clients: Vec<HostId>,
        shared: Shared,
    ) -> Faults {
        let mut rng = SmallRng::seed_from_u64(seed);
        // Every run has these faults; the others are random.
        let down: u64 = rng.random_range(300..4_000);
        let mut wanted = vec![
            match seed % 2 {
                0 => Fault::CrashWithClient(down as usize % clients.len(), down),
                _ => Fault::Crash(Victim::Minister(0), down),
            },
            Fault::CutOff(draw_victim(&mut rng), draw_way(&mut rng), rng.random_range(500..8_000)),
            Fault::Pause(draw_victim(&mut rng), rng.random_range(500..8_000)),
            Fault::Storm(rng.random_range(2_000..6_000)),
            Fault::Blackout(rng.random_range(300..2_000)),
        ];
        // Each new minister gives sessions their whole time again, so only a long absence ends one.
        let (client, time) = (rng.random_range(0..clients.len()), rng.random_range(10_000..15_000));
        let nodes =
            if rng.random_bool(0.5) { all_nodes() } else { rng.random_range(1..all_nodes()) };
        match rng.random_range(0..3) {
            0 => wanted.push(Fault::PauseClient(client, time)),
            1 => wanted.push(Fault::CutOffClient(client, nodes, draw_way(&mut rng), time)),
            // Rare, because the run takes twice as long.
            _ if rng.random_bool(0.06) => {
                wanted.push(Fault::CutOffClient(client, all_nodes(), Way::Out, VERY_LATE + 500));
            }
            _ => {}
        }
        if rng.random_bool(0.25) {
            let (room, time) = (rng.random_range(0..100_000), rng.random_range(2_000..10_000));
            wanted.push(Fault::FullDisk(draw_victim(&mut rng), room, time));
        }
        if rng.random_bool(0.5) {
            let client = rng.random_range(0..clients.len());
            wanted.push(Fault::Successions(client, rng.random_range(1_500..3_000)));
        }
        // Only one node loses data for good, because a write needs only two replicas.
        match rng.random_range(0..4) {
            0 => wanted.push(Fault::Wipe(draw_victim(&mut rng), rng.random_range(300..4_000))),
            1 => wanted.extend([Fault::BitFlip(rng.random_range(0..node_count())); BIT_FLIPS]),
            _ => {}
        }
        for _ in 0..rng.random_range(2..6) {
            wanted.push(draw(&mut rng, clients.len()));
        }
        while wanted.iter().filter(|fault| fault.is_required()).count() < FAULTS {
            wanted.push(draw_brief(&mut rng, clients.len()));
        }
        wanted.shuffle(&mut rng);
        let mut planned: Vec<Planned> = wanted
            .into_iter()
            .map(|fault| Planned { at: rng.random_range(from..to), fault })
            .collect();
        planned.sort_by_key(|planned| planned.at);
        let mut bits = (0..).map(|place| left_out >> place & 1);
        planned.retain(|_| bits.next() == Some(0));
        for Planned { at, fault } in &planned {
            trace::note(format_args!("{PLANNED} {at}: {fault:?}"));
        }
        Faults { planned, ..Faults::new(rng, clients, shared) }
    }

    /// Returns an empty plan.
    pub fn new(rng: SmallRng, clients: Vec<HostId>, shared: Shared) -> Faults {
        Faults {
            planned: Vec::new(),
            following: Vec::new(),
            ends: Vec::new(),
            cuts: BTreeMap::new(),
            storms: 0,
            failing: BTreeMap::new(),
            rng,
            clients,
            shared,
            bitten: BTreeMap::new(),
            missed: Vec::new(),
            late_until: 0,
        }
    }

    /// Plans one more fault. The clients are on these hosts now.
    pub fn add(&mut self, at: u64, fault: Fault, clients: Vec<HostId>) {
        self.planned.push(Planned { at, fault });
        self.clients = clients;
    }

    /// Returns whether all faults have begun and ended.
    pub fn have_ended(&self, world: &World) -> bool {
        let mut hosts = (0..node_count()).chain(self.clients.iter().copied());
        self.planned.is_empty() && self.ends.is_empty() && hosts.all(|host| world.runs(host))
    }

    /// Starts and ends the faults that are due.
    pub fn step(&mut self, world: &mut World) {
        let now = world.tick();
        let (due, later): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.ends).into_iter().partition(|(at, _)| *at <= now);
        self.ends = later;
        due.into_iter().for_each(|(_, end)| self.end(world, end));
        for (node, time) in std::mem::take(&mut self.failing) {
            if world.has_given_up(node) {
                self.bit("failed sync");
                self.crash(world, node, now + time);
            } else if world.is_failing(node) {
                self.failing.insert(node, time);
            }
        }
        let mut waiting = Vec::new();
        for planned in std::mem::take(&mut self.planned) {
            // A fault without a victim waits: the victim may be down or not appointed yet.
            if planned.at > now || !self.begin(world, planned.fault) {
                waiting.push(planned);
            }
        }
        waiting.append(&mut self.following);
        self.planned = waiting;
    }

    /// Returns whether all required faults have started.
    pub fn all_begun(&self) -> bool {
        self.planned.iter().all(|planned| !planned.fault.is_required())
    }

    /// Ends all faults: crashed nodes start, and partitions heal.
    pub fn heal(&mut self, world: &mut World) {
        trace::note("everything heals");
        let left = std::mem::take(&mut self.planned);
        let missed = left.iter().filter(|planned| planned.fault.is_required());
        self.missed.extend(missed.map(|planned| format!("{:?}", planned.fault)));
        for node in std::mem::take(&mut self.failing).into_keys() {
            if world.is_failing(node) {
                self.crash(world, node, 0);
            }
        }
        let ends = std::mem::take(&mut self.ends);
        ends.into_iter().for_each(|(_, end)| self.end(world, end));
        world.end_pauses();
        assert!(self.cuts.is_empty() && self.storms == 0, "what began has ended");
        assert!((0..node_count()).all(|node| world.is_up(node)), "every node is on");
    }

    fn bit(&mut self, name: &'static str) -> bool {
        *self.bitten.entry(name).or_default() += 1;
        true
    }

    fn until(&mut self, at: u64, end: End) {
        self.ends.push((at, end));
    }

    /// Starts a fault. Returns `false` if it has no victim at present.
    fn begin(&mut self, world: &mut World, fault: Fault) -> bool {
        let now = world.tick();
        match fault {
            Fault::Crash(victim, time) => {
                let Some(node) = self.find(world, victim) else { return false };
                trace::note(format_args!("{fault:?}"));
                self.crash(world, node, now + time);
                self.bit(match victim {
                    Victim::Minister(_) => "crash of the minister",
                    Victim::President => "crash of the president",
                    Victim::Master => "crash of a master",
                    Victim::Node(_) => "crash of a node",
                })
            }
            Fault::CrashWithClient(client, time) => {
                self.begin(world, Fault::Crash(Victim::Minister(0), time))
                    && self.begin(world, Fault::PauseClient(client, 2 * time))
            }
            Fault::Successions(client, time) => {
                let Some(node) = self.find(world, Victim::Minister(0)) else { return false };
                trace::note(format_args!("{fault:?}"));
                self.crash(world, node, now + time / 4);
                let pairs = Way::Both.between(self.clients[client], 0..node_count());
                self.cut(world, pairs, now + time);
                let fault = Fault::Crash(Victim::Minister(0), time / 4);
                self.following.push(Planned { at: now + time / 2, fault });
                self.bit("two successions")
            }
            Fault::Blackout(time) => {
                trace::note(format_args!("{fault:?}"));
                for node in 0..node_count() {
                    if world.is_up(node) {
                        let at = now + time + self.rng.random_range(0..500);
                        self.crash(world, node, at);
                    }
                }
                self.bit("blackout")
            }
            Fault::Pause(victim, time) => {
                let Some(node) = self.find(world, victim).filter(|node| world.runs(*node)) else {
                    return false;
                };
                world.pause(node, time);
                self.bit(match victim {
                    Victim::Minister(_) => "pause of the minister",
                    Victim::President => "pause of the president",
                    Victim::Master => "pause of a master",
                    Victim::Node(_) => "pause of a node",
                })
            }
            Fault::PauseClient(client, time) => {
                world.pause(self.clients[client], time);
                if time >= GIVEN_UP_AFTER {
                    self.shared.with(|history| history.stopped(client, now));
                }
                self.bit("pause of a client")
            }
            Fault::CutOff(victim, way, time) => {
                let Some(node) = self.find(world, victim) else { return false };
                let others = (0..node_count()).chain(self.clients.iter().copied());
                let pairs = way.between(node, others.filter(|other| *other != node));
                trace::note(format_args!("{fault:?}: node {node}"));
                self.cut(world, pairs, now + time);
                self.bit(if way == Way::Both { "cut-off" } else { "one-way cut-off" })
            }
            Fault::Rift(time) => {
                let (president, minister) =
                    (self.find(world, Victim::President), self.find(world, Victim::Minister(0)));
                let (Some(president), Some(minister)) = (president, minister) else { return false };
                if president == minister {
                    return false;
                }
                trace::note(format_args!("{fault:?}: {president} and {minister}"));
                let pairs = vec![(president, minister), (minister, president)];
                self.cut(world, pairs, now + time);
                self.bit("rift")
            }
            Fault::LostQuorum(time) => {
                let Some(minister) = self.find(world, Victim::Minister(0)) else { return false };
                let map = world.map(minister);
                let root = map.as_ref().and_then(|map| map.ministries.get(&MinistryId::ROOT));
                let Some(root) = root else { return false };
                let members = root.members.iter().filter_map(|id| world.number(*id));
                let others: Vec<usize> = members.filter(|member| *member != minister).collect();
                let president = self.find(world, Victim::President);
                let is_member =
                    president.is_some_and(|node| root.members.contains(&world.id(node)));
                trace::note(format_args!("{fault:?}: {minister} and {others:?}"));
                let ways = others.iter().flat_map(|other| [(minister, *other), (*other, minister)]);
                self.cut(world, ways.collect(), now + time);
                self.bit(if is_member { "lost quorum and president" } else { "lost quorum" })
            }
            Fault::Split(parts, time) => {
                let part = |node: usize| parts >> node & 1;
                let all =
                    (0..node_count()).flat_map(|from| (0..node_count()).map(move |to| (from, to)));
                let pairs: Vec<_> = all.filter(|(from, to)| part(*from) != part(*to)).collect();
                trace::note(format_args!("{fault:?}"));
                self.cut(world, pairs, now + time);
                self.bit("split")
            }
            Fault::Storm(time) => {
                trace::note(format_args!("{fault:?}"));
                self.storms += 1;
                let slow = self.rng.random_range(1..4);
                let breaks = self.rng.random_range(0.002..0.02);
                let stalls = self.rng.random_range(0.002..0.02);
                world.network.set_weather(Weather { breaks, stalls, slow });
                self.until(now + time, End::Calm);
                self.bit("storm")
            }
            Fault::SlowLink(victim, rate, time) => {
                let Some(node) = self.find(world, victim) else { return false };
                trace::note(format_args!("{fault:?}: node {node}"));
                world.network.slow_down(node, Some(rate));
                self.until(now + time, End::FastLink(node));
                self.bit("slow link")
            }
            Fault::BlackHole(victim, time) => {
                let Some(node) = self.find(world, victim) else { return false };
                trace::note(format_args!("{fault:?}: node {node}"));
                world.network.set_black_hole(node, true);
                self.until(now + time, End::RightMtu(node));
                self.bit("black hole")
            }
            Fault::CutOffClient(client, nodes, way, time) => {
                trace::note(format_args!("{fault:?}"));
                let nodes = (0..node_count()).filter(|node| nodes >> node & 1 == 1);
                self.cut(world, way.between(self.clients[client], nodes), now + time);
                if time >= GIVEN_UP_AFTER {
                    // It goes on writing until its lease has expired.
                    self.shared.with(|history| history.stopped(client, now + time));
                }
                if time > VERY_LATE {
                    self.late_until = now + time;
                }
                self.bit("cut-off of a client")
            }
            Fault::SlowDisk(victim, sync, time) => {
                let Some(node) = self.find(world, victim) else { return false };
                trace::note(format_args!("{fault:?}: node {node}"));
                world.slow_disk(node, Some(sync));
                self.until(now + time, End::SpeedUp(node));
                self.bit("slow disk")
            }
            Fault::FailedDisk(victim, time) => {
                let Some(node) = self.find(world, victim) else { return false };
                trace::note(format_args!("{fault:?}: node {node}"));
                world.fail_disk(node);
                self.failing.insert(node, time);
                true
            }
            Fault::FullDisk(victim, room, time) => {
                let Some(node) = self.find(world, victim) else { return false };
                trace::note(format_args!("{fault:?}: node {node}"));
                world.fill_disk(node, Some(room));
                self.shared.with(|history| history.files.full_until = Some(now + time));
                self.until(now + time, End::MakeRoom(node));
                self.bit("full disk")
            }
            Fault::ClockJump(victim, milliseconds) => {
                let Some(node) = self.find(world, victim) else { return false };
                trace::note(format_args!("{fault:?}: node {node}"));
                world.move_clock(node, milliseconds);
                self.bit("clock jump")
            }
            Fault::Wipe(victim, time) => {
                let Some(node) = self.find(world, victim) else { return false };
                trace::note(format_args!("{fault:?}: node {node}"));
                self.shared.with(|history| history.wiped = Some(world.id(node)));
                self.crash(world, node, now + time);
                world.wipe_node(node);
                self.bit("wiped node")
            }
            Fault::BitFlip(node) => self.flip_bit(world, node) && self.bit("bit flip"),
        }
    }

    /// Flips a bit of the data or of the checksums of a file. Returns `false` if the node does not have the one that
    /// was drawn.
    fn flip_bit(&mut self, world: &World, node: usize) -> bool {
        let (number, page, byte, object) = self.shared.with(|history| {
            let number = *history.slots.choose(&mut self.rng).expect("there are files");
            let file = &history.files.all[number];
            let page = self.rng.random_range(0..file.pages());
            let byte = self.rng.random_range(file.offset(page)..file.offset(page + 1));
            (number, page, byte as usize, file.object(byte))
        });
        let (path, offset) = match self.rng.random_bool(0.8) {
            true => (data_path(object), byte),
            // A block of header, then four bytes for each block.
            false => {
                (data_path(object).replace(".data", ".sum"), PAGE_BYTES + byte / PAGE_BYTES * 4)
            }
        };
        let mask = 1 << self.rng.random_range(0..8);
        let has_flipped = world.disk(node).damage(&path, offset as u64, mask);
        if has_flipped {
            trace::note(format_args!(
                "a bit flips on node {node}: page {page} of inode {} in {path}",
                object.inode
            ));
            let map = world.newest_map();
            let in_sync = map
                .iter()
                .filter_map(|map| map.pgs.get(map.pools.group_of(object)))
                .flat_map(|group| &group.in_sync);
            let mut others = in_sync.filter(|(id, _)| **id != world.id(node));
            let is_alone = !others.any(|(id, process)| world.is_running(*id, *process));
            self.shared.with(|history| history.files.flipped(number, page, is_alone));
        }
        has_flipped
    }

    /// Returns the victim, if it is running.
    fn find(&self, world: &World, victim: Victim) -> Option<usize> {
        let masters = if victim == Victim::Master { self.masters(world) } else { BTreeSet::new() };
        let holds = |number: &usize| {
            let Some(status) = world.status(*number).filter(|_| world.runs(*number)) else {
                return false;
            };
            match victim {
                Victim::Minister(place) => world.map(*number).is_some_and(|map| {
                    let ministry = map.ministries.keys().cycle().nth(place);
                    ministry.is_some_and(|id| matches!(status.ministries.get(id), Some(Some(_))))
                }),
                Victim::President => status.president,
                Victim::Master => masters.contains(&status.node),
                Victim::Node(wanted) => wanted == *number,
            }
        };
        (0..node_count()).find(holds)
    }

    /// Returns the masters of all files that are being written, or of all files if the run writes few of them.
    fn masters(&self, world: &World) -> BTreeSet<NodeId> {
        let Some(map) = (0..node_count()).find_map(|node| world.map(node)) else {
            return BTreeSet::new();
        };
        let master = |object| Some(map.pgs.get(map.pools.group_of(object))?.master);
        self.shared.with(|history| match history.workloads.contains(&Workload::Files) {
            true => history.files.being_written().filter_map(master).collect(),
            false => history.files.objects().filter_map(master).collect(),
        })
    }

    fn crash(&mut self, world: &mut World, node: usize, until: u64) {
        let announced = self.rng.random_bool(0.5);
        world.crash_node(node, announced);
        self.until(until, End::Start(node));
    }

    fn cut(&mut self, world: &World, pairs: Vec<(HostId, HostId)>, until: u64) {
        for pair in &pairs {
            *self.cuts.entry(*pair).or_default() += 1;
            world.network.cut(pair.0, pair.1);
        }
        self.until(until, End::Heal(pairs));
    }

    fn end(&mut self, world: &mut World, end: End) {
        match end {
            End::Start(node) => world.start_node(node),
            End::Heal(pairs) => {
                trace::note(format_args!("{} ways heal", pairs.len()));
                for pair in pairs {
                    let count = self.cuts.get_mut(&pair).expect("what is healed was cut");
                    *count -= 1;
                    if *count == 0 {
                        self.cuts.remove(&pair);
                        world.network.heal(pair.0, pair.1);
                    }
                }
            }
            End::SpeedUp(node) => world.slow_disk(node, None),
            End::FastLink(node) => world.network.slow_down(node, None),
            End::RightMtu(node) => world.network.set_black_hole(node, false),
            End::MakeRoom(node) => world.fill_disk(node, None),
            End::Calm => {
                self.storms -= 1;
                if self.storms == 0 {
                    trace::note("the storm is over");
                    world.network.set_weather(Weather::FAIR);
                }
            }
        }
    }
}

/// Returns the bits of all nodes.
fn all_nodes() -> u8 {
    (1 << node_count()) - 1
}

fn draw_victim(rng: &mut SmallRng) -> Victim {
    match rng.random_range(0..4) {
        0 => Victim::Minister(rng.random_range(0..4)),
        1 => Victim::President,
        2 => Victim::Master,
        _ => Victim::Node(rng.random_range(0..node_count())),
    }
}

fn draw_way(rng: &mut SmallRng) -> Way {
    [Way::Both, Way::Both, Way::In, Way::Out][rng.random_range(0..4)]
}

/// Draws the bytes in a millisecond of a slow link: 5 to 20 Mbit/s.
fn draw_rate(rng: &mut SmallRng) -> u64 {
    rng.random_range(625..2_500)
}

/// Draws a fault that ends about when others begin to act on it.
fn draw_brief(rng: &mut SmallRng, clients: usize) -> Fault {
    let (victim, time) =
        (Victim::Node(rng.random_range(0..node_count())), rng.random_range(50..700));
    match rng.random_range(0..12) {
        0 => Fault::Crash(victim, time),
        1..4 => Fault::Pause(victim, time),
        4..6 => Fault::PauseClient(rng.random_range(0..clients), time),
        6..9 => Fault::CutOff(victim, draw_way(rng), time),
        9 => {
            let (client, nodes) = (rng.random_range(0..clients), rng.random_range(1..=all_nodes()));
            Fault::CutOffClient(client, nodes, draw_way(rng), time)
        }
        10 => Fault::ClockJump(draw_victim(rng), rng.random_range(-3_600_000..3_600_000)),
        _ => Fault::Split(rng.random_range(1..all_nodes()), time),
    }
}

/// Draws a fault that alone may end no session, fail no call and lose no write.
pub fn draw_harmless(rng: &mut SmallRng, clients: usize) -> Fault {
    let victim = match draw_victim(rng) {
        // Only the workloads say which files are being written.
        Victim::Master => Victim::Minister(rng.random_range(0..4)),
        victim => victim,
    };
    let (client, time) = (rng.random_range(0..clients), rng.random_range(100..1_500));
    match rng.random_range(0..16) {
        0..4 => Fault::Crash(victim, time),
        4 => Fault::BlackHole(victim, time),
        5 => Fault::CrashWithClient(client, time / 2),
        6 => Fault::Pause(victim, time),
        7 => Fault::PauseClient(client, time),
        8 | 9 => Fault::CutOff(victim, draw_way(rng), time),
        10 => Fault::CutOffClient(client, rng.random_range(1..=all_nodes()), draw_way(rng), time),
        11 => Fault::LostQuorum(time),
        12 => Fault::Split(rng.random_range(1..all_nodes()), time),
        13 => Fault::SlowDisk(victim, rng.random_range(20..200), time),
        14 => Fault::Storm(time),
        _ => Fault::SlowLink(victim, draw_rate(rng), time),
    }
}

fn draw(rng: &mut SmallRng, clients: usize) -> Fault {
    match rng.random_range(0..100) {
        0..8 => Fault::FailedDisk(draw_victim(rng), rng.random_range(300..3_000)),
        8..15 => {
            let (sync, time) = (rng.random_range(50..1_500), rng.random_range(1_000..8_000));
            Fault::SlowDisk(draw_victim(rng), sync, time)
        }
        15..29 => Fault::Crash(draw_victim(rng), rng.random_range(300..5_000)),
        29..35 => {
            Fault::SlowLink(draw_victim(rng), draw_rate(rng), rng.random_range(2_000..10_000))
        }
        35..45 => Fault::Blackout(rng.random_range(300..2_000)),
        45..60 => Fault::Pause(draw_victim(rng), rng.random_range(500..10_000)),
        60..67 => Fault::PauseClient(rng.random_range(0..clients), rng.random_range(3_000..9_000)),
        67..74 => Fault::CutOff(draw_victim(rng), draw_way(rng), rng.random_range(500..10_000)),
        74..80 => Fault::BlackHole(draw_victim(rng), rng.random_range(2_000..10_000)),
        80..85 => Fault::Rift(rng.random_range(500..8_000)),
        85..90 => Fault::LostQuorum(rng.random_range(500..8_000)),
        90..95 => Fault::Split(rng.random_range(1..all_nodes()), rng.random_range(500..8_000)),
        _ => Fault::Storm(rng.random_range(1_000..6_000)),
    }
}
