//! What the programs of one release do for an upgrade. The simulation has the next release.

use std::time::Duration;

use ministry_storage::Marker;
use ministry_tests::Cluster;
use ministry_tests::cluster::Plan;
use ministry_types::format::{FEATURE_LEVEL, FeatureLevel};
use serde_json::Value;

#[test]
fn levels_are_shown_and_a_finalized_folder_refuses_an_older_program() {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    cluster.wait_until_healthy();
    for command in ["status", "finalize"] {
        let out = cluster.json(&["upgrade", command]);
        assert_eq!((&out["state"], &out["finalizes_at"]), (&"current".into(), &Value::Null));
        for (list, field, count) in [
            ("nodes", "max_level", 3),
            ("nodes", "folder_level", 3),
            ("ministries", "level", 1),
            ("mounts", "max_level", 1),
        ] {
            let levels = out[list].as_array().unwrap().iter().map(|row| row[field].clone());
            assert_eq!(Vec::from_iter(levels), vec![FEATURE_LEVEL; count], "{list} in {out}");
        }
    }
    cluster.stop_node(2);
    assert_eq!(cluster.ctl(&["upgrade", "status"]).ok().matches("no answer").count(), 1);

    let data = cluster.data(2);
    Marker::raise_level(&data, FeatureLevel::TRIAL).unwrap();
    for (cap, reason) in
        [("", "cannot be rolled back"), ("99", "cannot be rolled back"), ("1", "at least 2")]
    {
        let run = cluster.ministryd(&["run", "--data"]).arg(&data).env("MINISTRY_MAX_LEVEL", cap);
        let ended = run.within(Duration::from_secs(20)).fails();
        assert!(ended.err.contains(reason), "{ended}");
    }
}
