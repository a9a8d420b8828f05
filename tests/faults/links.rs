//! Links fail: a node is cut from everything, or from some nodes in one or both directions. All
//! processes go on, and no connection is closed.

use std::time::Duration;

use ministry_tests::load::{Kind, Load};
use ministry_tests::{Cluster, Plan, wait};

use crate::{GOING_ON, REST, Seed};

/// How long a link is cut at least.
const CUT: Duration = Duration::from_secs(8);

/// Cuts a node from two others. The node `spared` is none of them.
fn cut_two(cluster: &Cluster, node: usize, spared: usize) {
    let is_other = |other: &usize| ![node, spared].contains(other);
    cluster.network().separate(node, (0..cluster.nodes()).filter(is_other).take(2));
}

#[test]
fn programs_go_on_while_links_are_cut() {
    let mut seed = Seed::of("programs_go_on_while_links_are_cut");
    let plan = Plan { mounts: 2, network: true, ..Plan::default() };
    let cluster = Cluster::with(plan);
    let network = cluster.network();
    let nodes = cluster.nodes();
    let places = [
        (Kind::Small, "small"),
        (Kind::Large, "large"),
        (Kind::Overwrite, "overwrite"),
        (Kind::Append, "append"),
        (Kind::Rename, "rename"),
    ];
    let mut load = Load::new(seed.number, &places);
    load.prepare(cluster.mount(0));
    type Cut = fn(&Cluster, &mut Seed) -> usize;
    let cuts: [(&str, Cut); 6] = [
        ("the minister is cut from everything", |cluster, _| {
            let node = cluster.minister(1);
            cluster.network().isolate(node);
            node
        }),
        ("the president is cut from everything", |cluster, _| {
            let node = cluster.president();
            cluster.network().isolate(node);
            node
        }),
        ("a node reaches no other node, but is reached", |cluster, seed| {
            let node = seed.millis(0..5).as_millis() as usize;
            let others = (0..cluster.nodes()).filter(|other| *other != node);
            cluster.network().cut(others.map(|other| (node, other)));
            node
        }),
        ("a minister and two nodes do not reach each other", |cluster, _| {
            let node = cluster.minister(1);
            cut_two(cluster, node, cluster.president());
            node
        }),
        ("the clients do not reach the minister", |cluster, _| {
            let node = cluster.minister(1);
            cluster.network().cut_from_clients(node);
            node
        }),
        ("the president and two nodes do not reach each other", |cluster, _| {
            let node = cluster.president();
            cut_two(cluster, node, cluster.minister(1));
            node
        }),
    ];
    for (what, cut) in cuts {
        let running = load.start(cluster.mount(0));
        running.wait_until_all_go_on(GOING_ON);
        let node = cut(&cluster, &mut seed);
        running.slow_down(REST);
        // Sleep: the cut outlasts the sessions and the failovers.
        std::thread::sleep(CUT);
        // No program waits for the repair of the link. The simulation limits their pauses.
        running.wait_until_all_go_on(GOING_ON / 2);
        network.heal();
        running.wait_until_all_go_on(GOING_ON);
        load = running.stop();
        let longest =
            places.iter().flat_map(|(_, name)| load.operations(name)).map(|one| one.took());
        let longest = longest.max().unwrap_or_default();
        println!("{what} (node {node} of {nodes}): longest operation {longest:.2?}");
        println!("{}", load.summary());
        load.verify(cluster.mount(1));
        cluster.wait_until_healthy();
    }
}

#[test]
fn the_minister_must_not_stop_while_its_clerks_do_not_reach_each_other() {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, network: true, ..Plan::default() });
    let minister = cluster.minister(1);
    let id = cluster.id(minister).to_owned();
    let ask = |cluster: &Cluster| cluster.ctl(&["node", "ok-to-stop", &id]).run();
    wait::until_true(GOING_ON, "it may stop", || ask(&cluster).status.success());
    cluster.network().cut([((minister + 1) % 3, (minister + 2) % 3)]);
    wait::until_true(GOING_ON, "the link is named", || {
        let answer = ask(&cluster);
        assert!(!answer.status.success(), "{answer}");
        answer.out.contains("does not reach node")
    });
    cluster.assert_all_run();
}
