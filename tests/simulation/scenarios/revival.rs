//! Two ministries lose two of their three members, after a migration of which the survivor lacks a part.

use ministry_client::{Client, Gap, WatchError, WatchOptions};
use ministry_types::{FsError, InodeId, MinistryId};
use ministry_wire::admin::MigrationGoal;

use super::governed;
use super::programs::{
    RECOVERS, Signal, begin_migration, call, check_owner, minister, mkdir, operate, president,
    recover, start, until_migrated, until_working,
};
use crate::clients::me;
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

const SOURCE: MinistryId = MinistryId::ROOT;
const CONTENT: &[u8] = b"old";

/// The logs whose last entries are lost.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// Both ministries then have the moved inodes.
    Source,
    /// The map then gives them to a ministry that lacks them.
    Both,
    /// The president is lost too, and with it whole placement groups. A client knows a newer map than all survivors.
    All,
}

async fn put(client: &Client, directory: InodeId, name: &str) -> Result<InodeId, FsError> {
    Ok(client.put(&me(), directory, name.as_bytes(), 0o644, CONTENT.into()).await?.inode)
}

pub fn play(run: &mut Run, loss: Loss) -> Option<()> {
    run.come_up().then_some(())?;
    let (moved, file, other) = call(run, |client| async move {
        let moved = mkdir(&client, InodeId::ROOT, "moved").await?;
        Ok((
            moved,
            put(&client, moved, "file").await?,
            mkdir(&client, InodeId::ROOT, "other").await?,
        ))
    })?;
    let mut nodes = run.map().ministries[&SOURCE].members.clone();
    nodes.sort_by_key(|node| *node == run.world.id(minister(run, SOURCE)));
    let target = begin_migration(run, MigrationGoal::Split { roots: vec![other], nodes })?.target;
    (until_migrated(run) && recover(run)).then_some(())?;
    // The split has taken the root's block of numbers along. This gives it a new one.
    call(run, |client| async move { put(&client, InodeId::ROOT, "kept").await })?;
    let mut lost = vec![minister(run, SOURCE), minister(run, target)];
    lost.extend(president(run).filter(|_| loss == Loss::All));
    cut_off(run, &lost, loss);

    // The oracle of the owners notices if an inode number is used again.
    let (has_written, is_revived) = (Signal::default(), Signal::default());
    let (written, revived) = (has_written.clone(), is_revived.clone());
    begin_migration(run, MigrationGoal::Move { roots: vec![moved], source: None, target })?;
    until_migrated(run).then_some(())?;
    start(run, "user", move |client| async move {
        put(&client, InodeId::ROOT, "lost").await?;
        let mut watch = None;
        if loss == Loss::Source {
            watch = Some(client.watch(&me(), InodeId::ROOT, WatchOptions::tree()).await.unwrap());
        }
        written.set();
        revived.wait().await;
        let found = client.lookup(&me(), InodeId::ROOT, b"lost").await;
        assert_eq!(found.err(), Some(FsError::NotFound), "the survivor was to lack this");
        assert_eq!(client.lookup(&me(), moved, b"file").await?.inode, file);
        for directory in [InodeId::ROOT, moved, other] {
            put(&client, directory, "new").await?;
        }
        if let Some(mut watch) = watch {
            assert_eq!(watch.next().await, Err(WatchError::Gap(Gap::Revived)));
        }
        Ok(client)
    });
    run.until("the user has written", RECOVERS, |_| has_written.is_set()).then_some(())?;
    revive(run, &lost)?;
    check_owner(run, &[moved, file], if loss == Loss::Source { target } else { SOURCE });
    is_revived.set();
    let left = (node_count() - lost.len()).min(3);
    let has_grown = |run: &Run| run.map().ministries.values().all(|one| one.members.len() == left);
    (until_working(run, 0) && run.until("members are added", RECOVERS, has_grown)).then_some(())?;
    recover(run).then_some(())?;
    begin_migration(run, MigrationGoal::Merge { source: target, target: None })?;
    (until_migrated(run) && recover(run)).then_some(())
}

fn cut_off(run: &Run, lost: &[usize], loss: Loss) {
    let members = &run.map().ministries[&SOURCE].members;
    for node in (0..node_count()).filter(|node| !lost.contains(node)) {
        let leaders = match loss {
            Loss::All => lost,
            _ if !members.contains(&run.world.id(node)) => &[],
            Loss::Source => &lost[..1],
            Loss::Both => lost,
        };
        leaders.iter().for_each(|leader| run.world.network.cut(*leader, node));
    }
}

fn revive(run: &mut Run, lost: &[usize]) -> Option<()> {
    lost.iter().for_each(|node| run.world.crash_node(*node, true));
    run.world.replicas.begin_revival();
    let ids = lost.iter().map(|node| run.world.id(*node)).collect();
    lost.iter().for_each(|node| run.world.wipe_node(*node));
    operate(run, |operator| async move {
        if let Err(error) = operator.revive(ids).await {
            trace::breach(format_args!("the revival has failed: {error}"));
        }
    });
    let serves = |run: &Run| {
        let is_up = |node| run.world.number(node).is_some_and(|node| run.world.is_up(node));
        run.routing().revivals.len() == 2
            && governed(run) == 2
            && run.map().pgs.groups.iter().all(|group| is_up(group.master))
    };
    run.until("everything serves again", 2 * RECOVERS, serves).then_some(())?;
    run.world.replicas.end_revival();
    Some(())
}
