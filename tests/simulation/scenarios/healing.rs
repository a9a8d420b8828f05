//! Scenarios in which a storage node is brought up to date over a bad link.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::future::join_all;
use ministry_transport::Security;
use ministry_types::InodeId;
use rand::rngs::SmallRng;

use crate::clients::{connect, me};
use crate::history::Shared;
use crate::network::Link;
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

/// Timeout of one step, in milliseconds.
const STEP: u64 = 60_000;
const COPIED: &str = "ministry_storekeeper_copied_bytes_total";
/// 1 Gbit/s.
const LINK_BYTES_PER_MILLISECOND: u64 = 125_000;
/// Less than a chunk, so that one master copies all of it.
const LARGE_BYTES: u64 = 32 << 20;

fn is_whole(run: &Run) -> bool {
    run.map().pgs.groups.iter().all(|group| group.is_whole())
}

pub fn distant(run: &mut Run) -> bool {
    // With the usual delays, a round trip takes 10 ms on average.
    run.world.network.set_round_trip(6);
    if !run.come_up() || !run.client("fill", fill, STEP) {
        return false;
    }
    let object =
        (0..node_count()).flat_map(|node| run.world.objects(node)).next().expect("it is stored");
    let pg = run.map().pools.group_of(object);
    let slave = run.map().pgs.get(pg).and_then(|group| group.slaves().last());
    let node = slave.and_then(|id| run.world.number(id)).expect("it has slaves");
    run.world.crash_node(node, true);
    run.world.replace_data_disk(node);
    run.world.network.limit_rate(node, LINK_BYTES_PER_MILLISECOND);
    if !run.steps(2_000) {
        return false;
    }
    run.world.start_node(node);
    run.world.start_client("load", load);
    let copied = run.counters.one(COPIED);
    let has_copied = |bytes| copied.load(Ordering::Relaxed) >= bytes;
    if !run.until("the copy begins", STEP, |_| has_copied(1 << 20)) {
        return false;
    }
    let (begun, before) = (run.world.tick(), copied.load(Ordering::Relaxed));
    let is_well = run.until("the copy ends", STEP, |_| has_copied(LARGE_BYTES));
    let percent =
        100 * (LARGE_BYTES - before) / (run.world.tick() - begun) / LINK_BYTES_PER_MILLISECOND;
    println!("healing has used {percent} % of the link");
    if percent < 50 {
        trace::breach(format_args!("healing has used only {percent} % of the link"));
    }
    is_well && run.until("the groups are whole", STEP, is_whole)
}

async fn fill(shared: Shared, link: Link, security: Arc<Security>, mut rng: SmallRng) {
    let client = connect(link, security, &mut rng).await;
    let content = Bytes::from(vec![7; LARGE_BYTES as usize]);
    client.put(&me(), InodeId::ROOT, b"large", 0o644, content).await.expect("nothing fails");
    client.shutdown().await.ok();
    shared.works(false);
}

/// Writes small files, so that all nodes let clients go first.
async fn load(link: Link, security: Arc<Security>, mut rng: SmallRng) {
    let client = &connect(link, security, &mut rng).await;
    let writers = (0..8).map(|writer| async move {
        for number in 0..u32::MAX {
            let (name, content) = (format!("{writer}-{number}"), Bytes::from(vec![1; 4_100]));
            client
                .put(&me(), InodeId::ROOT, name.as_bytes(), 0o644, content)
                .await
                .expect("two copies are left");
        }
    });
    join_all(writers).await;
}

pub fn interrupted(run: &mut Run) -> bool {
    if run.begin_work().is_none() || !run.steps(2_000) {
        return false;
    }
    let node = node_count() - 1;
    run.world.crash_node(node, false);
    run.world.replace_data_disk(node);
    if !run.steps(1_000) {
        return false;
    }
    run.world.start_node(node);
    let copied = run.counters.one(COPIED);
    let links = || (0..node).flat_map(|other| [(node, other), (other, node)]);
    for _ in 0..2 {
        let before = copied.load(Ordering::Relaxed);
        if !run.until("it gets data", STEP, |run| {
            copied.load(Ordering::Relaxed) > before || is_whole(run)
        }) {
            return false;
        }
        links().for_each(|(from, to)| run.world.network.cut(from, to));
        if !run.steps(1_000) {
            return false;
        }
        links().for_each(|(from, to)| run.world.network.heal(from, to));
    }
    run.end_work()
}
