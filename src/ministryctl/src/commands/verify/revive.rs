//! `revive`: lets ministries and the cluster log go on after they have lost their majority.

use std::collections::BTreeSet;
use std::io::IsTerminal;
use std::time::Duration;

use futures::future::join_all;
use ministry_admin::access::Repeat;
use ministry_admin::{Access, Failure, Kind, nodes, tiers};
use ministry_report::schema::{DamageOut, RevivalOut, RevivalPlanOut};
use ministry_report::text::{bytes, printable};
use ministry_report::{revival, status};
use ministry_telemetry::progress::Progress;
use ministry_transport::Target;
use ministry_types::government::{ClusterMap, NodeCondition};
use ministry_types::{InodeId, NodeId};
use ministry_wire::admin::Status;
use ministry_wire::revival::{REVIVAL_TIME_MAX, RevivalPlan};
use tokio::time::{Instant, sleep};

use super::check;
use crate::cli::Global;
use crate::cli::check::LISTED;
use crate::cli::revive::ReviveArgs;
use crate::commands::{print, print_text};

/// Time limit of the plan, for which nodes wait for the silent ones.
const PLANNING: Duration = Duration::from_secs(20);
/// Pause between two polls while waiting.
const LOOK_PAUSE: Duration = Duration::from_millis(200);
/// Defects among which files to repair are looked for.
const REPAIRED_MAX: usize = 1_000_000;

/// `revive`.
pub async fn run(global: &Global, args: &ReviveArgs) -> Result<(), Failure> {
    let (mut access, mut out) = (global.access()?, RevivalOut::default());
    if !args.resume {
        let (plan, described) = plan(&mut access, &args.nodes).await?;
        let page = revival::page(out.plan.insert(described));
        if args.dry_run {
            let next = command(&plan);
            return print(global, &out, |_| {
                format!("{page}\nNothing was changed. To revive: {next}\n")
            });
        }
        // The question must not come without the plan, wherever the output goes.
        match (args.yes, global.json) {
            (false, _) => confirm(&plan, &page)?,
            (true, false) => print_text(&(page + "\n"))?,
            (true, true) => {}
        }
        revive(&mut access, global, &plan).await?;
    }
    repair(&mut access, global, &mut out).await.map_err(|failure| {
        Failure::text(failure.kind, format!("{failure}; 'ministryctl revive --resume' continues"))
    })?;
    print(global, &out, result)?;
    out.check.as_ref().map_or(Ok(()), check::verdict)?;
    match out.unreadable_cold_bytes {
        Some(size @ 1..) => {
            let text = format!(
                "{} of cold data cannot be read: 'ministryctl tier check' names the files",
                bytes(size)
            );
            Err(Failure::text(Kind::Failed, text))
        }
        _ => Ok(()),
    }
}

async fn plan(
    access: &mut Access,
    names: &[String],
) -> Result<(RevivalPlan, RevivalPlanOut), Failure> {
    let status = access.status().await?;
    let named = BTreeSet::from_iter(nodes::find_all(access, &status, names).await?);
    access.allow_slow_calls(PLANNING);
    let plan = access.change(Repeat::Harmless, |client, context| {
        let named = named.clone();
        async move { client.plan_revival(context, named).await }
    });
    let plan = plan.await?;
    check_silent(access, &status.map, &plan.lost).await?;
    let described = revival::plan(&status, &tiers::look(access, &status).await?.tiers, &plan);
    Ok((plan, described))
}

/// The node that has made the plan may be the one that is cut off.
async fn check_silent(
    access: &Access,
    map: &ClusterMap,
    lost: &BTreeSet<NodeId>,
) -> Result<(), Failure> {
    let answers = join_all(lost.iter().map(async |node| {
        let target = Target::node(*node, map.address(*node)?);
        let ask =
            access.ask_node(target, |client, context| async move { client.levels(context).await });
        ask.await.ok().map(|_| node.short())
    }));
    let Some(node) = answers.await.into_iter().flatten().next() else { return Ok(()) };
    let text = format!(
        "node {node} answers this machine, but not the other nodes: repair the network, or switch it off"
    );
    Err(Failure::text(Kind::Failed, text))
}

fn command(plan: &RevivalPlan) -> String {
    format!("ministryctl revive {}", Vec::from_iter(plan.lost.iter().map(NodeId::short)).join(" "))
}

fn confirm(plan: &RevivalPlan, page: &str) -> Result<(), Failure> {
    eprintln!("{page}");
    if !std::io::stdin().is_terminal() {
        let text = format!(
            "nothing was changed: without a terminal, confirm with '{} --yes'",
            command(plan)
        );
        return Err(Failure::text(Kind::Usage, text));
    }
    eprint!("This cannot be undone. Type 'revive' to go on: ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    match answer.trim() {
        "revive" => Ok(()),
        _ => Err(Failure::text(Kind::Failed, "not confirmed: nothing was changed")),
    }
}

async fn revive(access: &mut Access, global: &Global, plan: &RevivalPlan) -> Result<(), Failure> {
    let _progress = Progress::begin("reviving");
    // The connections may have ended during the question.
    *access = global.access()?;
    access.status().await?;
    access.allow_slow_calls(REVIVAL_TIME_MAX);
    let order = access.change(Repeat::Never, |client, context| async move {
        client.revive(context, plan.clone()).await
    });
    order.await
}

/// Checks the name space, and repairs the files whose truncate marks are older than those at storage.
async fn repair(access: &mut Access, global: &Global, out: &mut RevivalOut) -> Result<(), Failure> {
    until_serving(access, global).await?;
    let mut found = check::whole(global, REPAIRED_MAX).await?;
    access.renew();
    let (map, mut tried) = (access.status().await?.map, BTreeSet::new());
    for file in found.damage.extract_if(.., |defect| defect.kind == "data_truncated") {
        access.renew();
        if tried.insert(file.inode)
            && renew_marks(access, &map, InodeId(file.inode)).await == Some(true)
        {
            out.repaired.push(file);
        }
    }
    found.damage.truncate(LISTED);
    out.check = Some(if tried.is_empty() { found } else { check::whole(global, LISTED).await? });
    access.renew();
    let cold = tiers::status(access).await?;
    if cold.tiers.iter().next().is_some() {
        let census = cold.census.ok_or_else(|| {
            Failure::text(Kind::Unknown, "a minister has not counted its cold data")
        })?;
        out.unreadable_cold_bytes = Some(census.tiers.values().map(|of| of.unreadable_bytes).sum());
    }
    Ok(())
}

async fn renew_marks(access: &Access, map: &ClusterMap, inode: InodeId) -> Option<bool> {
    let minister = map.ministries.get(&map.ownership.owner(inode)?)?.minister?;
    let target = Target::node(minister, map.address(minister)?);
    let ask = access.ask_node(target, |client, context| async move {
        client.renew_marks(context, inode).await
    });
    ask.await.ok()
}

async fn until_serving(access: &mut Access, global: &Global) -> Result<(), Failure> {
    let _progress = Progress::begin("waiting for ministers and placement groups");
    let deadline = Instant::now() + global.timeout.unwrap_or(REVIVAL_TIME_MAX);
    *access = global.access()?;
    while !serves(&access.status().await?) {
        if Instant::now() >= deadline {
            let text = "the cluster does not serve yet: see 'ministryctl doctor'";
            return Err(Failure::text(Kind::Unknown, text));
        }
        sleep(LOOK_PAUSE).await;
        access.renew();
    }
    Ok(())
}

fn serves(status: &Status) -> bool {
    let map = &status.map;
    let is_lost =
        |node| map.nodes.get(&node).is_some_and(|of| of.condition == NodeCondition::Revoked);
    status::ministries(status).iter().all(|ministry| ministry.serving == Some(true))
        && map
            .pgs
            .groups
            .iter()
            .all(|group| !group.is_stranded(is_lost) && !group.in_sync.keys().copied().any(is_lost))
}

fn result(out: &RevivalOut) -> String {
    let mut page =
        "The cluster serves again. 'ministryctl doctor' says whether it needs new nodes.\n\n"
            .to_owned();
    if out.unreadable_cold_bytes.is_some() {
        page += "The tiers are paused until 'ministryctl tier claim'.\n\n";
    }
    if !out.repaired.is_empty() {
        page += "These files were changed in the lost time, and may end with zeros:\n";
        for DamageOut { path, inode, .. } in &out.repaired {
            let path = printable(path.as_deref().unwrap_or("(no path)"));
            page += &format!("  {path}, inode {}\n", InodeId(*inode));
        }
        page += "\n";
    }
    page + &out.check.as_ref().map(check::page).unwrap_or_default()
}
