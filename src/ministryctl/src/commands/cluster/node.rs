//! `node drain`, `node remove`, `node replace`: take a node out of the cluster. `node ok-to-stop` says whether it may pause.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::anyhow;
use ministry_admin::access::Repeat;
use ministry_admin::nodes::{cut_links, find};
use ministry_admin::{Access, Failure, Kind, tiers};
use ministry_report::schema::NodeDrainedOut;
use ministry_report::status as report;
use ministry_telemetry::progress::Progress;
use ministry_types::NodeId;
use ministry_types::government::{ClusterMap, NodeCondition};
use ministry_wire::admin::Status;
use tokio::time::{Instant, sleep};

use crate::cli::{Global, NodeDrainArgs, NodeRemoveArgs, NodeReplaceArgs};
use crate::commands::print;

/// Pause between two polls while waiting.
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// `node drain`.
pub async fn drain(global: &Global, args: &NodeDrainArgs) -> Result<(), Failure> {
    let mut access = global.access()?;
    let status = access.status().await?;
    let (node, map) = (find(&access, &status, &args.node).await?, &status.map);
    if args.undo
        && map.nodes.get(&node).is_some_and(|entry| entry.condition == NodeCondition::Revoked)
    {
        let text = format!("node {} is revoked: let its machine join as a new node", node.short());
        return Err(Failure::text(Kind::Usage, text));
    }
    if args.lost {
        let cold = tiers::look(&access, &status).await;
        revoke(&mut access, map, node).await?;
        if let Some(why) = cold.ok().and_then(|cold| cold.why_needed(map, node)) {
            eprintln!(
                "warning: cold data may need the fragments of this node, because {why}. Keep its disk, and see \
                 docs/operations/runbooks/cold-data-damaged.md"
            );
        }
    }
    set_draining(&mut access, node, !args.undo).await?;
    let out = match args.wait {
        true => until_empty(&mut access, node).await?,
        false => {
            let status = access.status().await?;
            drained(&access, &status, node).await
        }
    };
    let name = node.short();
    print(global, &out, |out| match (args.undo, out.is_empty) {
        (true, _) => format!("node {name} can have data and roles again\n"),
        (false, true) => {
            format!("node {name} is empty: 'ministryctl node remove {name}' removes it\n")
        }
        (false, false) => format!("{}\n", left(out)),
    })
}

/// Revokes the certificate of a node that is down.
async fn revoke(access: &mut Access, map: &ClusterMap, node: NodeId) -> Result<(), Failure> {
    if map.nodes.get(&node).is_some_and(|entry| entry.condition == NodeCondition::Alive) {
        let text = format!("node {} is alive: drain it without --lost", node.short());
        return Err(Failure::text(Kind::Usage, text));
    }
    let change = access.change(Repeat::Harmless, |client, context| async move {
        client.revoke(context, node.to_string()).await
    });
    change.await
}

async fn set_draining(access: &mut Access, node: NodeId, draining: bool) -> Result<(), Failure> {
    let change = access.change(Repeat::Harmless, |client, context| async move {
        client.drain(context, node, draining).await
    });
    change.await
}

/// Returns what a node still has.
async fn drained(access: &Access, status: &Status, node: NodeId) -> NodeDrainedOut {
    let mut out = report::drained(status, node);
    out.fragments = tiers::look(access, status).await.ok().and_then(|of| of.fragments_at(node));
    out.is_empty &= out.fragments == Some(0);
    out
}

/// Waits until a drained node is empty, and prints the progress.
async fn until_empty(access: &mut Access, node: NodeId) -> Result<NodeDrainedOut, Failure> {
    access.wait_long();
    let (progress, mut total) = (Progress::begin("draining"), 0);
    let (mut copied, mut counters) = (0, BTreeMap::new());
    loop {
        let status = access.status().await?;
        for report in status.reports.iter().map(|received| &received.report) {
            let now = report.storage.copied_bytes;
            copied += now.saturating_sub(counters.insert(report.node, now).unwrap_or(now));
        }
        let out = drained(access, &status, node).await;
        if out.is_empty {
            return Ok(out);
        }
        let parts = (out.placement_groups + out.ministries) as u64 + out.fragments.unwrap_or(0);
        total = parts.max(total);
        progress.set(
            total - parts,
            total,
            format!("copied {}; {}", progress.bytes(copied), left(&out)),
        );
        if Instant::now() >= access.deadline() {
            let text = format!(
                "{}; it goes on: use a longer --timeout to wait for the end. If nothing moves, \
                 there may be too few other nodes",
                left(&out)
            );
            return Err(Failure::text(Kind::Unknown, text));
        }
        sleep(LOOK_PAUSE).await;
    }
}

/// Returns what a drained node still has, as a sentence.
fn left(out: &NodeDrainedOut) -> String {
    let role = match (out.president, out.elector) {
        (true, _) => ", and it is the president",
        (false, true) => ", and it is an elector",
        (false, false) => "",
    };
    let fragments = out.fragments.filter(|count| *count > 0);
    let fragments = fragments.map(|count| format!("{count} fragments, ")).unwrap_or_default();
    format!(
        "{fragments}{} placement groups and {} ministries are still to be moved{role}",
        out.placement_groups, out.ministries
    )
}

/// `node remove`.
pub async fn remove(global: &Global, args: &NodeRemoveArgs) -> Result<(), Failure> {
    let mut access = global.access()?;
    let status = access.status().await?;
    let node = find(&access, &status, &args.node).await?;
    remove_node(&mut access, node).await?;
    print(global, &serde_json::json!({ "node": node.to_string() }), |_| {
        format!("node {} is removed: stop its ministryd\n", node.short())
    })
}

async fn remove_node(access: &mut Access, node: NodeId) -> Result<(), Failure> {
    let change = access.change(Repeat::Never, |client, context| async move {
        client.remove_node(context, node).await
    });
    change.await
}

/// `node replace`.
pub async fn replace(global: &Global, args: &NodeReplaceArgs) -> Result<(), Failure> {
    let mut access = global.access()?;
    let status = access.status().await?;
    let old = find(&access, &status, &args.node).await?;
    let new = find(&access, &status, &args.by).await?;
    let is_ready = status.map.nodes.get(&new).is_some_and(|entry| {
        entry.condition == NodeCondition::Alive && !entry.draining && old != new
    });
    if !is_ready {
        let text = format!(
            "node {} cannot take the place of {}: it must be another node that is alive and not \
             being drained",
            new.short(),
            old.short()
        );
        return Err(Failure::text(Kind::Usage, text));
    }
    set_draining(&mut access, old, true).await?;
    until_empty(&mut access, old).await?;
    if let Err(failure) = remove_node(&mut access, old).await {
        // The reply can be lost.
        let is_removed = !access.status().await?.map.nodes.contains_key(&old);
        if !is_removed {
            return Err(failure);
        }
    }
    let out = serde_json::json!({ "node": old.to_string(), "by": new.to_string() });
    print(global, &out, |_| {
        format!("node {} replaces node {1}: stop the ministryd of {1}\n", new.short(), old.short())
    })
}

/// `node ok-to-stop`.
pub async fn ok_to_stop(global: &Global, node: &str) -> Result<(), Failure> {
    let mut access = global.access()?;
    let status = access.status().await?;
    let node = find(&access, &status, node).await?;
    if status.president.is_some_and(|president| president != status.node) {
        let text = "the president does not answer, and only it knows which members are current";
        return Err(Failure::text(Kind::Unreachable, text));
    }
    let cut = cut_links(&access, &status, node).await?;
    let (mut out, name) = (report::ok_to_stop(&status, node, &cut), node.short());
    if let Some(why) = tiers::look(&access, &status).await?.why_needed(&status.map, node) {
        out.ok = false;
        out.effects.push(format!("Reads of cold data may wait, because {why}."));
    }
    print(global, &out, |out| match out.ok {
        true => format!("node {name} may stop. Without it:\n{}\n", out.effects.join("\n")),
        false => format!("without node {name}:\n{}\n", out.effects.join("\n")),
    })?;
    let refusal = || anyhow!("node {name} must not stop now: see 'ministryctl doctor'").into();
    out.ok.then_some(()).ok_or_else(refusal)
}
