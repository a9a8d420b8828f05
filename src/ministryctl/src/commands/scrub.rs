//! `scrub`: verifies all stored data.

use std::collections::BTreeMap;
use std::time::Duration;

use ministry_report::schema::{ScrubOut, ScrubbedOut};
use ministry_telemetry::progress::Progress;
use ministry_types::NodeId;
use ministry_types::government::{ClusterMap, NodeCondition};
use ministry_wire::admin::{AdminClient, ScrubReport};
use tokio::time::{Instant, sleep};

use super::print;
use crate::access::Access;
use crate::cli::{Global, ScrubArgs};
use crate::failure::{Failure, Kind};
use crate::render;

/// Pause between two polls while waiting.
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// The reports of the nodes that are alive. `None`: the node has not answered.
type Reports = BTreeMap<NodeId, Option<ScrubReport>>;

/// `scrub`.
pub async fn run(global: &Global, args: &ScrubArgs) -> Result<(), Failure> {
    let mut access = Access::open(global)?;
    let map = access.status().await?.map;
    let mut reports = ask_all(&access, &map, !args.progress).await;
    access.wait_long(global);
    let progress = Progress::begin("scrubbing");
    let sum = |reports: &Reports, of: fn(&ScrubReport) -> u64| {
        reports.values().flatten().map(of).sum::<u64>()
    };
    let earlier = sum(&reports, |one| one.bytes);
    while args.wait && reports.values().flatten().any(|report| report.is_running) {
        let bytes = progress.bytes(sum(&reports, |one| one.bytes).saturating_sub(earlier));
        progress.set(
            sum(&reports, |one| one.permille.into()),
            sum(&reports, |_| 1000),
            format!("verified {bytes}"),
        );
        if Instant::now() >= access.deadline() {
            let text = "the scrub is still running: use a longer --timeout to wait for the end";
            return Err(Failure::text(Kind::Unknown, text));
        }
        sleep(LOOK_PAUSE).await;
        reports = ask_all(&access, &map, false).await;
    }
    drop(progress);
    let out = ScrubOut { nodes: reports.into_iter().map(scrubbed).collect() };
    print(global, &out, |out| render::scrub(&out.nodes))
}

/// Asks all nodes that are alive.
async fn ask_all(access: &Access, map: &ClusterMap, start: bool) -> Reports {
    let mut reports = Reports::new();
    for (node, entry) in &map.nodes {
        if entry.condition != NodeCondition::Alive {
            continue;
        }
        let scrub =
            |client: AdminClient, context| async move { client.scrub(context, start).await };
        reports.insert(*node, access.ask(entry.profile.address, scrub).await);
    }
    reports
}

fn scrubbed((node, report): (NodeId, Option<ScrubReport>)) -> ScrubbedOut {
    let running = report.as_ref().map(|report| report.is_running);
    let ScrubReport { files, repaired_bytes, failed, .. } = report.unwrap_or_default();
    ScrubbedOut { node: node.to_string(), running, files, repaired_bytes, failed }
}
