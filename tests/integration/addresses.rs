//! Host names, and nodes that change their addresses.

use std::fs;

use ministry_tests::{Cluster, Plan, Program, wait};

use crate::MINUTE;

const NODES: usize = 3;

/// Waits until the president has all nodes alive at these addresses.
fn wait_for_nodes(cluster: &Cluster, addresses: &[String]) {
    wait::until_true(MINUTE, "the nodes are at their addresses", || {
        let status = cluster.json(&["status", "--address", &addresses[0]]);
        status["president"] == status["answered_by"]
            && status["nodes"].as_array().unwrap().iter().all(|node| {
                node["condition"] == "alive"
                    && node["address"] == addresses[cluster.node_of(node["node"].as_str().unwrap())]
            })
    });
}

/// Reads the file of the round before, and writes one that needs the storage nodes.
fn use_mount(cluster: &Cluster, round: u8) {
    let (path, content) = (cluster.mount(0).join("file"), |round| vec![round; 100_000]);
    assert!(round == 0 || fs::read(&path).unwrap() == content(round - 1));
    fs::write(&path, content(round)).unwrap();
    fs::File::open(&path).unwrap().sync_all().unwrap();
}

fn stop_and_move(cluster: &mut Cluster, addresses: &[String]) {
    cluster.kill_all(false);
    for (node, address) in addresses.iter().enumerate() {
        cluster.set(node, "listen", &format!("'{address}'"));
    }
}

#[test]
fn a_cluster_recovers_after_all_ports_have_changed() {
    let mut cluster = Cluster::with(Plan { nodes: NODES, ..Plan::default() });
    use_mount(&cluster, 0);
    wait::until_true(MINUTE, "all nodes know that all are electors", || {
        (0..NODES).all(|node| {
            let events =
                cluster.ctl(&["events", "--json", "--address", &cluster.ports().node(node)]).ok();
            let names_all =
                |line: &str| (0..NODES).all(|node| line.contains(&cluster.id(node)[..8]));
            events.lines().any(|line| line.contains("the electors are") && names_all(line))
        })
    });
    let mut new = Vec::from_iter((0..NODES).map(|node| cluster.ports().spare(node)));
    (0..NODES).for_each(|node| cluster.stop_node(node));
    stop_and_move(&mut cluster, &new);
    (0..NODES).for_each(|node| cluster.spawn_node(node));
    for address in &new {
        let status = wait::until(MINUTE, "the node knows no president", || {
            Some(cluster.ctl(&["status", "--address", address]).run().out)
                .filter(|out| out.contains("no president"))
        });
        assert!(status.contains("1 of 3 answer") && status.contains("no majority"), "{status}");
        let doctor = cluster.ctl(&["doctor", "--address", address]).run();
        assert!(
            doctor.out.contains("ministryctl node introduce") && doctor.out.contains(address),
            "{doctor}"
        );
        assert!(!doctor.out.contains("--lost"), "{doctor}");
    }
    let lost = cluster.ctl(&["doctor", "--timeout", "100ms"]).run();
    assert!(lost.err.contains("node introduce"), "{lost}");
    cluster.ctl(&["--timeout", "60s", "node", "introduce"]).args(&new).ok();
    cluster.wait_until_serving();
    fs::write(cluster.top().join("clients/client-0/addresses"), &new[0]).unwrap();
    use_mount(&cluster, 1);

    // Nodes that exchange their ports need no help.
    new.rotate_left(1);
    stop_and_move(&mut cluster, &new);
    cluster.start_all();
    wait_for_nodes(&cluster, &new);
    use_mount(&cluster, 2);

    // One common seed is enough.
    let old = Vec::from_iter((0..NODES).map(|node| cluster.ports().node(node)));
    stop_and_move(&mut cluster, &old);
    for node in 0..NODES {
        fs::write(cluster.data(node).join("addresses"), &old[0]).unwrap();
        cluster.spawn_node(node);
    }
    wait_for_nodes(&cluster, &old);
}

#[test]
fn host_names_work_everywhere_and_follow_the_machines() {
    let mut cluster = Cluster::bare();
    // Only in the mount namespace of this test. No name server is asked.
    let scratch = cluster.scratch();
    let set_hosts = |network: u8| {
        let lines = (0..NODES).map(|node| format!("127.0.{network}.1{node} n{node}.test\n"));
        fs::write(scratch.join("hosts"), String::from_iter(lines)).unwrap();
    };
    set_hosts(1);
    fs::write(scratch.join("nsswitch.conf"), "hosts: files\n").unwrap();
    Program::script("for f in hosts nsswitch.conf; do mount --bind $f /etc/$f; done")
        .dir(&scratch)
        .ok();

    let named = |node, address: String| address.replace("127.0.0.1", &format!("n{node}.test"));
    let names = Vec::from_iter((0..NODES).map(|node| named(node, cluster.ports().node(node))));
    for (node, name) in names.iter().enumerate() {
        let command = match node {
            0 => cluster.ctl(&["network", "create"]),
            _ => {
                let token =
                    cluster.ctl(&["--timeout", "1m30s", "invite", "--node", "--for", "2min"]).ok();
                cluster.ministryd(&["join", token.trim()])
            }
        };
        let metrics = named(node, cluster.ports().metrics(node));
        command
            .args(["--listen", name, "--metrics", &metrics, "--data"])
            .arg(cluster.data(node))
            .ok();
        cluster.set(node, "recovery.move_data_after", "'10m'");
        cluster.spawn_node(node);
    }
    cluster.wait_until_serving();
    cluster
        .add_mount_with(&format!("cache_size=1G,metrics={}", named(0, cluster.ports().spare(0))));
    use_mount(&cluster, 0);
    let token = cluster.ctl(&["invite", "--client"]).ok();
    let targets = cluster.ctl(&["monitoring", "targets"]).ok();
    assert!(targets.contains(&named(2, cluster.ports().metrics(2))), "{targets}");

    cluster.kill_all(false);
    let unknown =
        cluster.ministryd(&["run", "--listen", "typo.test:1", "--data"]).arg(cluster.data(0)).run();
    assert!(unknown.err.contains("cannot resolve typo.test:1"), "{unknown}");
    set_hosts(2);
    cluster.start_all();
    wait_for_nodes(&cluster, &names);
    use_mount(&cluster, 1);

    cluster.ctl(&["client", "join", token.trim(), "--identity", "late"]).dir(&scratch).ok();
    fs::create_dir(scratch.join("m")).unwrap();
    // Only a client that has reached the minister knows that the directory is missing.
    let source = format!("typo.test:1,{}:/missing", names[1]);
    let mount = cluster
        .plain_ctl()
        .args(["mount", &source, "m", "--foreground", "--identity", "late"])
        .dir(&scratch)
        .run();
    assert!(mount.err.contains("there is no directory /missing"), "{mount}");
}
