//! A quota stays right while the usage of its volume passes between ministers.

use std::time::Duration;

use ministry_client::{Caching, Client, FileHandle, OpenFlags, Quota, TrashFilter};
use ministry_namespace::Namespace;
use ministry_types::operations::SetAttributes;
use ministry_types::trash::TrashPolicy;
use ministry_types::volumes::{VolumeId, VolumeSetting};
use ministry_types::{FsError, InodeId, MinistryId};
use ministry_wire::admin::MigrationGoal;
use tokio::time::sleep;

use super::programs::{
    RECOVERS, Signal, begin_migration, call, create_volume, kill, minister, mkdir, president,
    recover, set_volume, start, start_with, until_migrated, until_working,
};
use crate::clients::me;
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

const LIMIT: u64 = 100_000;
/// Fits once.
const LARGE: u64 = 60_000;
const SECOND: Duration = Duration::from_secs(1);
/// How late the map is, in milliseconds. A call may wait for a minute.
const LATE: u64 = 15_000;

async fn resize(client: &Client, inode: InodeId, size: u64) -> Result<(), FsError> {
    let set = SetAttributes { size: Some(size), ..Default::default() };
    client.setattr(&me(), inode, set).await.map(drop)
}

async fn create(client: &Client, parent: InodeId, name: &[u8]) -> Result<FileHandle, FsError> {
    Ok(client.create_and_open(&me(), parent, name, 0o644, OpenFlags::READ_WRITE, true).await?.1)
}

async fn used(client: &Client, top: InodeId) -> Result<Option<u64>, FsError> {
    Ok(client.quota(top).await?.map(|status| status.used.bytes))
}

async fn until_used(client: &Client, top: InodeId, bytes: u64) -> Result<(), FsError> {
    while used(client, top).await? != Some(bytes) {
        sleep(SECOND / 10).await;
    }
    Ok(())
}

/// The volume `/team` with a quota. Its directory `far` has the file `large`, in a ministry of its own.
#[derive(Clone, Copy)]
struct Team {
    top: InodeId,
    far: InodeId,
    large: InodeId,
    /// An empty file in `top`.
    filler: InodeId,
    away: MinistryId,
}

impl Team {
    fn new(run: &mut Run) -> Option<Team> {
        run.come_up().then_some(())?;
        let (top, far, large, filler) = call(run, |client| async move {
            let top = mkdir(&client, InodeId::ROOT, "team").await?;
            let far = mkdir(&client, top, "far").await?;
            let large = create(&client, far, b"large").await?.inode();
            resize(&client, large, LARGE).await?;
            Ok((top, far, large, create(&client, top, b"filler").await?.inode()))
        })?;
        let (volume, quota) = (create_volume(run, top)?, Quota::new(Some(LIMIT), None));
        set_volume(run, volume, VolumeSetting::Quota(Some(quota))).then_some(())?;
        let split = MigrationGoal::Split { roots: vec![far], nodes: Vec::new() };
        let away = begin_migration(run, split)?.target;
        (until_migrated(run) && recover(run)).then_some(Team { top, far, large, filler, away })
    }
}

/// The source of a merge learns of a commit long after its target, so both count the batch.
pub fn late_map(run: &mut Run) -> Option<()> {
    let Team { large, filler, away, .. } = Team::new(run)?;
    let (home, source) = (MinistryId::ROOT, minister(run, away));
    let owner = move |run: &Run, node| run.world.routing(node)?.ownership.owner(large);
    let is_frozen = |run: &Run| {
        let state = run.world.state(source).expect("it runs");
        Namespace::new(away.0, away).frozen(&**state).expect("a state in memory").is_some()
    };
    let [is_ready, is_late] = [(); 2].map(|()| Signal::default());
    let (ready, late) = (is_ready.clone(), is_late.clone());
    start(run, "writer", move |client| async move {
        resize(&client, filler, 0).await?;
        ready.set();
        late.wait().await;
        resize(&client, filler, LIMIT - LARGE).await?;
        if resize(&client, filler, LIMIT - LARGE + 1).await != Err(FsError::Quota) {
            trace::breach("the quota is exceeded");
        }
        Ok(client)
    });
    run.until("the writer has a session", RECOVERS, |_| is_ready.is_set()).then_some(())?;
    begin_migration(run, MigrationGoal::Merge { source: away, target: Some(home) })?;
    run.until("a batch is frozen", RECOVERS, is_frozen).then_some(())?;
    let president = president(run)?;
    run.world.network.cut(president, source);
    let has_arrived = |run: &Run| owner(run, minister(run, home)) == Some(home);
    run.until("the target has the batch", RECOVERS, has_arrived).then_some(())?;
    // So the president cannot log the appointment of another minister.
    (0..node_count()).for_each(|node| run.world.slow_disk(node, Some(LATE)));
    is_late.set();
    run.steps(LATE * 2 / 3).then_some(())?;
    if owner(run, source) != Some(away) || minister(run, away) != source {
        trace::breach("the map of the source's minister is not late");
    }
    (0..node_count()).for_each(|node| run.world.slow_disk(node, None));
    run.world.network.heal(president, source);
    let has_ended = run.until("the writer ends", RECOVERS, |run| run.shared.working() == 0);
    (has_ended && until_migrated(run) && recover(run)).then_some(())
}

/// A restore brings usage back to a ministry that has reported none, without a change of the map.
pub fn restore(run: &mut Run) -> Option<()> {
    let Team { top, far, .. } = Team::new(run)?;
    let trash = VolumeSetting::Trash(Some(TrashPolicy { keep: 3600 * SECOND }));
    set_volume(run, VolumeId(top), trash).then_some(())?;
    start(run, "user", move |client| async move {
        client.unlink(&me(), far, b"large").await?;
        client.rmdir(&me(), top, b"far").await?;
        until_used(&client, top, 0).await?;
        // Reports last a second.
        sleep(2 * SECOND).await;
        used(&client, top).await?;
        client.restore_trash(&me(), &TrashFilter::new("/team/far"), None, &mut drop).await?;
        sleep(2 * SECOND).await;
        let found = used(&client, top).await?;
        if found != Some(LARGE) {
            trace::breach(format_args!("{found:?} bytes count after the restore"));
        }
        Ok(client)
    });
    run.until("the user ends", RECOVERS, |run| run.shared.working() == 0).then_some(())
}

/// A call has waited in vain for an orphan. The next one waits again, because the orphan has another minister.
pub fn moved_orphan(run: &mut Run) -> Option<()> {
    let Team { top, far, large, filler, away } = Team::new(run)?;
    let [is_open, is_refused, has_moved, asks] = [(); 4].map(|()| Signal::default());
    let (opened, asked) = (is_open.clone(), asks.clone());
    start(run, "holder", move |client| async move {
        let file = client.open(&me(), large, OpenFlags::READ).await?;
        opened.set();
        asked.wait().await;
        // Longer than a call waits for an orphan that it takes for an open one.
        sleep(2 * SECOND).await;
        client.close(file).await.ok();
        Ok(client)
    });
    let (refused, moved) = (is_refused.clone(), has_moved.clone());
    start_with(run, "writer", Caching::Full, move |client| async move {
        is_open.wait().await;
        client.unlink(&me(), far, b"large").await?;
        if resize(&client, filler, LARGE).await != Err(FsError::Quota) {
            trace::breach("an open file does not count");
        }
        refused.set();
        moved.wait().await;
        mkdir(&client, far, "shows-the-new-minister").await?;
        until_used(&client, top, LARGE).await?;
        asks.set();
        resize(&client, filler, LARGE).await.map(|()| client)
    });
    run.until("a call is refused", RECOVERS, |_| is_refused.is_set()).then_some(())?;
    kill(run, Some(away)).then_some(())?;
    has_moved.set();
    (until_working(run, 0) && recover(run)).then_some(())
}
