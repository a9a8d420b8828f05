//! One node at a time has a bad disk: its files are harmed, or it goes back to an earlier moment.
//!
//! No read may give a wrong byte, whatever follows. A scrub must then restore all copies, and only bad nodes may be named.
//! The first seeds begin with fixed plans.

mod files;
pub mod harm;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ministry_client::Caching;
use ministry_roles_node::government::Order;
use ministry_storage::MemoryDisk;
use ministry_transport::Subject;
use ministry_types::{Layout, NodeId, ObjectId};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::clients::{WorldClock, connect_by};
use crate::operator::{self, Operator};
use crate::run::Run;
use crate::world::{LogCopy, node_count};
use crate::{group_splits, trace};
use files::{Files, Job};
use harm::{Harm, Part};

/// Timeout of one step, in milliseconds.
pub const STEP: u64 = 90_000;
/// Time after which other nodes know how far a store has come, and slaves that the last changes are complete.
pub const WITNESSED: u64 = 2_500;
/// Time after which the intent log is empty too: three rounds of maintenance later.
pub const SETTLED: u64 = WITNESSED + 9_000;
/// Time within which the president hears of damage.
const REPORTED: u64 = 2_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    Files(Harm),
    /// The folder `objects` is emptied.
    NoObjects,
    OldStore,
    OldLog,
    OldFolder,
}

/// Which nodes are down meanwhile.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Down {
    Nobody,
    /// The bad node. `true`: it was stopped in order.
    Alone(bool),
    All(bool),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Work(Job),
    /// These nodes, one bit for each, lose power or stop in order. `true`: a client is at work meanwhile.
    Restart {
        nodes: u8,
        is_orderly: bool,
        is_busy: bool,
    },
    Split,
    /// A node is drained for a time.
    Move,
    Scrub,
}

#[derive(Debug, Clone)]
struct Plan {
    fault: Fault,
    down: Down,
    /// No write is recent when it happens.
    is_settled: bool,
    /// The earlier moment is one at which the node was stopped.
    is_copied_at_rest: bool,
    /// What a client does before the nodes start again.
    meanwhile: Option<Job>,
    then: Vec<Step>,
}

impl Plan {
    /// The faults that have each destroyed data or gone unnamed once.
    fn fixed(seed: u64) -> Option<Plan> {
        let plan = |fault, down, then: &[Job]| {
            let then = then.iter().copied().map(Step::Work).collect();
            Plan { fault, down, is_settled: true, is_copied_at_rest: false, meanwhile: None, then }
        };
        let files = |harm, down, then| plan(Fault::Files(harm), down, then);
        Some(match seed {
            1 => Plan { is_settled: false, ..files(Harm::Flip(Part::Data), Down::All(true), &[]) },
            2 => files(Harm::ZeroHeader, Down::Alone(true), &[]),
            3 => Plan { is_copied_at_rest: true, ..plan(Fault::OldStore, Down::All(true), &[]) },
            4 => plan(Fault::OldFolder, Down::Alone(false), &[]),
            5 => files(Harm::Remove(Part::Both), Down::Alone(true), &[Job::Append]),
            6 => files(Harm::ZeroSome(Part::Sums), Down::Nobody, &[Job::Copy]),
            7 => plan(Fault::NoObjects, Down::All(true), &[]),
            8 => files(Harm::Swap(Part::Both), Down::Alone(true), &[Job::Mix]),
            9 => files(Harm::PutBack(Part::Both), Down::Alone(true), &[]),
            10 => {
                Plan { is_settled: false, ..files(Harm::Flip(Part::Data), Down::All(false), &[]) }
            }
            11 => files(Harm::ZeroSome(Part::Both), Down::Nobody, &[Job::Punch]),
            // The node has missed a write to each lost object, as if the files were new.
            12 => Plan {
                meanwhile: Some(Job::Append),
                ..plan(Fault::NoObjects, Down::Alone(true), &[])
            },
            _ => return None,
        })
    }

    fn draw(rng: &mut SmallRng) -> Plan {
        let fault = match rng.random_range(0..16) {
            0 => Fault::NoObjects,
            1 | 2 => Fault::OldStore,
            3 => Fault::OldLog,
            4 | 5 => Fault::OldFolder,
            _ => Fault::Files(Harm::draw(rng)),
        };
        let down = match rng.random_range(0..3) {
            0 if !matches!(fault, Fault::OldLog | Fault::OldFolder) => Down::Nobody,
            0 | 1 => Down::Alone(rng.random()),
            _ => Down::All(rng.random()),
        };
        let mut plan = Plan {
            fault,
            down,
            is_settled: rng.random(),
            is_copied_at_rest: rng.random_ratio(1, 4),
            meanwhile: None,
            then: Vec::new(),
        };
        // A copy of silent harm is wrong, and so is an interrupted change of it. The limits say so.
        let is_silent = plan.is_silent();
        plan.is_settled |= is_silent;
        for _ in 0..rng.random_range(0..4) {
            plan.then.push(match rng.random_range(0..10) {
                0 | 1 => Step::Work(Job::Mix),
                2 => Step::Work(Job::Append),
                3 if !is_silent => Step::Work(Job::Copy),
                4 => Step::Split,
                5 if node_count() > 3 => Step::Move,
                6 => Step::Scrub,
                _ => {
                    let nodes = if rng.random_ratio(1, 3) {
                        u8::MAX
                    } else {
                        rng.random_range(1..1 << node_count())
                    };
                    Step::Restart {
                        nodes,
                        is_orderly: rng.random(),
                        is_busy: !is_silent && rng.random(),
                    }
                }
            });
        }
        plan
    }

    fn is_silent(&self) -> bool {
        matches!(self.fault, Fault::Files(harm) if harm.is_silent())
    }

    /// Returns whether the node must be named. Recovery and overwrites can remove harm unnoticed, and a restart forgets it.
    fn must_be_named(&self) -> bool {
        let keeps_it = |step: &Step| {
            matches!(step, Step::Work(Job::Append | Job::Copy) | Step::Split | Step::Scrub)
        };
        self.fault != Fault::OldLog
            && (self.is_settled || matches!(self.down, Down::Alone(true) | Down::All(true)))
            && self.then.iter().all(keeps_it)
    }
}

/// Returns the number of nodes. With a fourth one, data can move.
pub fn nodes(seed: u64) -> usize {
    if Plan::fixed(seed).is_none() && seed.is_multiple_of(3) { 4 } else { 3 }
}

pub fn play(run: &mut Run, seed: u64) -> Option<()> {
    run.come_up().then_some(())?;
    let named = Arc::<Mutex<BTreeSet<NodeId>>>::default();
    let watched = Arc::clone(&named);
    run.world.start_guest("doctor", Subject::Operator, |link, who, _| {
        watch(Operator::new(link, who), watched)
    });
    let rng = SmallRng::seed_from_u64(seed);
    let files = Files::new(run);
    let mut stage = Stage { run, rng, files, named, bad: BTreeSet::new() };
    stage.work(Job::Create)?;
    if let Some(plan) = Plan::fixed(seed) {
        return stage.round(&plan);
    }
    for _ in 0..2 {
        let plan = Plan::draw(&mut stage.rng);
        stage.round(&plan)?;
    }
    Some(())
}

/// Notes the nodes that `doctor` would name.
async fn watch(operator: Operator, named: Arc<Mutex<BTreeSet<NodeId>>>) {
    loop {
        for (node, health) in operator.health().await.nodes {
            if health.store.damaged_objects > 0 || health.store.went_back {
                named.lock().insert(node);
            }
        }
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

pub fn is_whole(run: &Run) -> bool {
    let mut members = run.map().pgs.groups.iter().flat_map(|group| &group.in_sync);
    run.is_at_rest() && members.all(|(node, process)| run.world.is_running(*node, *process))
}

/// Stops nodes at the same moment, in order or by a loss of power.
pub fn stop(run: &mut Run, nodes: &[usize], is_orderly: bool) -> Option<()> {
    if is_orderly {
        let stops: Vec<_> = nodes.iter().map(|node| run.world.shut_down(*node)).collect();
        let have_ended = |_: &Run| stops.iter().all(|has_ended| has_ended.load(Ordering::Relaxed));
        run.until("the nodes stop", STEP, have_ended).then_some(())?;
    }
    nodes.iter().for_each(|node| run.world.crash_node(*node, true));
    Some(())
}

/// As `ministryctl scrub`, repeats it if groups have changed meanwhile.
pub fn scrub(run: &mut Run) -> Option<()> {
    loop {
        run.until("all members are in sync", STEP, is_whole).then_some(())?;
        let before = run.map().pgs.clone();
        run.guest("scrub", Subject::Operator, operator::scrub, STEP).then_some(())?;
        if run.map().pgs == before {
            return Some(());
        }
    }
}

struct Stage<'a> {
    run: &'a mut Run,
    rng: SmallRng,
    files: Files,
    named: Arc<Mutex<BTreeSet<NodeId>>>,
    /// The nodes that have been bad so far.
    bad: BTreeSet<NodeId>,
}

impl Stage<'_> {
    fn round(&mut self, plan: &Plan) -> Option<()> {
        let node = self.rng.random_range(0..node_count());
        let id = self.run.world.id(node);
        trace::note(format_args!("node {node} will be bad: {plan:?}"));
        self.work(Job::Mix)?;
        let earlier = self.copy(node, plan.is_copied_at_rest)?;
        self.work(Job::Overwrite)?;
        let goes_back = matches!(plan.fault, Fault::OldStore | Fault::OldFolder);
        self.pass(if plan.is_settled {
            SETTLED
        } else if goes_back {
            WITNESSED
        } else {
            1
        })?;
        let (down, is_orderly) = match plan.down {
            Down::Nobody => (Vec::new(), false),
            Down::Alone(is_orderly) => (vec![node], is_orderly),
            Down::All(is_orderly) => ((0..node_count()).collect(), is_orderly),
        };
        stop(self.run, &down, is_orderly)?;
        self.bad.insert(id);
        let has_bitten = self.inflict(node, plan.fault, &earlier)?;
        plan.meanwhile.map_or(Some(()), |job| self.work(job))?;
        self.start(&down)?;
        let mut missed_cuts = BTreeSet::new();
        for step in &plan.then {
            trace::note(format_args!("then {step:?}"));
            let (was_whole, before) = (is_whole(self.run), self.cuts());
            self.step(*step)?;
            // A crash soon after a write or a copy takes that member's vote away. The limits say so.
            if plan.is_silent() && matches!(step, Step::Work(_) | Step::Move) {
                let cut = &self.cuts() - &before;
                missed_cuts.extend(cut.iter().filter(|_| !was_whole).map(|(file, _)| *file));
                self.pass(SETTLED)?;
            }
        }
        if !plan.is_silent() {
            self.work(Job::Read)?;
        }
        // A scrub trusts the open files of recent changes.
        self.pass(if plan.down == Down::Nobody { SETTLED } else { 1 })?;
        scrub(self.run)?;
        missed_cuts.into_iter().try_for_each(|file| self.choose_right_copy(file))?;
        self.compare_replicas()?;
        self.work(Job::Read)?;
        self.pass(REPORTED)?;
        let named = self.named.lock().clone();
        if !named.is_subset(&self.bad)
            || (has_bitten && plan.must_be_named() && !named.contains(&id))
        {
            trace::breach(format_args!(
                "the bad nodes are {:?}, and {named:?} are named",
                self.bad
            ));
        }
        self.pass(1)
    }

    /// Returns the number of each file, and how often it was truncated.
    fn cuts(&self) -> BTreeSet<(usize, usize)> {
        self.files.all.lock().iter().map(|file| file.cuts).enumerate().collect()
    }

    /// A member that has missed a truncation has no vote on that file, so the good node and the bad one can be left in a dispute.
    /// The right copy must have survived, and an operator chooses it. That changes no block on which two members agree.
    fn choose_right_copy(&mut self, number: usize) -> Option<()> {
        self.work(Job::Inspect)?;
        let object = self.objects()[number];
        let file = self.files.all.lock()[number].clone();
        let (map, world) = (self.run.map(), &self.run.world);
        let is_right = |node: &usize| {
            let (bytes, marks) = (0..file.bytes.len() as u64, file.attributes.layout.marks());
            world.stored_now(*node, object, bytes, marks).is_ok_and(|stored| stored == file.bytes)
        };
        let group = map.pgs.get(map.pools.group_of(object))?;
        let right = group.members.iter().filter_map(|id| world.number(*id)).find(is_right);
        let (right, master) = (world.id(right.expect("a right copy")), world.number(group.master)?);
        let choose = move |shared: crate::history::Shared, link, who, _| async move {
            Operator::new(link, who).prefer(master, right, object).await;
            shared.works(false);
        };
        self.run.guest("choice", Subject::Operator, choose, STEP).then_some(())
    }

    fn pass(&mut self, milliseconds: u64) -> Option<()> {
        self.run.steps(milliseconds).then_some(())
    }

    fn until(&mut self, what: &str, done: impl Fn(&Run) -> bool) -> Option<()> {
        self.run.until(what, STEP, done).then_some(())
    }

    fn begin_work(&mut self, job: Job) {
        let (files, shared) = (self.files.clone(), self.run.shared.clone());
        shared.works(true);
        self.run.world.start_client("client", move |link, who, mut rng| async move {
            let client =
                connect_by(link, who, &mut rng, Arc::new(WorldClock::default()), Caching::None)
                    .await;
            files.run(job, &client, &mut rng).await;
            client.shutdown().await.ok();
            shared.works(false);
        });
    }

    fn work(&mut self, job: Job) -> Option<()> {
        self.begin_work(job);
        self.until("the client ends", |run| run.shared.working() == 0)
    }

    fn until_whole(&mut self) -> Option<()> {
        self.until("all members are in sync", is_whole)
    }

    /// Starts nodes. What follows may or may not wait until they are in sync.
    fn start(&mut self, nodes: &[usize]) -> Option<()> {
        for node in nodes {
            let pause = self.rng.random_range(1..600);
            self.pass(pause)?;
            self.run.world.start_node(*node);
        }
        match self.rng.random_range(0..2_000) {
            pause @ ..1_000 => self.pass(pause + 1),
            _ => self.until_whole(),
        }
    }

    fn copy(&mut self, node: usize, is_at_rest: bool) -> Option<(MemoryDisk, LogCopy)> {
        let down = if is_at_rest { vec![node] } else { Vec::new() };
        stop(self.run, &down, true)?;
        let copy = (self.run.world.disk(node).copy(), self.run.world.copy_log(node));
        self.start(&down)?;
        self.until_whole().map(|()| copy)
    }

    fn objects(&self) -> Vec<ObjectId> {
        let object = |file: &files::File| self.run.map().object_of(file.attributes.inode, 0);
        self.files.all.lock().iter().filter_map(object).collect()
    }

    /// Returns whether data of the node is affected for certain.
    fn inflict(
        &mut self,
        node: usize,
        fault: Fault,
        (disk, log): &(MemoryDisk, LogCopy),
    ) -> Option<bool> {
        let (map, id) = (self.run.map(), self.run.world.id(node));
        let is_here = |object: &ObjectId| {
            map.pgs
                .get(map.pools.group_of(*object))
                .is_some_and(|group| group.members.contains(&id))
        };
        let objects: Vec<ObjectId> = self.objects().into_iter().filter(is_here).collect();
        let world = &mut self.run.world;
        match fault {
            Fault::Files(harm) => harm.inflict(world.disk(node), disk, &objects, &mut self.rng),
            Fault::NoObjects => world
                .disk(node)
                .put_back(&MemoryDisk::default(), |path| path.starts_with("objects/")),
            Fault::OldStore | Fault::OldFolder => world.disk(node).put_back(disk, |_| true),
            Fault::OldLog => {}
        }
        if matches!(fault, Fault::OldLog | Fault::OldFolder) {
            world.put_back_log(node, log);
        }
        // It reads its old files until it notices, which takes up to a second.
        if fault == Fault::OldStore && world.is_up(node) {
            world.let_give_up(node);
            self.until("the node ends", |run| run.world.has_given_up(node))?;
            stop(self.run, &[node], false)?;
            self.start(&[node])?;
        }
        Some(objects.len() >= 2)
    }

    fn step(&mut self, step: Step) -> Option<()> {
        match step {
            Step::Work(job) => self.work(job),
            Step::Restart { nodes, is_orderly, is_busy } => {
                let nodes: Vec<usize> =
                    (0..node_count()).filter(|node| nodes >> node & 1 == 1).collect();
                if is_busy {
                    self.begin_work(Job::Mix);
                    let pause = self.rng.random_range(20..400);
                    self.pass(pause)?;
                }
                stop(self.run, &nodes, is_orderly)?;
                self.start(&nodes)?;
                self.until("the client ends", |run| run.shared.working() == 0)
            }
            Step::Split => {
                self.until_whole()?;
                let before = self.run.map().pgs.groups.len();
                group_splits::order(&self.run.world, &self.objects());
                self.until("the groups split", |run| run.map().pgs.groups.len() > before)
            }
            Step::Move => {
                self.until_whole()?;
                let node = self.run.world.id(self.rng.random_range(0..node_count()));
                self.run.world.order(&Order::SetNodeDraining { node, draining: true });
                self.until("the node is drained", |run| {
                    run.map().pgs.groups.iter().all(|group| !group.members.contains(&node))
                })?;
                self.run.world.order(&Order::SetNodeDraining { node, draining: false });
                self.until("it has data again", |run| {
                    run.map().pgs.groups.iter().any(|group| group.members.contains(&node))
                })
            }
            Step::Scrub => scrub(self.run),
        }
    }

    /// Checks the bytes on each disk, without the repairs that a read would make.
    fn compare_replicas(&mut self) -> Option<()> {
        self.work(Job::Inspect)?;
        self.until_whole()?;
        let (map, world) = (self.run.map(), &self.run.world);
        let files = self.files.all.lock().clone();
        for (file, object) in files.iter().zip(self.objects()) {
            let Layout::Chunked { truncates, .. } = &file.attributes.layout else {
                trace::breach(format_args!("{object} is not in chunks"));
                continue;
            };
            for member in &map.pgs.get(map.pools.group_of(object))?.members {
                let node = world.number(*member)?;
                let stored = world.stored_now(node, object, 0..file.bytes.len() as u64, truncates);
                if stored.as_ref().is_ok_and(|stored| *stored == file.bytes) {
                    continue;
                }
                trace::breach(format_args!(
                    "after a scrub, node {node} has a wrong {object}: {:?}",
                    stored.err()
                ));
            }
        }
        self.pass(1)
    }
}
