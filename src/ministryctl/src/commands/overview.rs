//! `status`, `doctor`, `roles`, `ministries`, `pgs`, `node list`: views of the cluster status.

use std::time::Duration;

use ministry_report::findings::of_certificates;
use ministry_report::schema::{MinistriesOut, NodesOut, PgsOut, RolesOut};
use ministry_report::{migrations, status as report};
use ministry_telemetry::progress::Progress;
use ministry_wire::admin::Status;
use serde::Serialize;
use tokio::time::{Instant, sleep};

use super::{paths, print, watch};
use crate::access::Access;
use crate::cli::{Global, StatusArgs, WatchArgs};
use crate::credentials::now_seconds;
use crate::failure::{Failure, Kind};
use crate::render;

/// Pause between two polls while waiting.
const LOOK_PAUSE: Duration = Duration::from_millis(20);

/// Shows a view of the cluster status: once, or until a key ends it.
async fn show<T: Serialize>(
    global: &Global,
    args: &WatchArgs,
    view: impl Fn(&Status) -> T,
    page: impl Fn(&T) -> String,
) -> Result<(), Failure> {
    let mut access = Access::open(global)?;
    if !args.watch {
        return print(global, &view(&access.status().await?), page);
    }
    let look = async || {
        access.renew(global);
        Ok(view(&access.status().await?))
    };
    watch::run(global, look, page).await
}

/// `status`.
pub async fn status(global: &Global, args: &StatusArgs) -> Result<(), Failure> {
    if args.wait {
        let answer = wait_until_serving(&mut Access::open(global)?).await?;
        return print(global, &report::status(&answer), render::status);
    }
    show(global, &args.watch, report::status, render::status).await
}

async fn wait_until_serving(access: &mut Access) -> Result<Status, Failure> {
    let _progress = Progress::begin("waiting until the cluster serves");
    loop {
        let answer = access.status().await?;
        if report::serves(&answer) {
            return Ok(answer);
        }
        if Instant::now() >= access.deadline() {
            let mut problems = report::status(&answer).problems;
            if problems.is_empty() {
                problems.push("no placement groups yet, or a minister does not serve yet".into());
            }
            let text = format!("the cluster does not serve yet: {}", problems.join("; "));
            return Err(Failure::text(Kind::Unknown, text));
        }
        sleep(LOOK_PAUSE).await;
    }
}

/// `doctor`.
pub async fn doctor(global: &Global, args: &WatchArgs) -> Result<(), Failure> {
    let mut access = Access::open(global)?;
    let mut look = async || {
        access.renew(global);
        let status = access.status().await?;
        let stuck =
            paths::of_directories(&access, &status.map, report::stuck_inodes(&status)).await;
        let (identity, now) = (access.saved_identity().await, now_seconds());
        let days = |until: u64| until.saturating_sub(now) / (24 * 3600);
        let local = of_certificates(days(identity.validity().1), days(identity.authority_until()));
        Ok::<_, Failure>(report::doctor(&status, &stuck, local))
    };
    match args.watch {
        true => watch::run(global, look, render::doctor).await,
        false => print(global, &look().await?, render::doctor),
    }
}

/// `roles`.
pub async fn roles(global: &Global, args: &WatchArgs) -> Result<(), Failure> {
    let view = |answer: &Status| RolesOut { roles: report::roles(answer) };
    show(global, args, view, |out| render::roles(&out.roles)).await
}

/// `ministries`.
pub async fn ministries(global: &Global, args: &WatchArgs) -> Result<(), Failure> {
    let view = |answer: &Status| MinistriesOut {
        ministries: report::ministries(answer),
        migrations: migrations::all(answer),
    };
    show(global, args, view, |out| render::ministries(&out.ministries, &out.migrations)).await
}

/// `node list`.
pub async fn nodes(global: &Global) -> Result<(), Failure> {
    let answer = Access::open(global)?.status().await?;
    print(global, &NodesOut { nodes: report::nodes(&answer) }, |out| render::nodes(&out.nodes))
}

/// `pgs`.
pub async fn pgs(global: &Global, args: &WatchArgs) -> Result<(), Failure> {
    let view = |answer: &Status| PgsOut { placement_groups: report::pgs(&answer.map) };
    show(global, args, view, |out| render::pgs(&out.placement_groups)).await
}
