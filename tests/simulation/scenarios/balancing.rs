//! The president balances a modelled load. One minister has time for one of three busy directories, so it takes two splits.

use std::time::Duration;

use futures::future::try_join_all;
use ministry_client::Client;
use ministry_types::balance::BalanceOrder;
use ministry_types::load::Permille;
use ministry_types::operations::SetAttributes;
use ministry_types::{FsError, InodeId, LogIndex};
use tokio::time::{MissedTickBehavior, interval};

use super::programs::{
    Signal, kill_nodes, mkdir, operate, president, recover, start, until_migrated, until_working,
};
use crate::clients::me;
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

/// Time between two changes of each directory.
const PERIOD: Duration = Duration::from_millis(200);
/// Modelled cost of a change: a directory takes 60 % of a node.
const COST: Duration = Duration::from_millis(120);
/// The default limit of a node.
const OVERLOADED: Permille = 850;
/// Time without further orders after one, in milliseconds. A new president that did not know it would split sooner.
const REST: u64 = 25_000;
/// Time for which a split can wait for the restarted node, in milliseconds.
const PROBATION: u64 = 60_000;
/// Timeout of an order that is due, in milliseconds.
const DUE: u64 = 25_000;

pub fn play(run: &mut Run) -> bool {
    run.world.costs.write = COST;
    // A rest goes by the wall clocks, which may differ by more than this short one.
    (0..node_count()).for_each(|node| run.world.set_clock(node, 0));
    if !run.come_up() {
        return false;
    }
    operate(run, |operator| async move {
        let limits = [("overloaded-for", 5_000), ("rest", REST), ("merge-after", REST)];
        let limits = limits
            .map(|(name, time)| format!("{name}={}s", time / 1_000).parse().expect("a limit"));
        assert!(operator.set_balance(&BalanceOrder::SetLimits(limits.into())).await);
    });
    let has_ended = Signal::default();
    start(run, "load", {
        let has_ended = has_ended.clone();
        |client| async move {
            try_join_all(["a", "b", "c"].map(|name| load(&client, name, &has_ended))).await?;
            Ok(client)
        }
    });
    let is_balanced =
        until_ministries(run, 2, DUE) && waits_after_a_new_president(run) && rests(run);
    has_ended.set();
    is_balanced && until_ministries(run, 1, 2 * (REST + DUE)) && recover(run) && has_reasons(run)
}

async fn load(client: &Client, name: &str, has_ended: &Signal) -> Result<(), FsError> {
    let directory = mkdir(client, InodeId::ROOT, name).await?;
    let mut ticks = interval(PERIOD);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    for uid in (0..u32::MAX).take_while(|_| !has_ended.is_set()) {
        let set = SetAttributes { uid: Some(uid), ..SetAttributes::default() };
        client.setattr(&me(), directory, set).await?;
        ticks.tick().await;
    }
    Ok(())
}

fn until_ministries(run: &mut Run, count: usize, limit: u64) -> bool {
    run.until(&format!("{count} ministries"), limit, |run| run.map().ministries.len() == count)
        && until_migrated(run)
}

fn waits_after_a_new_president(run: &mut Run) -> bool {
    let (ended, node) = (run.world.tick(), president(run).expect("it has given an order"));
    if !kill_nodes(run, node..node + 1)
        || !run.until("a second split", PROBATION + DUE, |run| !run.routing().migrations.is_empty())
    {
        return false;
    }
    // The order had its time a moment before it was applied.
    if run.world.tick() + 100 < ended + REST {
        trace::breach("the new president has not waited");
    }
    until_ministries(run, 3, 1)
}

/// Under the same load, no node is overloaded any more, and no ministry changes after the waiting time.
fn rests(run: &mut Run) -> bool {
    let before = run.map().ministries.clone();
    let is_sound = run.steps(REST + 10_000);
    let loads = Vec::from_iter((0..node_count()).filter_map(|node| run.world.utilization(node)));
    if loads.iter().any(|load| *load > OVERLOADED)
        || loads.iter().sum::<Permille>() < 2 * OVERLOADED
    {
        trace::breach(format_args!("the nodes have the loads {loads:?}"));
    }
    if run.map().ministries != before {
        trace::breach(format_args!("{before:?} has become {:?}", run.map().ministries));
    }
    is_sound
}

fn has_reasons(run: &mut Run) -> bool {
    let (shared, node) = (run.shared.clone(), president(run).expect("it has given an order"));
    shared.works(true);
    operate(run, move |operator| async move {
        let mut events = operator.events(node, LogIndex(0)).await.expect("it answers");
        events.retain(|event| ["split", "move", "merge"].contains(&event.order.as_str()));
        let orders = Vec::from_iter(events.iter().map(|event| event.order.as_str()));
        if orders != ["split", "split", "merge", "merge"]
            || events.iter().any(|event| !event.reason.contains("predicted"))
        {
            trace::breach(format_args!("the orders were {events:?}"));
        }
        shared.works(false);
    });
    until_working(run, 0)
}
