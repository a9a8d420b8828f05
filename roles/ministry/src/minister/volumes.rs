//! Changes the settings of volumes, and their labels for the president.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ministry_namespace::{Command, CommandReply, Namespace, VolumeStep};
use ministry_types::check::{Link, Probe, Probed};
use ministry_types::kv::{KvError, KvRead};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::volumes::{LABEL_BATCH, LabelBatch, LabelState, VolumeId, VolumeSetting};
use ministry_types::{InodeId, MapVersion};
use ministry_wire::admin::AdminClient;
use ministry_wire::minister::Refusal;
use ministry_wire::volumes::{TaskReply, VolumeRequest, VolumeStatus, VolumeTask};
use tokio::time::timeout;

use super::Minister;
use super::state::leases::{Author, busy};

impl Minister {
    /// Waits a moment until the ministry has this version of the table, or a later one.
    pub(super) async fn await_volumes(&self, version: MapVersion) -> Result<(), Refusal> {
        let mut tables = self.member.machine.volumes.subscribe();
        let logged =
            timeout(ATTEMPT_TIMEOUT / 2, tables.wait_for(|table| table.version >= version));
        logged.await.map(drop).map_err(|_| busy())
    }

    /// Returns whether the ministry has all tables from before its creation.
    pub(super) fn has_first_volumes(&self) -> bool {
        let map = self.member.context.map.borrow();
        map.ministries.contains_key(&self.member.ministry)
            && self.member.machine.volumes.borrow().version >= map.volumes.version
            && self.member.machine.snapshots.borrow().version >= map.snapshots.version
    }

    /// Succeeds when all ministries have logged a setting. Cancel safe.
    pub async fn set_volume(
        &self,
        volume: VolumeId,
        setting: VolumeSetting,
    ) -> Result<(), Refusal> {
        let known = Arc::clone(&self.member.context.map.borrow().volumes);
        let confirmed = &self.state.confirmed_volumes;
        if known.version.0 == confirmed.load(Ordering::Relaxed)
            && known.get(volume).is_some_and(|row| row.settings.has(setting))
        {
            return Ok(());
        }
        let status = self.request_volumes(VolumeRequest::Set(volume, setting)).await;
        let status = status.filter(|of| of.is_ordered && of.lagging.is_empty()).ok_or_else(busy)?;
        confirmed.fetch_max(status.table.version.0, Ordering::Relaxed);
        Ok(())
    }

    pub(super) async fn request_volumes(&self, request: VolumeRequest) -> Option<VolumeStatus> {
        let send =
            |admin: AdminClient, context| async move { admin.volume(context, request).await };
        self.call_president(send).await
    }

    /// Carries out a task of the president. Cancel safe.
    pub async fn volume_task(&self, task: VolumeTask) -> Result<TaskReply, Refusal> {
        self.linearize().await?;
        match task {
            VolumeTask::Await(version) => {
                self.await_volumes(version).await.map(|()| TaskReply::Done)
            }
            VolumeTask::Probe(inodes) => {
                let found = self.probe(inodes.into_iter().map(Probe::Inode).collect()).await?;
                (!found.contains(&Probed::Unknown))
                    .then_some(TaskReply::Probed(found))
                    .ok_or_else(busy)
            }
            VolumeTask::List(directories) => {
                let listed = self.scan(move |namespace, state| {
                    namespace.unless_frozen(state, |state| list(namespace, state, directories))
                });
                listed.await?.flatten().ok_or_else(busy)
            }
            VolumeTask::Label(since, batch) => {
                self.label(since, batch).await.map(TaskReply::Labelled)
            }
            VolumeTask::MeasureTrash(named) => self.measure_trash(&named),
            VolumeTask::EvictTrash(files, time) => Box::pin(self.evict_trash(files, time)).await,
            VolumeTask::EvictNames(names, time) => Box::pin(self.evict_names(names, time)).await,
            VolumeTask::Dissolve(since, from) => {
                let found = self
                    .scan(move |namespace, state| namespace.labels_to_dissolve(state, since, from));
                let (inodes, next) = found.await?.ok_or_else(busy)?;
                let count = inodes.len() as u64;
                if count > 0 {
                    self.log_labels(inodes.clone(), VolumeStep::Dissolve(since, inodes)).await?;
                }
                Ok(TaskReply::Dissolved { count, next })
            }
        }
    }

    async fn label(
        &self,
        since: MapVersion,
        batch: LabelBatch,
    ) -> Result<Vec<LabelState>, Refusal> {
        let read = |batch: LabelBatch| {
            self.scan(move |namespace, state| namespace.label_states(state, since, &batch))
        };
        let states = read(batch.clone()).await?.ok_or_else(busy)?;
        let with_states = batch.inodes.iter().copied().zip(&states);
        let inodes =
            Vec::from_iter(with_states.filter(|of| *of.1 == LabelState::Due).map(|of| of.0));
        if inodes.is_empty() {
            return Ok(states);
        }
        let due = LabelBatch { inodes: inodes.clone(), inside: batch.inside.clone() };
        self.log_labels(inodes, VolumeStep::Label(since, due)).await?;
        read(batch).await?.ok_or_else(busy)
    }

    async fn log_labels(&self, inodes: Vec<InodeId>, step: VolumeStep) -> Result<(), Refusal> {
        let count = inodes.len() as u64;
        let mut change = self.begin_change(inodes, Author::Any).await?;
        let reply = self.member.command(&Command::Volume { epoch: self.epoch, step }).await;
        change.end_logging(&reply);
        (reply?.1 == CommandReply::Done).then_some(()).ok_or_else(busy)?;
        metrics::counter!("ministry_minister_relabelled_inodes_total").increment(count);
        Ok(())
    }
}

/// Lists a page, from the last directory on. `None`: one of them has migrated.
fn list(
    namespace: &Namespace,
    state: &dyn KvRead,
    mut unfinished: Vec<(InodeId, u64)>,
) -> Result<Option<TaskReply>, KvError> {
    let mut entries = Vec::new();
    while let Some((directory, after)) = unfinished.pop_if(|_| entries.len() < LABEL_BATCH) {
        if namespace.is_remote(state, directory)? {
            return Ok(None);
        }
        let (page, is_last) =
            namespace.entries(state, directory, after, LABEL_BATCH - entries.len())?;
        unfinished.extend(page.last().filter(|_| !is_last).map(|last| (directory, last.cookie)));
        entries.extend(
            page.iter().map(|of| (Link { directory, cookie: of.cookie, inode: of.inode }, of.kind)),
        );
    }
    Ok(Some(TaskReply::Listed { entries, unfinished }))
}
