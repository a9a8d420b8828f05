//! An operator who runs `ministryctl check` again and again. It must raise no false alarm.

use std::sync::Arc;
use std::time::Duration;

use ministry_check::{Cluster, Report};
use ministry_transport::Security;
use ministry_types::InodeId;
use ministry_types::check::DamageKind;
use ministry_types::government::ClusterMap;
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use crate::history::{History, Shared};
use crate::network::Link;
use crate::operator::Operator;
use crate::trace;

const PATIENCE: Duration = Duration::from_secs(3);

/// Checks the whole name space.
pub async fn check(operator: &Operator, shared: &Shared) -> Report {
    let map = shared.with(|history| ClusterMap::clone(&history.routing));
    let mut cluster = Cluster::new(operator.peers(), map, PATIENCE);
    let report = ministry_check::check(&mut cluster, InodeId::ROOT, usize::MAX, |_| ()).await;
    trace::note(format_args!("check: {report:?}"));
    report
}

/// Checks during faults, until the clients are stopped.
pub async fn work(shared: Shared, link: Link, security: Arc<Security>, mut rng: SmallRng) {
    let operator = Operator::new(link, security);
    while !shared.is_stopping() {
        for defect in check(&operator, &shared).await.damage {
            // Unsynced data is really lost if all its replicas fail. A flipped checksum can promise data in a final hole.
            let is_possible = shared.with(|History { files, .. }| match defect.kind {
                DamageKind::DataMissing => files.has_flips || files.has_lost_a_group(),
                DamageKind::ReplicaMissing => files.has_flips,
                _ => false,
            });
            if !is_possible {
                trace::breach(format_args!("the check reports {defect:?}"));
            }
        }
        sleep(Duration::from_millis(rng.random_range(500..3_000))).await;
    }
    shared.works(false);
}
