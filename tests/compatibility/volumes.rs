//! The volumes in the data folders, with quota, trash, change feed and a limited client.

use std::fs;
use std::path::Path;

use ministry_tests::{Cluster, Program};

use crate::source;

/// The folder with the cursors and events of the watches.
pub const RECORDS: &str = "volumes";
/// The credentials of the limited client. The second mount uses them.
pub const LIMITED: &str = "clients/client-1";
/// The volume that is added before each fixture is packed. They are in different ministries.
const TEAMS: [(&str, &str); 2] = [("stopped", "team"), ("killed", "part/team")];

fn run(cluster: &Cluster, file: &str, team: &str) {
    let text = fs::read_to_string(source::root().join("tests/compatibility").join(file)).unwrap();
    let program = cluster.plain_ctl().line();
    Program::script(&format!("ministryctl() {{ '{program}' \"$@\"; }}\n{text}"))
        .env("MINISTRY_ADMIN", cluster.top().join("admin"))
        .env("TOP", cluster.top())
        .env("TEAM", team)
        .dir(cluster.mount(0))
        .ok();
}

pub fn fill(cluster: &Cluster, fixture: &str) {
    let (_, team) = TEAMS.into_iter().find(|(name, _)| *name == fixture).unwrap();
    fs::create_dir_all(cluster.top().join(RECORDS)).unwrap();
    run(cluster, "volumes-fill.sh", team);
    if !cluster.top().join(LIMITED).exists() {
        let name = Path::new(LIMITED).file_name().unwrap().to_str().unwrap();
        cluster.new_client_with(name, &["--path", "/team", "--read-only", "--root-squash"]);
    }
}

pub fn check(cluster: &mut Cluster, fixture: &str) {
    let count = 1 + TEAMS.iter().position(|(name, _)| *name == fixture).unwrap();
    TEAMS[..count].iter().for_each(|(_, team)| run(cluster, "volumes-check.sh", team));
    let limited = cluster.add_mount();
    let script = "{ seq 30000; seq 3; } | cmp - kept
        fails_with denied cat secret
        fails_with Read-only touch new";
    Program::script(script).dir(cluster.mount(limited)).ok();
}
