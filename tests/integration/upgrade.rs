//! What the programs of one release do for an upgrade. The simulation has the next release.

use std::sync::Arc;
use std::time::Duration;

use ministry_storage::Marker;
use ministry_tests::cluster::Plan;
use ministry_tests::{Cluster, wait};
use ministry_transport::{Dialer, Identity, Revocations, Role, Security, Service, TcpConnector};
use ministry_types::format::{FEATURE_LEVEL, FeatureLevel, WIRE_VERSION_MIN};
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
        [("", "cannot be rolled back"), ("99", "cannot be rolled back"), ("3", "at least 4")]
    {
        let run = cluster.ministryd(&["run", "--data"]).arg(&data).env("MINISTRY_MAX_LEVEL", cap);
        let ended = run.within(Duration::from_secs(20)).fails();
        assert!(ended.err.contains(reason), "{ended}");
    }
}

#[tokio::test]
async fn a_program_before_the_last_release_is_refused_and_named_until_it_is_upgraded() {
    let cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    let client = Identity::load(&cluster.new_client("old"), Role::Client).unwrap();
    let operator = Identity::load(&cluster.top().join("admin"), Role::Operator).unwrap();
    let name = |identity: &Identity| format!("{} at 127.0.0.1", identity.peer().subject);
    let connect = async |identity: &Identity, wire_version| {
        let security = Security::tls(identity.clone()).unwrap().with_wire_version_max(wire_version);
        let dialer =
            Dialer::new(Arc::new(TcpConnector), Arc::new(security), Revocations::default());
        let address = cluster.ports().node(1).parse().unwrap();
        dialer.connect(address, None, Service::Client).await.map(drop)
    };
    for identity in [&client, &operator] {
        let refused = connect(identity, WIRE_VERSION_MIN - 1).await.unwrap_err();
        assert!(!refused.may_pass() && refused.to_string().contains("upgrade"), "{refused}");
        let found = cluster.ctl(&["doctor"]).ok();
        assert!(
            found.contains(&name(identity)) && found.contains("Install the release"),
            "{found}"
        );
    }
    wait::until_true(Duration::from_secs(60), "the log names the client", || {
        cluster.log_of(1).contains(&format!("upgrade {}", name(&client)))
    });

    connect(&client, WIRE_VERSION_MIN).await.unwrap();
    wait::until_true(Duration::from_secs(60), "doctor drops the upgraded client", || {
        !cluster.ctl(&["doctor"]).ok().contains(&name(&client))
    });
}
