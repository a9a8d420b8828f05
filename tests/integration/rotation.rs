//! The authority is replaced, planned or after a theft.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, UNIX_EPOCH};

use ministry_roles_node::government::GovernmentMachine;
use ministry_storage::RocksKv;
use ministry_tests::hold::Hold;
use ministry_tests::load::{Kind, Load};
use ministry_tests::{Cluster, Ended, Plan, Program, wait};
use ministry_transport::{Authority, Identity, PrivateKey, Role};
use serde_json::Value;

use crate::{MINUTE, text};

fn rotate(cluster: &Cluster) -> Value {
    cluster.json(&["authority", "rotate", "--yes", "--wait"])
}

/// Returns the hash of the first authority that a folder trusts.
fn trusted(folder: &Path, role: Role) -> String {
    let hash = Identity::load(folder, role).unwrap().authority_hash();
    hash.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn id(folder: &Path, role: Role) -> String {
    Identity::load(folder, role).unwrap().peer().subject.id()
}

/// Lists the top directory as a client.
fn list(cluster: &Cluster, folder: &Path) -> Ended {
    cluster.plain_ctl().args(["--timeout", "3s", "ls", "/", "--identity", text(folder)]).run()
}

/// Asks for a certificate, which tells why it is refused.
fn renew(cluster: &Cluster, folder: &Path, role: Role) -> Program {
    let flag = if role == Role::Operator { "--admin" } else { "--identity" };
    cluster.plain_ctl().args([role.name(), "renew", flag, text(folder)])
}

/// Reads the authority from the data folder of a stopped node.
fn authority_in(folder: &Path) -> Authority {
    let state =
        GovernmentMachine::open(Arc::new(RocksKv::open(&folder.join("state")).unwrap())).unwrap();
    Authority::from_pem(state.government().authority()).unwrap()
}

/// Makes credentials with a stolen key. `key`: a folder with a client's key to use.
fn forge(cluster: &Cluster, stolen: &Authority, role: Role, key: Option<&Path>) -> PathBuf {
    let key = key
        .map_or_else(PrivateKey::generate, |folder| PrivateKey::load(folder, Role::Client))
        .unwrap();
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let signed = stolen.sign(key.public(), role, now, Duration::from_hours(24)).unwrap();
    let folder = cluster.scratch().join(signed.subject.to_string());
    Identity::new(key, &signed.pem, &stolen.certificate_pem()).unwrap().save(&folder).unwrap();
    let addresses = ministry_types::settings::ADDRESSES_FILE;
    fs::copy(cluster.top().join("admin").join(addresses), folder.join(addresses)).unwrap();
    folder
}

#[test]
fn two_rotations_fail_no_call_and_those_who_missed_both_come_back() {
    let mut cluster = Cluster::with(Plan { nodes: 4, mounts: 0, ..Plan::default() });
    let writer = cluster.add_limited_mount(&["--map-uids", "0:0:65536"]);
    let (top, laptop) = (cluster.mount(writer).to_owned(), cluster.new_client("laptop"));
    let locked = File::create_new(top.join("locked")).unwrap();
    locked.lock().unwrap();
    let absent = (0..4).find(|node| !cluster.members(1).contains(node)).unwrap();
    cluster.stop_node(absent);
    let mut load =
        Load::new(1, &[(Kind::Small, "small"), (Kind::Large, "large"), (Kind::Overwrite, "over")]);
    load.prepare(&top);
    let running = load.start(&top);

    rotate(&cluster);
    let late = cluster.add_node();
    let hash = rotate(&cluster)["hash"].clone();
    running.wait_until_all_go_on(MINUTE);
    cluster.start_all();
    for node in 0..cluster.nodes() {
        let folder = cluster.data(node).join("identity");
        wait::until_true(MINUTE, "the node has saved it", || trusted(&folder, Role::Node) == hash);
    }
    // Only new connections show the new certificates.
    for node in (0..cluster.nodes()).filter(|node| *node != late) {
        cluster.wait_until_healthy();
        cluster.stop_node(node);
        cluster.start_all();
        running.wait_until_all_go_on(MINUTE);
    }
    let mut load = running.stop();
    let reader = cluster.add_mount_with("cache=none");
    load.verify(cluster.mount(reader));
    assert!(File::open(cluster.mount(reader).join("locked")).unwrap().try_lock().is_err());

    let behind = || cluster.json(&["authority", "status"])["machines"].as_array().unwrap().clone();
    wait::until_true(3 * MINUTE, "the mount has followed", || behind().len() == 1);
    assert_eq!(behind()[0]["id"], id(&laptop, Role::Client));
    assert_eq!(trusted(&cluster.top().join("clients/client-0"), Role::Client), hash);
    assert!(list(&cluster, &laptop).out.contains("locked"));
    renew(&cluster, &laptop, Role::Client).ok();
    assert_eq!(trusted(&laptop, Role::Client), hash);
    wait::until_true(MINUTE, "the register knows", || behind().is_empty());
}

#[test]
fn a_node_that_missed_two_rotations_returns_under_a_president_that_has_joined_since() {
    let mut cluster = Cluster::with(Plan { nodes: 4, mounts: 0, ..Plan::default() });
    let is_elector = |cluster: &Cluster, node| {
        let status = cluster.json(&["status"]);
        let mut all = status["nodes"].as_array().unwrap().iter();
        all.any(|of| of["node"] == cluster.id(node) && of["elector"] == true)
    };
    cluster.wait_until_healthy();
    let absent = (0..4).find(|node| !is_elector(&cluster, *node)).unwrap();
    cluster.stop_node(absent);
    rotate(&cluster);
    let late = cluster.add_node();
    let hash = rotate(&cluster)["hash"].clone();
    // A president would pass its office to an elector that reaches more nodes. So all are new.
    let late = [late, cluster.add_node(), cluster.add_node()];
    for old in (0..4).filter(|node| *node != absent) {
        cluster.ctl(&["node", "drain", cluster.id(old)]).ok();
    }
    wait::until_true(2 * MINUTE, "only the new nodes govern", || {
        (0..cluster.nodes()).all(|node| is_elector(&cluster, node) == late.contains(&node))
            && late.contains(&cluster.president())
    });
    cluster.spawn_node(absent);
    let folder = cluster.data(absent).join("identity");
    wait::until_true(MINUTE, "the node has followed", || trusted(&folder, Role::Node) == hash);
}

#[test]
fn an_operator_is_in_the_register_for_its_first_request() {
    let mut cluster =
        Cluster::with(Plan { nodes: 3, mounts: 0, hold_points: true, ..Plan::default() });
    cluster.stop_node(0);
    let authority = authority_in(&cluster.data(0));
    cluster.start_all();
    cluster.wait_until_healthy();
    let _reports = Hold::at_nodes(cluster.top(), "contacts");
    // Like the first operator of a cluster, these have a certificate without having used a token.
    let [listing, rotating] = [(); 2].map(|()| forge(&cluster, &authority, Role::Operator, None));

    let ctl = |folder: &Path| cluster.plain_ctl().args(["--admin", text(folder)]);
    let listed = ctl(&listing).args(["operator", "list"]).ok();
    assert!(listed.contains(&id(&listing, Role::Operator)), "{listed}");
    ctl(&rotating).args(["authority", "rotate", "--yes"]).ok();
}

#[test]
fn a_machine_that_cannot_save_the_new_authority_stays_outdated() {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    cluster.add_limited_mount(&["--name", "secret"]);
    let folder = cluster.top().join("clients/client-0");
    Program::new("mount").arg("--bind").args(["-o", "ro"]).arg(&folder).arg(&folder).ok();
    rotate(&cluster);
    wait::until_true(3 * MINUTE, "the mount has tried", || {
        fs::read_to_string(cluster.top().join("log/mount-0.log"))
            .unwrap()
            .contains("cannot renew the certificate")
    });
    // Only new connections show its certificate.
    cluster.kill_all(false);
    cluster.start_all();
    fs::write(cluster.mount(0).join("file"), "text").unwrap();
    cluster.wait_until_healthy();
    // Sleep: the president has time to take the reconnected mount for renewed, which would be wrong.
    sleep(Duration::from_secs(2));
    let machines = cluster.json(&["authority", "status"])["machines"].take();
    Program::new("umount").arg(&folder).ok();
    assert!(machines[0]["name"] == "secret" && machines[0]["state"] == "outdated", "{machines}");
}

#[test]
fn after_a_theft_nothing_from_the_stolen_folder_is_admitted() {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    let [laptop, doubted] = ["laptop", "doubted"].map(|name| cluster.new_client(name));
    let token = cluster.ctl(&["invite", "--operator"]).ok();
    let victim = (cluster.president() + 1) % 3;
    let folder = cluster.data(victim);
    cluster.wait_until_healthy();
    cluster.stop_node(victim);
    let stolen = authority_in(&folder);
    let early = forge(&cluster, &stolen, Role::Operator, None);
    cluster.plain_ctl().args(["--admin", text(&early), "status"]).ok();
    wait::until_true(MINUTE, "the thief is in the register", || {
        cluster.ctl(&["operator", "list"]).ok().contains(&id(&early, Role::Operator))
    });

    let of = |node| {
        cluster.ctl(&[
            "authority",
            "rotate",
            "--since",
            "1h",
            "--wait",
            "--stolen",
            cluster.id(node),
        ])
    };
    let other = (0..3).find(|node| ![victim, cluster.president()].contains(node)).unwrap();
    wait::until_true(MINUTE, "it keeps the majority", || {
        of(other).fails().err.contains("no majority")
    });
    assert!(of(victim).arg("--yes").fails().err.contains("would lock out"));
    let mut kept = Vec::from_iter(
        (0..3).filter(|node| *node != victim).map(|node| cluster.id(node).to_owned()),
    );
    kept.extend([id(&cluster.top().join("admin"), Role::Operator), id(&laptop, Role::Client)]);
    let order = || of(victim).args(kept.iter().map(|id| format!("--keep={id}")));
    let unconfirmed = order().fails();
    assert_eq!(unconfirmed.err.matches("will be blocked").count(), 2, "{unconfirmed}");
    assert_eq!(cluster.json(&["authority", "status"])["rotations"], 0);
    order().arg("--yes").ok();

    let forged = [
        (early, Role::Operator),
        (forge(&cluster, &stolen, Role::Operator, None), Role::Operator),
        (forge(&cluster, &stolen, Role::Client, None), Role::Client),
        (forge(&cluster, &stolen, Role::Operator, Some(&laptop)), Role::Operator),
        (doubted.clone(), Role::Client),
    ];
    for (folder, role) in &forged {
        let refusal = renew(&cluster, folder, *role).fails();
        assert!(refusal.err.contains("unknown or blocked"), "{refusal}");
    }
    assert!(!list(&cluster, &forged[2].0).status.success());
    let blocked = cluster
        .plain_ctl()
        .args(["--timeout", "2s", "--admin", text(&forged[0].0), "status"])
        .fails();
    assert!(blocked.err.contains("certificate admit"), "{blocked}");
    let as_client =
        cluster.ctl(&["certificate", "admit", &id(&forged[0].0, Role::Operator)]).fails();
    assert!(as_client.err.contains("add --operator"), "{as_client}");
    let as_node = cluster.plain_ctl().args([
        "--timeout",
        "3s",
        "invite",
        "--operator",
        "--data",
        text(&folder),
    ]);
    let refusal = as_node.args(["--address", &cluster.ports().node(other)]).fails();
    assert!(refusal.err.contains("revoked"), "{refusal}");
    cluster
        .plain_ctl()
        .args(["operator", "join", token.trim(), "--admin", text(&cluster.scratch().join("late"))])
        .fails();
    let status = cluster.json(&["authority", "status"]);
    let mut states = Vec::from_iter(
        status["machines"].as_array().unwrap().iter().map(|of| of["state"].as_str().unwrap()),
    );
    states.sort_unstable();
    assert_eq!(states, ["blocked", "blocked", "outdated", "unknown", "unknown", "unknown"]);

    let check = cluster.ctl(&["doctor"]).ok();
    assert!(check.contains("all calls fail: their certificates are refused"), "{check}");
    // A node that joins now learns of the stolen authority only from the log.
    let new = cluster.add_node();
    let at_new = ["--timeout", "3s", "--address", &cluster.ports().node(new)];
    renew(&cluster, &forged[1].0, Role::Operator).args(at_new).fails();

    assert!(cluster.ctl(&["doctor"]).ok().contains("still trust the authority"));
    renew(&cluster, &laptop, Role::Client).args(["--authority", &"0".repeat(64)]).fails();
    assert_ne!(trusted(&laptop, Role::Client), status["hash"]);
    renew(&cluster, &laptop, Role::Client)
        .args(["--authority", status["hash"].as_str().unwrap()])
        .ok();
    wait::until_true(MINUTE, "doctor is content", || {
        !cluster.ctl(&["doctor"]).ok().contains("still trust")
    });
    cluster.ctl(&["certificate", "admit", &id(&doubted, Role::Client)]).ok();
    wait::until_true(MINUTE, "it is admitted", || list(&cluster, &doubted).status.success());

    // The thief runs the stolen node where it learns nothing of its revocation.
    let [unrenewed, renewed] = [&forged[2].0, &laptop].map(|folder| {
        renew(&cluster, folder, Role::Client).args(["--address", &cluster.ports().node(victim)])
    });
    cluster.kill_all(false);
    cluster.spawn_node(victim);
    wait::until_true(MINUTE, "it is not trusted", || {
        renewed.fails().err.contains("another authority")
    });
    assert!(!unrenewed.run().err.contains("another authority"));
}

#[test]
fn the_disk_of_a_removed_node_is_named_by_the_digits_that_the_history_shows() {
    let mut cluster = Cluster::with(Plan { nodes: 4, mounts: 0, ..Plan::default() });
    let gone = (0..4).find(|node| *node != cluster.president()).unwrap();
    let whole = cluster.id(gone).to_owned();
    cluster.ctl(&["node", "drain", &whole, "--wait"]).ok();
    cluster.kill_node(gone);
    cluster.ctl(&["node", "remove", &whole]).run();
    wait::until_true(MINUTE, "it is removed", || {
        !cluster.ctl(&["node", "list"]).ok().contains(&whole[..8])
    });
    cluster
        .ctl(&["authority", "rotate", "--yes", "--wait", "--since", "1ms", "--stolen", &whole[..8]])
        .ok();
    assert!(cluster.ctl(&["events"]).ok().contains(&format!("{} is stolen", &whole[..8])));
}

#[test]
fn a_rotation_is_completed_although_the_president_or_all_nodes_die_at_each_step() {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    let laptop = cluster.new_client("laptop");
    let mut rotations = 0;
    for kills_all in [false, true] {
        for step in ["its tokens are deleted", "it has a new key"] {
            let president = cluster.president();
            cluster.ctl(&["authority", "rotate", "--yes"]).ok();
            rotations += 1;
            wait::until_true(MINUTE, step, || {
                cluster.ctl(&["events", "--json"]).ok().matches(step).count() >= rotations
            });
            if kills_all {
                cluster.kill_all(false)
            } else {
                cluster.kill_node(president)
            }
            cluster.start_all();
            wait::until_true(MINUTE, step, || {
                cluster.json(&["authority", "status"])["rotating"] == false
            });
            cluster.wait_until_healthy();
            assert_eq!(cluster.json(&["authority", "status"])["rotations"], rotations);
        }
    }
    renew(&cluster, &laptop, Role::Client).ok();
    assert_eq!(trusted(&laptop, Role::Client), cluster.json(&["authority", "status"])["hash"]);
}

#[test]
fn a_cluster_outlives_its_first_authority() {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    let (admin, laptop) = (cluster.top().join("admin"), cluster.new_client("laptop"));
    let begin_day = |cluster: &mut Cluster, day| {
        (0..3).for_each(|node| cluster.stop_node(node));
        cluster.set_day(day);
        (0..3).for_each(|node| cluster.spawn_node(node));
    };
    begin_day(&mut cluster, 3_600);
    let first = cluster.data(0).join("identity");
    let is_renewed = || {
        Identity::load(&first, Role::Node).is_ok_and(|of| of.validity().1 == of.authority_until())
    };
    wait::until_true(MINUTE, "the node has renewed its certificate", is_renewed);
    cluster.join_again("operator", &admin).ok();
    assert!(cluster.ctl(&["doctor"]).ok().contains("authority rotate"));
    let hash = rotate(&cluster)["hash"].clone();
    for node in 0..3 {
        let folder = cluster.data(node).join("identity");
        wait::until_true(MINUTE, "the node has saved it", || trusted(&folder, Role::Node) == hash);
    }
    begin_day(&mut cluster, 3_900);
    cluster.wait_until_healthy();
    cluster.join_again("client", &laptop).ok();
    assert!(list(&cluster, &laptop).status.success());
}
