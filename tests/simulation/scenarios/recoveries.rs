//! Scenarios in which the cluster repairs itself in several steps.

use std::sync::Arc;

use bytes::Bytes;
use ministry_storage::Disk;
use ministry_transport::{Security, Subject};
use ministry_types::government::MinistryEntry;
use ministry_types::{InodeId, MinistryId, NodeId};
use rand::rngs::SmallRng;

use crate::clients::{connect, me};
use crate::history::Shared;
use crate::network::{HostId, Link};
use crate::operator::Operator;
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

/// Timeout of one step of a repair, in milliseconds.
const STEP: u64 = 30_000;
const ROOT: u64 = MinistryId::ROOT.0;

fn root(run: &Run) -> &MinistryEntry {
    &run.map().ministries[&MinistryId::ROOT]
}

fn restart(run: &mut Run, node: usize) -> bool {
    run.world.crash_node(node, false);
    let is_well = run.steps(100);
    run.world.start_node(node);
    is_well
}

pub fn damaged_states(run: &mut Run) -> bool {
    run.begin_work().is_some()
        && damage(run, false, false)
        && damage(run, true, false)
        && damage(run, false, true)
        && run.end_work()
}

fn damage(run: &mut Run, of_minister: bool, crashes: bool) -> bool {
    let is_victim = |id: &&NodeId| (root(run).minister == Some(**id)) == of_minister;
    let id = *root(run).members.iter().find(is_victim).expect("a minister and clerks");
    let node = run.world.number(id).expect("a node");
    run.damaged = [id].into();
    run.world.state(node).expect("it runs").damage(ROOT);
    let delay = run.world.tick() % 40;
    run.world.state(node).expect("it runs").expect_refill(crashes.then_some(ROOT));
    let is_replaced = run.until("the damage is found", STEP, |run| root(run).diverged.is_some())
        && (!crashes || (run.steps(delay) && restart(run, node)))
        && run.until("the state is replaced", STEP, |run| {
            let mut states = (0..node_count()).filter_map(|node| run.world.state(node));
            root(run).diverged.is_none() && !states.any(|state| state.is_damaged(ROOT))
        });
    run.world.state(node).inspect(|state| state.expect_refill(None));
    is_replaced
}

pub fn dying_presidents(run: &mut Run) -> bool {
    if run.begin_work().is_none() {
        return false;
    }
    let id = root(run).minister.expect("it is served");
    let groups = &run.map().pgs.groups;
    let pg = groups.iter().position(|group| group.members.contains(&id)).expect("it stores data");
    // The steps for the ministry, the electors, and the first placement group of the node.
    let progress = |run: &Run| {
        let (node, root, group) = (&run.map().nodes[&id], root(run), &run.map().pgs.groups[pg]);
        [
            node.draining,
            !node.elector,
            root.minister != Some(id),
            root.joining.is_some() || !root.members.contains(&id),
            !root.members.contains(&id),
            group.members.len() > 3 || !group.members.contains(&id),
            !group.members.contains(&id),
        ]
    };
    run.world.start_guest("operator", Subject::Operator, |link, security, _| async move {
        Operator::new(link, security).drain(id, true).await;
    });
    let president = |run: &Run| {
        (0..node_count())
            .find(|node| run.world.status(*node).is_some_and(|status| status.president))
    };
    let mut done = progress(run);
    while done.contains(&false) {
        let has_advanced =
            |run: &Run| progress(run).iter().zip(done).any(|(now, before)| *now && !before);
        if !run.until("the next step", STEP, |run| has_advanced(run) && president(run).is_some()) {
            return false;
        }
        done.iter_mut().zip(progress(run)).for_each(|(done, now)| *done |= now);
        if !restart(run, president(run).expect("it was waited for")) {
            return false;
        }
    }
    let is_empty = |run: &Run| {
        !progress(run).contains(&false)
            && run.map().pgs.groups.iter().all(|group| !group.members.contains(&id))
    };
    run.until("the node is empty", 2 * STEP, is_empty) && run.end_work()
}

pub fn unreachable_learner(run: &mut Run) -> bool {
    if !run.come_up() || !run.steps(1_000) {
        return false;
    }
    let minister = root(run).minister.expect("it is served");
    let clerk = *root(run).members.iter().find(|id| **id != minister).expect("a clerk");
    run.world.start_guest("operator", Subject::Operator, |link, security, _| async move {
        Operator::new(link, security).drain(clerk, true).await;
    });
    if !run.until("a node joins", STEP, |run| root(run).joining.is_some()) {
        return false;
    }
    let first = root(run).joining.expect("it was waited for");
    let [one, other] = [minister, first].map(|id| run.world.number(id).expect("a node"));
    run.world.network.cut(one, other);
    run.world.network.cut(other, one);
    run.until("another node is a member", 2 * STEP, |run| {
        [clerk, first].iter().all(|id| !root(run).members.contains(id))
    })
}

/// Time for which the clients are cut off, in milliseconds: longer than a session and a report last.
const CUT: u64 = 8_000;

/// The history counts no client as stopped, so none may lose its session with its locks and kept data.
pub fn clients_cut_off(run: &mut Run) -> bool {
    let Some(clients) = run.begin_work() else { return false };
    let minister = |run: &Run| root(run).minister.expect("it is served");
    let master = |run: &Run| {
        let objects = run.shared.with(|history| Vec::from_iter(history.files.being_written()));
        let pgs = objects.into_iter().map(|object| run.map().pools.group_of(object));
        let mut masters = pgs.filter_map(|pg| Some(run.map().pgs.get(pg)?.master));
        masters.find(|node| run.map().ministries.values().all(|of| of.minister != Some(*node)))
    };
    run.steps(2_000)
        && cut_clients(run, &clients, minister(run))
        && run.until("a file is written", STEP, |run| master(run).is_some())
        && cut_clients(run, &clients, master(run).expect("it was waited for"))
        && run.end_work()
}

fn cut_clients(run: &mut Run, clients: &[HostId], id: NodeId) -> bool {
    let node = run.world.number(id).expect("a node");
    let links = || clients.iter().flat_map(|client| [(*client, node), (node, *client)]);
    let is_master = |run: &Run| run.map().pgs.groups.iter().any(|group| group.master == id);
    links().for_each(|(from, to)| run.world.network.cut(from, to));
    if !run.until("the roles move", 4_000, |run| root(run).minister != Some(id) && !is_master(run))
    {
        return false;
    }
    let progress = |run: &Run| run.shared.with(|history| history.files.counts.syncs);
    let (before, version) = (progress(run), run.map().version);
    let is_well = run.steps(CUT);
    if progress(run) == before || run.map().version != version {
        trace::breach("the clients do not go on, or the roles move again");
    }
    links().for_each(|(from, to)| run.world.network.heal(from, to));
    is_well && run.until("it is master again", STEP, is_master) && run.steps(2_000)
}

/// Number and size of the files that fill the disks.
const FILES: (u8, usize) = (200, 16 << 10);

pub fn full_disk(run: &mut Run) -> bool {
    if !run.come_up() || !run.client("fill", fill, 2 * STEP) {
        return false;
    }
    let disk = run.world.disk(1).clone();
    let usage = || disk.usage().expect("a disk in memory answers");
    let used = usage().total - usage().free;
    disk.set_capacity(Some(used + used / 10));
    let has_less = |_: &Run| usage().total - usage().free + FILES.1 as u64 <= used;
    // Computing the usage visits all files.
    run.until("the disk is relieved", STEP, |run| {
        run.world.tick().is_multiple_of(500) && has_less(run)
    }) && run.client("read", read, STEP)
}

async fn fill(shared: Shared, link: Link, security: Arc<Security>, mut rng: SmallRng) {
    let client = connect(link, security, &mut rng).await;
    for number in 0..FILES.0 {
        let (name, content) = (number.to_string(), Bytes::from(vec![number; FILES.1]));
        client
            .put(&me(), InodeId::ROOT, name.as_bytes(), 0o644, content)
            .await
            .expect("the disks have room");
    }
    client.shutdown().await.ok();
    shared.works(false);
}

async fn read(shared: Shared, link: Link, security: Arc<Security>, mut rng: SmallRng) {
    let client = connect(link, security, &mut rng).await;
    for number in 0..FILES.0 {
        let content = client.get(&me(), InodeId::ROOT, number.to_string().as_bytes()).await;
        if !content.is_ok_and(|(_, content)| content == vec![number; FILES.1]) {
            trace::breach(format_args!("file {number} has lost its content"));
        }
    }
    client.shutdown().await.ok();
    shared.works(false);
}
