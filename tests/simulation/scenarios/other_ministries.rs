//! A client meets a ministry that it does not use otherwise: a new one, and one that keeps its removed file.

use std::time::Duration;

use ministry_client::{Caching, OpenFlags};
use ministry_namespace::Namespace;
use ministry_types::InodeId;
use ministry_wire::admin::MigrationGoal;
use tokio::time::sleep;

use super::programs::{
    RECOVERS, Signal, begin_migration, call, create_volume, minister, mkdir, operate, recover,
    start, start_with, until_migrated, until_working,
};
use crate::clients::me;
use crate::run::Run;
use crate::world::node_count;

const SPLITS: usize = 2;
/// Duration of a sync in milliseconds. So long, a new minister serves without the table of snapshots.
const SLOW: u64 = 40;
const PAUSE: u64 = 8_000;
/// Time in which a closed file is freed, in milliseconds. It ends before the grace of a silent client does.
const FREED: u64 = 4_000;

fn split(directory: InodeId) -> MigrationGoal {
    MigrationGoal::Split { roots: vec![directory], nodes: Vec::new() }
}

/// Diffs ask each ministry, also one that has just been created.
pub fn diff(run: &mut Run) -> Option<()> {
    run.come_up().then_some(())?;
    let (top, parts) = call(run, |client| async move {
        let (top, mut parts) = (mkdir(&client, InodeId::ROOT, "team").await?, Vec::new());
        for number in 0..SPLITS {
            parts.push(mkdir(&client, top, &number.to_string()).await?);
        }
        Ok((top, parts))
    })?;
    create_volume(run, top)?;
    operate(run, move |operator| async move { drop(operator.take_snapshot(top).await) });
    let [has_begun, is_over] = [(); 2].map(|()| Signal::default());
    let (begun, over) = (has_begun.clone(), is_over.clone());
    start(run, "differ", move |client| async move {
        while !over.is_set() {
            for snapshot in client.snapshots(top).await? {
                let mut diff = client.view_of(snapshot).diff(None);
                while diff.next_changes(&me()).await?.is_some() {}
                begun.set();
            }
            sleep(Duration::from_millis(1)).await;
        }
        Ok(client)
    });
    run.until("a diff has ended", RECOVERS, |_| has_begun.is_set()).then_some(())?;
    (0..node_count()).for_each(|node| run.world.slow_disk(node, Some(SLOW)));
    for part in parts {
        begin_migration(run, split(part))?;
        until_migrated(run).then_some(())?;
    }
    is_over.set();
    until_working(run, 0).then_some(())?;
    let id = *run.routing().snapshots.rows.keys().next()?;
    operate(run, move |operator| async move { operator.delete_snapshot(id).await });
    recover(run).then_some(())
}

/// A mount returns from a pause and closes a removed file. It has no further call for that file's ministry.
pub fn returning_mount(run: &mut Run) -> Option<()> {
    run.come_up().then_some(())?;
    let far = call(run, |client| async move { mkdir(&client, InodeId::ROOT, "far").await })?;
    let away = begin_migration(run, split(far))?.target;
    (until_migrated(run) && recover(run)).then_some(())?;
    let [is_ready, has_returned, is_over] = [(); 3].map(|()| Signal::default());
    let (ready, returned, over) = (is_ready.clone(), has_returned.clone(), is_over.clone());
    let flags = OpenFlags::READ_WRITE;
    let inode = call(run, move |client| async move {
        Ok(client.create_and_open(&me(), far, b"file", 0o644, flags, true).await?.0.inode)
    })?;
    let host = start_with(run, "sleeper", Caching::Full, move |client| async move {
        let file = client.open(&me(), inode, flags).await?;
        client.unlink(&me(), far, b"file").await?;
        client.sync_all().await?;
        // The minister has then learnt that it is open.
        sleep(Duration::from_secs(2)).await;
        ready.set();
        returned.wait().await;
        drop(file);
        mkdir(&client, InodeId::ROOT, "near").await?;
        over.wait().await;
        Ok(client)
    });
    let exists = move |run: &Run| {
        let state = run.world.state(minister(run, away)).expect("it runs");
        let found = Namespace::new(away.0, away).attributes(&**state, inode);
        found.expect("a state in memory").is_some()
    };
    run.until("the file is removed", RECOVERS, |_| is_ready.is_set()).then_some(())?;
    run.world.pause(host, PAUSE);
    has_returned.set();
    (run.steps(PAUSE - 2) && run.until("the file is kept", 1, exists)).then_some(())?;
    run.until("the file is freed", FREED, |run| !exists(run)).then_some(())?;
    is_over.set();
    (until_working(run, 0) && recover(run)).then_some(())
}
