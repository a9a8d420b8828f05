//! The volumes in the data folders, with quota, trash, change feed and a limited client.

use std::fs;
use std::path::Path;

use ministry_tests::{Cluster, Program};

use crate::script;

/// The folder with the cursors and events of the watches.
pub const RECORDS: &str = "volumes";
/// The credentials of the limited client. The second mount uses them.
pub const LIMITED: &str = "clients/client-1";
/// The volume that is added before each fixture is packed. They are in different ministries.
const TEAMS: [(&str, &str); 2] = [("stopped", "team"), ("killed", "part/team")];

const STORED_EVENTS: &str = r#"
records="$TOP/volumes/${TEAM//\//-}"
count="$(wc -l <"$records.events")"
ministryctl watch --fs-path "/$TEAM" --cursor "$records.cursor" --count "$count" | diff "$records.events" -
"#;

fn run(cluster: &Cluster, text: &str, team: &str) {
    script::on_mount(cluster, text).env("TEAM", team).ok();
}

pub fn fill(cluster: &Cluster, fixture: &str) {
    let (_, team) = TEAMS.into_iter().find(|(name, _)| *name == fixture).unwrap();
    fs::create_dir_all(cluster.top().join(RECORDS)).unwrap();
    run(cluster, include_str!("volumes-fill.sh"), team);
    if !cluster.top().join(LIMITED).exists() {
        let name = Path::new(LIMITED).file_name().unwrap().to_str().unwrap();
        cluster.new_client_with(name, &["--path", "/team", "--read-only", "--root-squash"]);
    }
}

pub fn check(cluster: &mut Cluster, fixture: &str) {
    let count = 1 + TEAMS.iter().position(|(name, _)| *name == fixture).unwrap();
    // The stored events first, because the next one of any volume drops those that are older than a day.
    for script in [STORED_EVENTS, include_str!("volumes-check.sh")] {
        TEAMS[..count].iter().for_each(|(_, team)| run(cluster, script, team));
    }
    let limited = cluster.add_mount();
    let script = "{ seq 30000; seq 3; } | cmp - kept
        fails_with denied cat secret
        fails_with Read-only touch new";
    Program::script(script).dir(cluster.mount(limited)).ok();
}
