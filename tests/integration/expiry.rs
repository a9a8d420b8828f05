//! Certificates renew themselves. Where they cannot, the advice is safe, and following it works.

use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use ministry_storage::RocksKv;
use ministry_tests::{Cluster, Ended, Plan, Program, sandbox, wait};
use ministry_transport::{Authority, Identity, PrivateKey, Role};
use ministry_types::settings::{FOUNDING_FILE, FoundingFile};

use crate::{MINUTE, text};

const DAY: u64 = 24 * 3600;

fn now() -> u64 {
    UNIX_EPOCH.elapsed().unwrap().as_secs()
}

/// Replaces the certificate in a folder by one that is valid for a day from `start`.
fn redate(folder: &Path, role: Role, authority: &Authority, start: u64) {
    let key = PrivateKey::load_or_create(folder, role).unwrap();
    let signed = authority.sign(key.public(), role, start, Duration::from_secs(DAY)).unwrap();
    let old = Identity::load(folder, role).unwrap();
    old.renewed(&signed.pem, &old.authority_pem()).unwrap().save(folder).unwrap();
}

fn advises(ended: &Ended, advice: &str) {
    for wanted in ["clock", advice] {
        assert!(ended.err.contains(wanted), "'{wanted}' is missing: {ended}");
    }
    for wrong in ["empty", "renew it", "join again"] {
        assert!(!ended.err.contains(wrong), "{ended}");
    }
}

/// Returns the day, counted from today, on which the certificate in a folder expires.
fn last_day(folder: &Path, role: Role) -> u64 {
    (Identity::load(folder, role).unwrap().validity().1 - now() + DAY / 2) / DAY
}

fn await_renewal(folder: &Path, role: Role, day: u64) {
    wait::until_true(MINUTE, &format!("{folder:?} is renewed"), || last_day(folder, role) == day);
}

fn after_three_years_off(cluster: &mut Cluster, admin: &Path, client: &Path) {
    let revoked = [Role::Client, Role::Operator].map(|role| {
        let folder = cluster.scratch().join(role.name());
        let flag = if role == Role::Operator { "--admin" } else { "--identity" };
        let token = cluster.ctl(&["invite", &format!("--{role}")]).ok();
        cluster.plain_ctl().args([role.name(), "join", token.trim(), flag, text(&folder)]).ok();
        let id = Identity::load(&folder, role).unwrap().peer().client().unwrap();
        cluster.ctl(&[role.name(), "revoke", &id.to_string()]).ok();
        (role, folder)
    });
    cluster.kill_all(true);
    // As if node 2 had never flushed its state, so that only its log has the authority's key.
    let state = cluster.data(2).join("state");
    fs::remove_dir_all(&state).unwrap();
    drop(RocksKv::open(&state).unwrap());
    cluster.set_day(1100);
    let checked = cluster.ministryd(&["check", "--data"]).arg(cluster.data(0)).ok();
    assert!(checked.contains("the next start renews it"), "{checked}");
    (0..3).for_each(|node| cluster.spawn_node(node));
    (0..3).for_each(|node| await_renewal(&cluster.data(node).join("identity"), Role::Node, 1830));
    advises(&cluster.ctl(&["status"]).fails(), "ministryctl invite --operator --data");
    cluster.join_again("operator", admin).ok();
    cluster.join_again("client", client).ok();
    for (role, folder) in revoked {
        let ended = cluster.join_again(role.name(), &folder).fails();
        assert!(ended.err.contains("is revoked"), "{ended}");
        assert_eq!(last_day(&folder, role), 730);
    }
    cluster.add_mount();
    assert_eq!(fs::read(cluster.mount(0).join("file")).unwrap(), b"kept");
}

fn while_running(cluster: &mut Cluster, admin: &Path, client: &Path) {
    let [unused, revoked] = ["unused", "revoked"].map(|name| cluster.new_client(name));
    let id = Identity::load(&revoked, Role::Client).unwrap().peer().client().unwrap();
    cluster.ctl(&["client", "revoke", &id.to_string()]).ok();
    cluster.set_day(1800);
    (0..3).for_each(|node| await_renewal(&cluster.data(node).join("identity"), Role::Node, 2530));
    await_renewal(client, Role::Client, 2530);
    cluster.ctl(&["client", "renew", "--identity", text(&unused)]).ok();
    cluster.ctl(&["client", "renew", "--identity", text(&revoked)]).fails();
    assert_eq!([unused, revoked].map(|folder| last_day(&folder, Role::Client)), [2530, 1830]);

    Program::new("mount").args(["--bind", "-r", text(admin), text(admin)]).ok();
    let found = cluster.ctl(&["doctor"]).ok();
    assert!(found.contains("your certificate expires in"), "{found}");
    assert!(cluster.ctl(&["operator", "renew"]).fails().err.contains("Read-only"));
    sandbox::detach(admin);
    assert!(!cluster.ctl(&["doctor"]).ok().contains("certificate"));
    assert_eq!(last_day(admin, Role::Operator), 2530);

    // The certificates with which the mount and node 2 have started are now expired.
    cluster.set_day(1900);
    (0..2).for_each(|node| cluster.kill_node(node));
    cluster.start_nodes([0]);
    cluster.wait_until_serving();
    cluster.kill_node(2);
    cluster.start_nodes([1]);
    Program::script("touch later; sync later").dir(cluster.mount(0)).ok();
}

#[test]
fn a_cluster_serves_until_its_authority_expires_and_is_rescued_then() {
    sandbox::cover_system_folders();
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    Program::script("printf kept >file; sync file").dir(cluster.mount(0)).ok();
    let (admin, client) = (cluster.top().join("admin"), cluster.top().join("clients/client-0"));
    after_three_years_off(&mut cluster, &admin, &client);
    while_running(&mut cluster, &admin, &client);

    cluster.set_day(3600);
    for (node, name) in [(0, "certificate"), (1, "certificate"), (0, "authority")] {
        let left = || cluster.metric(node, &format!("ministry_{name}_remaining_seconds")) as u64;
        wait::until_true(MINUTE, "the metric shows the end", || left().div_ceil(DAY) == 50);
    }
    cluster.join_again("operator", &admin).ok();
    let found = cluster.ctl(&["doctor"]).ok();
    assert!(found.contains("authority and all its certificates expire in 49 days"), "{found}");

    cluster.kill_all(true);
    cluster.set_day(3700);
    let folders = [0, 1, 2].map(|node| cluster.data(node));
    let advice = "keep all data folders: `ministryctl rescue`";
    for command in ["run", "check"] {
        advises(&cluster.ministryd(&[command, "--data", text(&folders[0])]).fails(), advice);
    }
    advises(&cluster.ctl(&["status"]).fails(), advice);
    let target = cluster.scratch().join("rescued");
    cluster.plain_ctl().args(["rescue", "--to", text(&target), "--from"]).args(&folders).ok();
    assert_eq!(fs::read(target.join("file")).unwrap(), b"kept");
}

#[test]
fn operators_and_clients_are_told_how_to_get_valid_credentials() {
    let mut cluster = Cluster::bare();
    let (data, ports) = (cluster.data(0), cluster.ports());
    let create = cluster.ctl(&["network", "create", "--data", text(&data)]);
    create.args(["--listen", &ports.node(0), "--metrics", &ports.metrics(0)]).ok();
    let founding = fs::read_to_string(data.join(FOUNDING_FILE)).unwrap();
    let founding: FoundingFile = toml::from_str(&founding).unwrap();
    let authority = Authority::from_pem(&founding.authority).unwrap();
    // The first node has the authority's key only in that file.
    redate(&data.join("identity"), Role::Node, &authority, now() - 2 * DAY);
    cluster.spawn_node(0);
    let place = cluster.scratch().join("mnt");
    fs::create_dir(&place).unwrap();
    for (role, flag, command) in [
        (Role::Operator, "--admin", &["status"][..]),
        (Role::Client, "--identity", &["mount", "--foreground", text(&place)]),
    ] {
        let name = role.to_string();
        let folder = cluster.scratch().join(&name);
        let token = cluster.ctl(&["--timeout", "60s", "invite", &format!("--{role}")]).ok();
        cluster.plain_ctl().args([&name, "join", token.trim(), flag, text(&folder)]).ok();
        let command = cluster.plain_ctl().args(command);
        let command = command.args([flag, text(&folder), "--timeout", "1s"]);

        redate(&folder, role, &authority, now() - 2 * DAY);
        advises(
            &command.fails(),
            &format!("`ministryctl {role} join TOKEN {flag} {}`", text(&folder)),
        );

        redate(&folder, role, &authority, now() + DAY);
        // On a busy machine, the timeout may come before the answer.
        let ended = wait::until(MINUTE, "a node refuses the certificate", || {
            Some(command.fails()).filter(|ended| ended.err.contains("certificate"))
        });
        advises(&ended, "not valid yet");
        advises(&ended, "keep all data folders");
    }
}
