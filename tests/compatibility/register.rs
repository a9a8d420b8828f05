//! The register of certificates in the data folders, and their rotated authority.

use std::time::Duration;

use ministry_tests::{Cluster, Program, wait};
use serde_json::Value;

use crate::certificates;
use crate::folders::{isolate, start_stored};
use crate::release::Release;

/// The name of a client that is away during the rotation, and so trusts only the first authority.
const ABSENT: &str = "laptop";
/// The name of a client whose certificate is revoked.
const REVOKED: &str = "lost";

fn row(cluster: &Cluster, name: &str) -> Option<Value> {
    let list = cluster.json(&["client", "list", "--all"]);
    list["certificates"].as_array().unwrap().iter().find(|row| row["name"] == name).cloned()
}

/// Lists the top directory with the credentials of a client.
fn list_as(cluster: &Cluster, name: &str) -> Program {
    let identity = cluster.top().join("clients").join(name);
    cluster.plain_ctl().args(["ls", ":/", "--identity"]).arg(identity)
}

pub fn fill(cluster: &Cluster) {
    for name in [ABSENT, REVOKED] {
        cluster.new_client_with(name, &["--name", name]);
        list_as(cluster, name).ok();
        wait::until_true(Duration::from_secs(60), "the register has the contact", || {
            row(cluster, name).is_some_and(|row| row["last_contact"].is_string())
        });
    }
    cluster.ctl(&["client", "revoke", REVOKED]).ok();
    cluster.ctl(&["--timeout", "100s", "authority", "rotate", "--yes", "--wait"]).ok();
}

pub fn check(cluster: &Cluster) {
    let status = cluster.json(&["authority", "status"]);
    assert!(status["rotations"] == 1 && status["rotating"] == false, "{status}");
    for (name, is_revoked) in [(ABSENT, false), (REVOKED, true)] {
        let row = row(cluster, name).expect(name);
        assert!(row["host"] == "fixture" && row["revoked"] == is_revoked, "{row}");
    }
}

#[test]
fn a_client_that_has_missed_a_stored_rotation_connects_and_follows() {
    isolate();
    for release in Release::since_level(4) {
        let mut cluster = Cluster::bare();
        release.unpack_into("stopped", cluster.top());
        // New certificates would come from the second authority.
        certificates::return_to_their_time(&mut cluster);
        start_stored(&mut cluster, 3);
        let is_outdated = || {
            let status = cluster.json(&["authority", "status"]);
            let mut machines = status["machines"].as_array().unwrap().iter();
            machines.any(|machine| machine["name"] == ABSENT && machine["state"] == "outdated")
        };
        assert!(is_outdated());
        assert!(list_as(&cluster, ABSENT).ok().contains("stopped-all"));
        let refused = list_as(&cluster, REVOKED).fails();
        assert!(refused.err.contains("revoked"), "{refused}");

        let renew = cluster.plain_ctl().args(["client", "renew", "--identity"]);
        renew.arg(cluster.top().join("clients").join(ABSENT)).ok();
        list_as(&cluster, ABSENT).ok();
        wait::until_true(Duration::from_secs(60), "the client has followed", || !is_outdated());
    }
}
