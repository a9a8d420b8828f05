//! A large directory migrates while its names change. One party fails during the copy of its entries.

use std::collections::BTreeSet;
use std::time::Duration;

use ministry_client::{Caching, Client, NewObject, RenameMode};
use ministry_types::{FsError, InodeId, MinistryId};
use ministry_wire::admin::MigrationGoal;
use tokio::time::sleep;

use super::governed;
use super::programs::{
    RECOVERS, Signal, begin_migration, call, check_owner, kill_nodes, minister, mkdir, operate,
    president, recover, start_with, until_migrated, until_working,
};
use crate::clients::{list_all, me};
use crate::run::Run;
use crate::trace;

/// They take two parts.
const NAMES: usize = 1600;
const BATCH_INODES: u32 = 1024;

pub fn play(run: &mut Run) -> bool {
    run.come_up() && moves(run).is_some() && recover(run)
}

fn moves(run: &mut Run) -> Option<()> {
    let [large, spool] = call(run, |client| async move {
        Ok([
            mkdir(&client, InodeId::ROOT, "large").await?,
            mkdir(&client, InodeId::ROOT, "spool").await?,
        ])
    })?;
    let split = MigrationGoal::Split { roots: vec![spool], nodes: Vec::new() };
    let (source, target) = (MinistryId::ROOT, begin_migration(run, split)?.target);
    (until_migrated(run) && recover(run)).then_some(())?;
    let [is_filled, is_over]: [Signal; 2] = Default::default();
    let signals = [is_filled.clone(), is_over.clone()];
    start_with(run, "writer", Caching::Full, move |client| deliver(client, large, spool, signals));
    run.until("the directory is filled", RECOVERS, |_| is_filled.is_set()).then_some(())?;

    begin_copy(run, large, target)?;
    let node =
        [president(run)?, minister(run, source), minister(run, target)][trace::tick() as usize % 3];
    (kill_nodes(run, node..node + 1) && until_migrated(run) && check_owner(run, &[large], target))
        .then_some(())?;

    // On the way back, the copy of a cancelled move is the last thing that the target gets.
    (run.until("all ministers serve", RECOVERS, |run| governed(run) == 2) && run.steps(1_000))
        .then_some(())?;
    begin_copy(run, large, source)?;
    let node = minister(run, target);
    run.world.pause(node, 200);
    operate(run, move |operator| async move {
        operator.cancel_migration(target).await;
    });
    is_over.set();
    (until_migrated(run) && until_working(run, 0)).then_some(())
}

/// Orders a move, and runs until the target has the first entries.
fn begin_copy(run: &mut Run, large: InodeId, target: MinistryId) -> Option<()> {
    let (goal, since) =
        (MigrationGoal::Move { roots: vec![large], source: None, target }, run.world.tick());
    operate(
        run,
        |operator| async move { drop(operator.begin_migration(goal, BATCH_INODES).await) },
    );
    run.until("entries are copied", RECOVERS, |_| trace::has_since(since, "phase=copied"))
        .then_some(())
}

/// Removes names, and delivers new files to half of them from a directory of the other ministry.
async fn deliver(
    client: Client,
    large: InodeId,
    spool: InodeId,
    [is_filled, is_over]: [Signal; 2],
) -> Result<Client, FsError> {
    let mut names = BTreeSet::from_iter((0..NAMES).map(|number| number.to_string().into_bytes()));
    for name in &names {
        client.create(&me(), large, name, NewObject::file(0o644)).await?;
    }
    client.fsync_directory(large).await?;
    is_filled.set();
    for round in (0..NAMES / 2).take_while(|_| !is_over.is_set()) {
        let [gone, reused] =
            [2 * round, 2 * round + 1].map(|number| number.to_string().into_bytes());
        for name in [&gone, &reused] {
            client.unlink(&me(), large, name).await?;
        }
        client.create(&me(), spool, &reused, NewObject::file(0o644)).await?;
        client.rename(&me(), (spool, &reused), (large, &reused), RenameMode::NoReplace).await?;
        names.remove(&gone);
        let new = format!("new-{round}").into_bytes();
        client.create(&me(), large, &new, NewObject::file(0o644)).await?;
        names.insert(new);
        sleep(Duration::from_millis(2)).await;
    }
    let found = BTreeSet::from_iter(list_all(&client, large).await?.into_iter().map(|it| it.name));
    if found != names {
        let wrong = found.symmetric_difference(&names).map(|name| String::from_utf8_lossy(name));
        trace::breach(format_args!("these names are lost or back: {:?}", Vec::from_iter(wrong)));
    }
    Ok(client)
}
