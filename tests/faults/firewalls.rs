//! Mistakes in a network: the cluster stays quiet, and says where they are.

use std::io;
use std::net::{TcpListener, TcpStream};
use std::thread::{self, sleep};
use std::time::Duration;

use ministry_tests::load::{Kind, Load};
use ministry_tests::network::{Host, NODE_PORT};
use ministry_tests::{Cluster, Plan, wait};
use serde_json::Value;

use crate::{GOING_ON, REST};

/// Time in which orders are counted. A flood has a hundred.
const COUNTED: Duration = Duration::from_secs(10);

fn three_hosts(mounts: usize) -> Cluster {
    let cluster = Cluster::with(Plan { nodes: 3, mounts, network: true, ..Plan::default() });
    cluster.wait_until_healthy();
    cluster
}

fn address(node: usize) -> String {
    format!("{}:{NODE_PORT}", Host::Node(node).address())
}

/// Returns the number of entries of the cluster log, which include the orders that were refused.
fn logged(cluster: &Cluster) -> u64 {
    cluster.json(&["status"])["applied"].as_u64().expect("a number")
}

fn assert_quiet(cluster: &Cluster, before: u64, most: u64) {
    // Sleep: this is the period in which orders are counted.
    sleep(COUNTED);
    let orders = logged(cluster) - before;
    println!("{orders} orders");
    assert!(orders <= most, "{orders} orders:\n{}", cluster.ctl(&["events"]).ok());
}

/// Waits until `doctor` asks for a person because of these two nodes, with this cause. Returns all its findings.
fn await_finding(cluster: &Cluster, ends: [usize; 2], cause: &str) -> Vec<Value> {
    wait::until(GOING_ON, "doctor names the link", || {
        let doctor: Value =
            serde_json::from_str(&cluster.ctl(&["doctor", "--json"]).run().out).ok()?;
        let findings = doctor["findings"].as_array().expect("a list").clone();
        let is_wanted = |finding: &Value| {
            let [text, next] =
                ["text", "next"].map(|field| finding[field].as_str().expect("a text"));
            let names = |node: &usize| {
                text.contains(&format!("{} at {}", &cluster.id(*node)[..8], address(*node)))
            };
            finding["urgency"] == "act" && ends.iter().all(names) && next.contains(cause)
        };
        findings.iter().any(is_wanted).then_some(findings)
    })
}

/// Runs a fault beside a writer that uses all masters, and checks that the cluster heals afterwards.
fn beside_a_writer(cluster: &Cluster, fault: impl FnOnce()) {
    let mut load = Load::new(1, &[(Kind::Large, "large")]).synced();
    load.prepare(cluster.mount(0));
    let running = load.start(cluster.mount(0));
    running.slow_down(REST);
    fault();
    running.wait_until_all_go_on(GOING_ON);
    cluster.network().heal();
    running.stop().verify(cluster.mount(0));
    cluster.wait_until_healthy();
}

#[test]
fn a_new_node_with_a_closed_port_is_registered_once() {
    let mut cluster = three_hosts(0);
    cluster.network().close_port(3);
    let before = logged(&cluster);
    let node = cluster.add_node();
    assert_quiet(&cluster, before, 15);
    await_finding(&cluster, [cluster.president(), node], "Probably a firewall closes the port");
    assert!(cluster.log_of(node).contains("its log has not arrived"));
    cluster.network().heal();
    cluster.wait_until_healthy();
}

#[test]
fn a_node_that_cannot_connect_to_others_stays_a_slave() {
    let cluster = three_hosts(1);
    let offices = [cluster.president(), cluster.minister(1)];
    let node = (0..3).find(|node| !offices.contains(node)).expect("a third node");
    let is_master = || {
        cluster.json(&["pgs"])["placement_groups"]
            .as_array()
            .unwrap()
            .iter()
            .any(|group| group["master"] == cluster.id(node))
    };
    assert!(is_master());
    beside_a_writer(&cluster, || {
        let before = logged(&cluster);
        cluster.network().block_outgoing(node);
        assert_quiet(&cluster, before, 30);
        await_finding(&cluster, [node, offices[0]], "Probably a firewall blocks the outgoing");
        assert!(!is_master());
    });
    wait::until_true(GOING_ON, "it is master again", is_master);
}

#[test]
fn a_cut_between_two_nodes_needs_a_person() {
    let cluster = three_hosts(1);
    let president = cluster.president();
    let ends = [1, 2].map(|next| (president + next) % 3);
    beside_a_writer(&cluster, || {
        cluster.network().separate(ends[0], [ends[1]]);
        let findings = await_finding(&cluster, ends, "between these two");
        let lacking = findings
            .iter()
            .find(|finding| finding["text"].as_str().unwrap().contains("lack a replica"));
        assert_eq!(lacking.expect("replicas are missing")["urgency"], "act");
    });
}

#[test]
fn an_operator_s_order_is_logged_only_if_it_changes_something() {
    let cluster = Cluster::light(0);
    let events = |mode: &str| {
        cluster.ctl(&["balance", mode]).ok();
        let events = cluster.json(&["events"]);
        events["events"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|event| event["reason"].as_str().unwrap().starts_with("operator "))
            .count()
    };
    let first = events("off");
    assert_eq!([events("off"), events("advise"), events("off")], [first, first + 1, first + 2]);
}

#[test]
fn a_mount_names_the_advertised_addresses_that_it_does_not_reach() {
    let cluster = three_hosts(0);
    let (network, host, identity) =
        (cluster.network(), Host::Mount(0), cluster.new_client("outside"));
    // It stands for the address of a node in a second network.
    let other = TcpListener::bind("10.0.0.254:7400").unwrap();
    let seed = other.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for outer in other.incoming().flatten() {
            let inner = TcpStream::connect(address(0)).unwrap();
            for (mut from, mut to) in
                [(outer.try_clone().unwrap(), inner.try_clone().unwrap()), (inner, outer)]
            {
                thread::spawn(move || io::copy(&mut from, &mut to));
            }
        }
    });
    network.separate(host, 0..3);
    let mount = cluster.plain_ctl().args([
        "mount",
        "--foreground",
        "--timeout=5s",
        "--address",
        &seed,
        "--identity",
    ]);
    let ended = network.on(host, mount.arg(identity).arg(cluster.scratch())).fails();
    let expected = format!("this machine does not reach {}", [0, 1, 2].map(address).join(", "));
    assert!(ended.status.code() == Some(3) && ended.err.contains(&expected), "{ended}");
}

#[test]
fn a_running_mount_logs_the_address_that_it_does_not_reach() {
    let mut cluster = three_hosts(1);
    let (minister, log) =
        (cluster.minister(1), cluster.mount_process(0).process().log().to_owned());
    cluster.network().separate(Host::Mount(0), [minister]);
    std::fs::File::create(cluster.mount(0).join("file")).unwrap().sync_all().unwrap();
    wait::until_true(GOING_ON, "the log names the address", || {
        let is_wanted = |line: &str| {
            line.contains("does not reach the node") && line.contains(&address(minister))
        };
        std::fs::read_to_string(&log).unwrap().lines().any(is_wanted)
    });
    cluster.network().heal();
}
