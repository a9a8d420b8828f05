//! What limits how long earlier states stay: a bounded trash, a temporary snapshot, a recorded backup, and the moment of a mirror.

use ministry_tests::Cluster;
use serde_json::json;

use crate::script;

/// `overflow` removes a file that alone exceeds the bound, and waits until it has left the trash.
const OVERFLOW: &str = r#"
    overflow() {
        head -c 1200000 /dev/zero | tr '\0' x >bounded/large
        sync bounded/large; rm bounded/large; ministryctl sync .
        while [[ $(ministryctl trash list /bounded) == *large* ]]; do sleep 0.2; done
    }"#;

const FILL: &str = r#"
    mkdir bounded backed-up
    ministryctl trash set /bounded --keep 3660d --max-bytes 1M
    seq 5000 | tee bounded/small >backed-up/file
    sync bounded/small backed-up/file; rm bounded/small
    overflow

    ministryctl snapshot create :/backed-up temporary --temporary
    # Its hold ends after an hour, so only a pin keeps it in the fixture.
    ministryctl snapshot pin :/backed-up temporary
    ministryctl backup record :/backed-up --next-within 366d
    echo later >>backed-up/file; sync backed-up/file
    ministryctl mirror :/backed-up "$TOP/local/later""#;

const CHECK: &str = r#"
    overflow
    ministryctl trash restore /bounded/small
    seq 5000 | cmp - bounded/small
    rm bounded/small

    seq 5000 | cmp - backed-up/.snapshots/temporary/file
    fails_with allow-older ministryctl mirror --snapshots :/backed-up "$TOP/local/later"
    ministryctl snapshot unpin :/backed-up temporary"#;

pub fn fill(cluster: &Cluster) {
    script::on_mount(cluster, &format!("{OVERFLOW}{FILL}")).ok();
}

/// Leaves the same contents.
pub fn check(cluster: &Cluster) {
    let volumes = cluster.json(&["volume", "list", ":/bounded"]);
    let mut rows = volumes["volumes"].as_array().unwrap().iter();
    assert_eq!(rows.find(|row| row["path"] == "/bounded").unwrap()["trash_max_bytes"], 1 << 20);
    let snapshots = cluster.json(&["snapshot", "list", ":/backed-up"]);
    assert_eq!(snapshots["snapshots"][0]["temporary"], true, "{snapshots}");
    let backup = &cluster.json(&["backup", "list"])["backups"][0];
    assert_eq!(
        [&backup["path"], &backup["next_within_seconds"]],
        [&json!("/backed-up"), &json!(366 * 24 * 3600)]
    );
    script::on_mount(cluster, &format!("{OVERFLOW}{CHECK}")).ok();
}
