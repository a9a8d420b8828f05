//! Provokes the alerts about certificates and their authority.

use std::time::Duration;

use ministry_tests::{Cluster, Program, sandbox};

use super::Prometheus;
use crate::text;

/// Leaves the clocks of the nodes years ahead of those of the mounts.
pub(super) fn provoke(cluster: &mut Cluster, prometheus: &mut Prometheus) {
    let slow =
        [0, 1].map(|node| cluster.delay_calls(node, "fdatasync", Duration::from_millis(500)));
    cluster.ctl(&["authority", "rotate", "--yes"]).ok();
    prometheus.fires(&["RotationStuck"], || {});
    drop(slow);
    prometheus.ends("RotationStuck");

    cluster.set_day(0);
    for node in 0..cluster.nodes() {
        cluster.stop_node(node);
        cluster.bring_back(node);
    }
    let identity = cluster.data(0).join("identity");
    Program::new("mount").args(["--bind", "-r", text(&identity), text(&identity)]).ok();
    cluster.set_day(700);
    prometheus.fires(&["CertificateExpiring"], || {});
    sandbox::detach(&identity);
    prometheus.ends("CertificateExpiring");

    cluster.set_day(3400);
    prometheus.fires(&["AuthorityExpiring"], || {});
}
