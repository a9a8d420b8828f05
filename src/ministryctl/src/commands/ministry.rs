//! `ministry create`: creates a ministry that takes over an empty directory.

use std::time::Duration;

use anyhow::anyhow;
use ministry_report::schema::MinistryCreatedOut;
use ministry_report::status as report;
use ministry_types::pools::{COPIES_MIN, Replication};
use ministry_types::{FileKind, LogIndex, MinistryId};
use tokio::time::{Instant, sleep};

use super::place::resolve;
use super::print;
use crate::access::{Access, Repeat};
use crate::cli::{Global, MinistryCreateArgs};
use crate::failure::{Failure, Kind};

/// Pause between two polls while waiting.
const LOOK_PAUSE: Duration = Duration::from_millis(20);
/// Orders read after the creation of the ministry; its own orders are among the first.
const EVENTS_READ: u32 = 256;

/// `ministry create`.
pub async fn create(global: &Global, args: &MinistryCreateArgs) -> Result<(), Failure> {
    let min = args.min_replicas.unwrap_or(COPIES_MIN);
    let replication = args.replicas.map(|max| Replication { min, max });
    replication
        .map_or(Ok(()), Replication::check)
        .map_err(|why| Failure::text(Kind::Usage, why))?;
    let mut access = Access::open(global)?;
    let path = args.subtree.clone();
    let (attributes, _) = resolve(&access, path.as_bytes()).await?;
    if attributes.kind != FileKind::Directory {
        let error = anyhow!("{path} is a {}: only a directory is allowed", attributes.kind);
        return Err(error.into());
    }
    let inode = attributes.inode;
    let before = access.status().await?.applied;
    let ministry = access
        .change(Repeat::Never, |client, context| {
            let path = args.subtree.clone();
            async move { client.create_ministry(context, inode, path, replication).await }
        })
        .await?;
    if args.wait {
        wait_until_serving(&mut access, ministry, before).await?;
    }
    let serving = args.wait;
    let out = MinistryCreatedOut { ministry: ministry.0, path, serving };
    print(global, &out, |out| match out.serving {
        true => format!("ministry {} serves {}\n", out.ministry, out.path),
        false => format!(
            "ministry {} for {} is being created: check its state with 'ministryctl ministries'\n",
            out.ministry, out.path
        ),
    })
}

async fn wait_until_serving(
    access: &mut Access,
    ministry: MinistryId,
    before: LogIndex,
) -> Result<(), Failure> {
    loop {
        let status = access.status().await?;
        let all = report::ministries(&status);
        let ours = all.iter().find(|one| one.ministry == ministry.0);
        if ours.is_some_and(report::is_serving) {
            return Ok(());
        }
        if let Some(reason) = abandoned(access, ministry, before).await? {
            return Err(anyhow!("ministry {ministry} was abandoned: {reason}").into());
        }
        if Instant::now() >= access.deadline() {
            let state = ours.map_or("it is not in the cluster map yet".to_owned(), |one| {
                one.reason.clone().unwrap_or_else(|| "its minister does not serve yet".to_owned())
            });
            let text = format!(
                "ministry {ministry} was created but does not serve yet ({state}): check \
                 'ministryctl ministries'"
            );
            return Err(Failure::text(Kind::Unknown, text));
        }
        sleep(LOOK_PAUSE).await;
    }
}

/// Returns the reason if the handover of the directory was abandoned, from the orders in the log.
async fn abandoned(
    access: &mut Access,
    ministry: MinistryId,
    before: LogIndex,
) -> Result<Option<String>, Failure> {
    let events = access
        .read(|client, context| async move { client.events(context, before, EVENTS_READ).await })
        .await?;
    let subject = format!("ministry {ministry}");
    let ours =
        events.into_iter().find(|event| event.order == "abandon" && event.subject == subject);
    Ok(ours.map(|event| event.reason))
}
