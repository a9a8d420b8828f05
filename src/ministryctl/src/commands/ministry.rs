//! `ministry create`: creates a ministry for a directory, by a split, or with a pool of its own.

use std::time::Duration;

use anyhow::anyhow;
use ministry_report::schema::MinistryCreatedOut;
use ministry_report::status as report;
use ministry_types::migration::Migration;
use ministry_types::pools::{COPIES_MIN, Replication};
use ministry_types::{InodeId, LogIndex, MinistryId};
use ministry_wire::admin::{MigrationGoal, MigrationRequest};
use tokio::time::{Instant, sleep};

use super::{migration, print, target};
use crate::access::{Access, Repeat};
use crate::cli::{Global, MinistryCreateArgs};
use crate::failure::{Failure, Kind};
use crate::render;

/// Pause between two polls while waiting.
const LOOK_PAUSE: Duration = Duration::from_millis(20);
/// How long the command waits for a migration that is in its way. That of an empty directory takes less.
const TURN_WAIT: Duration = Duration::from_secs(3);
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
    let inode = target::directory(&access, path.as_ref(), true).await?.inode;
    let before = access.status().await?.applied;
    let ministry = if replication.is_some() {
        let create = async |access: &mut Access| {
            let created = access.change(Repeat::Never, |client, context| async move {
                client.create_ministry(context, inode, args.subtree.clone(), replication).await
            });
            created.await
        };
        in_turn(&mut access, inode, create).await?
    } else {
        split(global, &mut access, args, inode).await?
    };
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

async fn split(
    global: &Global,
    access: &mut Access,
    args: &MinistryCreateArgs,
    inode: InodeId,
) -> Result<MinistryId, Failure> {
    let goal = MigrationGoal::Split { roots: vec![inode], nodes: Vec::new() };
    let request =
        MigrationRequest { goal, path: args.subtree.clone(), options: Default::default() };
    let split =
        in_turn(access, inode, async |access| migration::begin(access, &request).await).await?;
    if args.wait {
        let out = migration::wait(global, access, &split).await?;
        if out.stayed.is_some() {
            eprint!("{}", render::migration::outcome(&out));
        }
        migration::check_success(split.kind, &out)?;
    }
    Ok(split.target)
}

/// Repeats a refused order while the owner of the directory is briefly busy with another new
/// ministry. Scripts create several in a row without `--wait`, or side by side.
async fn in_turn<T>(
    access: &mut Access,
    inode: InodeId,
    order: impl AsyncFn(&mut Access) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let (mut last, mut since) = (None, Instant::now());
    loop {
        let refusal = match order(access).await {
            Err(failure) if failure.kind == Kind::Failed => failure,
            answer => return answer,
        };
        let status = access.status().await?;
        let owner = target::owner(&status.map, inode)?;
        let is_in_the_way = |it: &&Migration| [it.source, it.target].contains(&owner);
        let migrating = status.migrations.iter().find(is_in_the_way).map(|it| it.target.0);
        let forming = report::ministries(&status).into_iter().find(|it| it.condition == "forming");
        let other = migrating.or(forming.map(|it| it.ministry));
        // Without another one, try once more: it may have ended since the refusal.
        if last.replace(other) != Some(other) {
            since = Instant::now();
        } else if other.is_none() || Instant::now() >= access.deadline().min(since + TURN_WAIT) {
            return Err(refusal);
        }
        sleep(LOOK_PAUSE).await;
    }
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
