//! Keeps a ministry's table of snapshots current, and frees what deleted ones have kept. Idle ministries have no timer.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use ministry_namespace::{PendingTruncate, Pruning, SnapshotStep};
use ministry_types::routing::Routing;
use ministry_types::shadows::Shadow;
use ministry_types::{InodeId, MapVersion};
use ministry_wire::data::{DataAction, DataOutcome, SnapshotAction};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::minister::Minister;
use crate::minister::reign::chunk_cleanup::Cleanup;
use crate::runner::{Backoff, Failure, Job, Step, until};

const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Pause between two looks for work.
const LOOK_PAUSE: Duration = Duration::from_millis(500);
const PAGE_FILES: usize = 256;
const FILES_AT_ONCE: usize = 8;

/// Only this job logs tables, so they are in order.
pub(super) struct SnapshotTables<'a> {
    pub minister: &'a Minister,
}

impl SnapshotTables<'_> {
    /// The map lags after a restart. After a revival, a newer map can have an older table.
    fn is_due(&self, map: &Routing) -> bool {
        let logged = self.minister.member.machine.snapshots.borrow().version;
        map.snapshots.version != logged && map.version >= logged
    }
}

impl Job for SnapshotTables<'_> {
    const RETRY: Option<Backoff> = Some(Backoff::fixed(RETRY_PAUSE));

    async fn step(&mut self) -> Result<Step, Failure> {
        let map = Arc::clone(&self.minister.member.context.map.borrow());
        if self.is_due(&map) {
            let table = &map.snapshots;
            // The rows of the volumes tell which inodes a snapshot covers.
            self.minister.reign.await_volumes(map.volumes.version).await?;
            let complete = table.rows.values().map(|row| (row.id, row.volume)).collect();
            let taking = table.taking.as_ref().map(|row| (row.id, row.volume));
            self.minister
                .shadows
                .log_snapshot(SnapshotStep::Table { version: table.version, complete, taking })
                .await?;
        }
        Ok(Step::Done)
    }

    async fn rest(&mut self) {
        until(self.minister.member.context.map.clone(), |map| self.is_due(map)).await;
    }
}

/// Removes the versions of deleted snapshots, and has storage prune their shadows. Unfinished work stays in the state.
pub(super) struct Pruner<'a> {
    minister: &'a Minister,
    changes: watch::Receiver<()>,
    next: InodeId,
}

impl Job for Pruner<'_> {
    const RETRY: Option<Backoff> = Some(Backoff::fixed(LOOK_PAUSE));
    const RESTS_FIRST: bool = true;

    async fn step(&mut self) -> Result<Step, Failure> {
        let (minister, from, began) = (self.minister, self.next, Instant::now());
        self.changes.mark_unchanged();
        if let Some(id) = minister.reign.scan(|namespace, state| namespace.expiring(state)).await? {
            minister.shadows.log_snapshot(SnapshotStep::Expire(id)).await?;
            return Ok(Step::Again(began.elapsed()));
        }
        let page = minister
            .reign
            .scan(move |namespace, state| namespace.prunable(state, from, PAGE_FILES))
            .await?;
        self.next = page.last().map_or(InodeId(0), |last| InodeId(last.0 + 1));
        if page.is_empty() {
            return Ok(if from == InodeId(0) { Step::Done } else { Step::Again(LOOK_PAUSE) });
        }
        let pruned = stream::iter(page).map(|file| prune_file(minister, file));
        let results: Vec<Result<(), Failure>> =
            pruned.buffer_unordered(FILES_AT_ONCE).collect().await;
        results.into_iter().collect::<Result<(), _>>().map(|()| Step::Again(Duration::ZERO))
    }

    async fn rest(&mut self) {
        until(self.minister.member.machine.snapshots.subscribe(), |of| of.version > MapVersion(0))
            .await;
        let _the_sender_stays = self.changes.changed().await;
        sleep(LOOK_PAUSE).await;
    }
}

impl<'a> Pruner<'a> {
    pub fn new(minister: &'a Minister) -> Self {
        let mut changes = minister.member.machine.changes.subscribe();
        changes.mark_changed();
        Pruner { minister, changes, next: InodeId(0) }
    }
}

async fn prune_file(minister: &Minister, file: InodeId) -> Result<(), Failure> {
    let namespace = minister.member.machine.namespace();
    loop {
        match minister
            .reign
            .read_served(file, |state| namespace.pruning(state, file))?
            .here()
            .flatten()
        {
            None | Some(Pruning::Wait) => return Ok(()),
            Some(Pruning::End) => {
                minister.shadows.log_marks(&[file], SnapshotStep::EndShadows(file)).await?
            }
            Some(Pruning::Prune { chunk_bytes, shadow, heir }) => {
                let extent = PendingTruncate {
                    inode: file,
                    chunk_bytes,
                    data_end: shadow.end,
                    truncates: Vec::new(),
                };
                prune_objects(minister, Cleanup::Truncate(extent), shadow, heir).await?;
                minister.shadows.log_snapshot(SnapshotStep::Pruned(file, shadow.sequence)).await?;
                metrics::counter!("ministry_minister_shadows_pruned_total").increment(1);
            }
        }
    }
}

/// Prunes a shadow at the objects that `extent` would be sent to.
async fn prune_objects(
    minister: &Minister,
    extent: Cleanup,
    shadow: Shadow,
    heir: Option<Shadow>,
) -> Result<(), Failure> {
    let (storage, failed) =
        (minister.reign.cleanup(), || Failure("storage refuses, or does not answer".to_owned()));
    storage.knows(&extent).then_some(()).ok_or_else(failed)?;
    for mut request in Vec::from_iter(storage.requests(&[extent]).into_values().flatten()) {
        let mut offset = 0;
        loop {
            let began = Instant::now();
            request.action = DataAction::Snapshot(SnapshotAction::Prune { shadow, heir, offset });
            let DataOutcome::Searched { at, .. } =
                storage.ask(&request).await.map_err(|_| failed())?
            else {
                break;
            };
            offset = at;
            // The requests of clients have waited meanwhile.
            sleep(began.elapsed()).await;
        }
    }
    Ok(())
}
