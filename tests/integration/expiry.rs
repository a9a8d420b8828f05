//! Certificates that have expired or are not valid yet: the advice is safe, and following it works.

use std::fs;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use ministry_tests::{Cluster, Ended, Plan, sandbox, wait};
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
    for wanted in ["clock", "keep", advice] {
        assert!(ended.err.contains(wanted), "'{wanted}' is missing: {ended}");
    }
    for wrong in ["empty", "renew it", "join again"] {
        assert!(!ended.err.contains(wrong), "{ended}");
    }
}

#[test]
fn expired_nodes_keep_their_folders_and_the_files_are_rescued() {
    sandbox::cover_system_folders();
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let file = cluster.mount(0).join("file");
    fs::write(&file, "kept").unwrap();
    fs::File::open(&file).unwrap().sync_all().unwrap();
    cluster.kill_all(true);
    let folders = [0, 1, 2].map(|node| cluster.data(node));
    // Any authority will do, because a node checks the times first.
    let authority = Authority::create(now()).unwrap();
    for folder in &folders {
        redate(&folder.join("identity"), Role::Node, &authority, now() - 2 * DAY);
    }
    for command in ["run", "check"] {
        let ended = cluster.ministryd(&[command, "--data", text(&folders[0])]).fails();
        advises(&ended, "`ministryctl rescue`");
    }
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
    cluster.start_node(0);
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
        advises(&command.fails(), &format!("`ministryctl {role} join TOKEN {flag} NEW_FOLDER`"));

        redate(&folder, role, &authority, now() + DAY);
        // On a busy machine, the timeout may come before the answer.
        let ended = wait::until(MINUTE, "a node refuses the certificate", || {
            Some(command.fails()).filter(|ended| ended.err.contains("certificate"))
        });
        advises(&ended, "not valid yet");
    }
}
