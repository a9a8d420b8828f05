//! `top`: the busiest clients, users or ministries, live or once.

use std::collections::BTreeMap;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

use futures::future::join_all;
use ministry_report::schema::TopOut;
use ministry_report::status::{self as report, ActivityLook};
use ministry_types::NodeId;
use ministry_types::government::{ClusterMap, NodeCondition};
use tokio::time::sleep;

use super::{print, watch};
use crate::access::Access;
use crate::cli::{Global, TopArgs, TopBy};
use crate::failure::Failure;
use crate::render;

/// Time between the two looks of one answer.
const SPAN: Duration = Duration::from_secs(1);

/// `top`.
pub async fn run(global: &Global, args: &TopArgs) -> Result<(), Failure> {
    let mut access = Access::open(global)?;
    let page = |out: &TopOut| match args.by {
        TopBy::Client => render::top(out),
        TopBy::User => render::loads("USER", &out.users),
        TopBy::Ministry => render::loads("MINISTRY", &out.ministries),
    };
    let (_, mut last) = activity(&mut access).await?;
    if global.json || !std::io::stdout().is_terminal() {
        sleep(SPAN).await;
        let (map, now) = activity(&mut access).await?;
        return print(global, &report::top(&map, &last, &now), page);
    }
    watch::pages(global, async || {
        access.renew(global);
        let (map, now) = activity(&mut access).await?;
        let out = report::top(&map, &last, &now);
        last = now;
        Ok(page(&out))
    })
    .await
}

/// Asks all nodes that are alive, at once.
pub async fn activity(
    access: &mut Access,
) -> Result<(ClusterMap, BTreeMap<NodeId, ActivityLook>), Failure> {
    let status = access.status().await?;
    let alive = status.map.nodes.iter().filter(|(_, node)| node.condition == NodeCondition::Alive);
    let access = &*access;
    let asked = alive.map(|(node, entry)| async move {
        let asked = access.ask(entry.profile.address, |client, context| async move {
            client.clients(context).await
        });
        let clients = asked.await?;
        Some((*node, (Instant::now(), clients)))
    });
    let looks = join_all(asked).await.into_iter().flatten().collect();
    Ok((status.map, looks))
}
