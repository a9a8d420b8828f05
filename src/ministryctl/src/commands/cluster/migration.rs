//! `ministry split`, `move`, `merge` and `cancel`.

use std::time::Duration;

use anyhow::anyhow;
use ministry_admin::access::Repeat;
use ministry_admin::target::{self, Directory};
use ministry_admin::{Access, Failure, Kind, nodes, paths};
use ministry_report::migrations as report;
use ministry_report::schema::{MigrationOut, MigrationState};
use ministry_telemetry::progress::Progress;
use ministry_types::government::ClusterMap;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::migration::{Migration, MigrationKind, MigrationOptions};
use ministry_types::routing::MigrationEnd;
use ministry_types::{InodeId, MinistryId};
use ministry_wire::admin::{MigrationGoal, MigrationProgress, MigrationRequest};
use ministry_wire::migration::SURVEY_TIME_MAX;
use tokio::time::{Instant, sleep};

use super::ministry_name;
use crate::cli::migration::{CancelArgs, MergeArgs, MigrationFlags, MoveArgs, SplitArgs};
use crate::cli::{Global, MinistryName};
use crate::commands::inspect::overview;
use crate::commands::print;
use crate::render;

/// Pause between two polls while waiting.
const LOOK_PAUSE: Duration = Duration::from_millis(50);
/// Pause between two questions about what a migration waits for.
const OBSTACLE_PAUSE: Duration = Duration::from_secs(2);

/// `ministry split`.
pub async fn split(global: &Global, args: &SplitArgs) -> Result<(), Failure> {
    let mut access = global.access()?;
    let status = access.status().await?;
    let nodes = nodes::find_all(&access, &status, &args.nodes).await?;
    let top = target::directory(&access, &args.path, args.flags.fs_path).await?;
    let goal = MigrationGoal::Split { roots: vec![top.inode], nodes };
    run(global, access, goal, top.label(), &args.flags).await
}

/// `ministry move`.
pub async fn move_tree(global: &Global, args: &MoveArgs) -> Result<(), Failure> {
    let (mut access, is_inside) = (global.access()?, args.flags.fs_path);
    let target = ministry_name::ministry(&mut access, &args.to, is_inside).await?;
    let source = match &args.from {
        Some(name) => Some(ministry_name::ministry(&mut access, name, is_inside).await?),
        None => None,
    };
    let top = target::directory(&access, &args.path, is_inside).await?;
    let goal = MigrationGoal::Move { roots: vec![top.inode], source, target };
    run(global, access, goal, top.label(), &args.flags).await
}

/// `ministry merge`.
pub async fn merge(global: &Global, args: &MergeArgs) -> Result<(), Failure> {
    let (mut access, is_inside) = (global.access()?, args.flags.fs_path);
    let map = access.status().await?.map;
    let (source, above) = match &args.ministry {
        MinistryName::Path(path) => {
            let top = target::directory(&access, path, is_inside).await?;
            let parent = top.path.parent().unwrap_or(&top.path);
            let above = target::owner(&map, target::directory(&access, parent, true).await?.inode)?;
            (ministry_at(&map, &top, above)?, Some(above))
        }
        number => {
            let source = ministry_name::ministry(&mut access, number, is_inside).await?;
            (source, paths::ministry_above(&access, &map, source).await)
        }
    };
    let pool = |ministry| map.ministries.get(&ministry).map(|entry| entry.pool);
    let target = match &args.into {
        Some(name) => Some(ministry_name::ministry(&mut access, name, is_inside).await?),
        None => above.filter(|above| *above != source && pool(*above) == pool(source)),
    };
    let label = map.ministries.get(&source).map(|entry| entry.path.clone()).unwrap_or_default();
    run(global, access, MigrationGoal::Merge { source, target }, label, &args.flags).await
}

/// Returns the ministry that begins at a directory. A deeper directory must not stand for its whole
/// ministry, or a repeated merge would remove the next one above.
fn ministry_at(
    map: &ClusterMap,
    top: &Directory,
    above: MinistryId,
) -> Result<MinistryId, Failure> {
    let owner = target::owner(map, top.inode)?;
    if owner != above {
        return Ok(owner);
    }
    // After an incomplete merge, the ministry has only files that were in use.
    let made_for_it = map.ministries.iter().find(|(_, entry)| entry.root == top.inode);
    made_for_it.map(|(ministry, _)| *ministry).ok_or_else(|| {
        let path = top.label();
        anyhow!("no ministry begins at {path}: it belongs to ministry {owner}, as its parent does")
            .into()
    })
}

/// `ministry cancel`.
pub async fn cancel(global: &Global, args: &CancelArgs) -> Result<(), Failure> {
    let mut access = global.access()?;
    let ministry = ministry_name::ministry(&mut access, &args.ministry, args.fs_path).await?;
    let ended = access.change(Repeat::Never, |client, context| async move {
        client.cancel_migration(context, ministry).await
    });
    print(global, &report::ended(&ended.await?, Vec::new()), render::migration::outcome)
}

async fn run(
    global: &Global,
    mut access: Access,
    goal: MigrationGoal,
    path: String,
    flags: &MigrationFlags,
) -> Result<(), Failure> {
    let options = MigrationOptions { batch_inodes: flags.batch_inodes, ..Default::default() };
    let request = &MigrationRequest { goal, path, options };
    if flags.dry_run {
        access.allow_slow_calls(SURVEY_TIME_MAX + 2 * ATTEMPT_TIMEOUT);
        let progress = Progress::begin("counting");
        let preview = access.change(Repeat::Harmless, |client, context| async move {
            client.preview_migration(context, request.clone()).await
        });
        let out = report::preview(request, &preview.await?);
        drop(progress);
        return print(global, &out, render::migration::preview);
    }
    let migration = begin(&mut access, request).await?;
    let out = match flags.wait {
        true => wait(&mut access, &migration).await?,
        false => report::running(&migration),
    };
    print(global, &out, render::migration::outcome)?;
    check_success(migration.kind, &out)
}

/// Orders a migration.
pub async fn begin(access: &mut Access, request: &MigrationRequest) -> Result<Migration, Failure> {
    let begun = access.change(Repeat::Never, |client, context| async move {
        client.begin_migration(context, request.clone()).await
    });
    begun.await
}

/// Waits for the end of a migration, under whichever president, and shows the progress.
pub async fn wait(access: &mut Access, migration: &Migration) -> Result<MigrationOut, Failure> {
    access.wait_long();
    let (id, progress) = (migration.id, Progress::begin("waiting for the president"));
    let (mut looked, mut obstacle) = (Instant::now(), String::new());
    let ended = loop {
        let asked = access.change(Repeat::Harmless, |client, context| async move {
            client.migration(context, id).await
        });
        let now = match asked.await? {
            MigrationProgress::Ended(ended) => break ended,
            MigrationProgress::Running(now) => report::running(&now),
        };
        let total = now.moved_inodes.saturating_add(now.left_inodes);
        if looked.elapsed() >= OBSTACLE_PAUSE {
            (obstacle, looked) =
                (waits_for(access, migration).await.unwrap_or_default(), Instant::now());
        }
        progress.set(now.moved_inodes, total, now.progress() + &obstacle);
        if Instant::now() >= access.deadline() {
            let text = format!(
                "the {} goes on ({}{obstacle}): 'ministryctl ministries --watch' follows it",
                now.title(),
                now.progress()
            );
            return Err(Failure::text(Kind::Unknown, text));
        }
        sleep(LOOK_PAUSE).await;
    };
    let stayed: &[InodeId] = match &ended.end {
        MigrationEnd::Finished(remainder) => &remainder.examples,
        MigrationEnd::Merged | MigrationEnd::Cancelled => &[],
    };
    access.renew();
    Ok(report::ended(&ended, paths::of_files(access, stayed).await))
}

async fn waits_for(access: &mut Access, migration: &Migration) -> Option<String> {
    let status = access.status().await.ok()?;
    let waits = overview::health(access, &status).await.0.balance.waits;
    Some(format!("; it waits for {}", waits.get(&migration.source)?))
}

/// Fails if a migration has missed its purpose. A split or move has not if only some files stay.
pub fn check_success(kind: MigrationKind, out: &MigrationOut) -> Result<(), Failure> {
    let why = match (out.state, kind) {
        (MigrationState::Cancelled, _) => {
            format!("the {} was cancelled: 'ministryctl events' says why", out.kind)
        }
        (MigrationState::Incomplete, MigrationKind::Merge) => {
            format!("ministry {} could not be removed", out.source)
        }
        (MigrationState::Incomplete, MigrationKind::Split) if out.moved_inodes == 0 => {
            "nothing could move, so there is no new ministry".to_owned()
        }
        _ => return Ok(()),
    };
    Err(Failure::text(Kind::Failed, why))
}
