//! The calls and tasks of migrations. The tasks sleep while there is none.

use std::sync::Arc;
use std::time::Duration;

use ministry_namespace::FrozenBatch;
use ministry_types::InodeId;
use ministry_types::migration::Survey;
use ministry_wire::migration::{BatchRequest, BatchStatus, Children, ImportRequest, SurveyRequest};
use ministry_wire::minister::Refusal;
use ministry_wire::node::NodeRefusal;
use tokio::time::{Instant, sleep, timeout};

use super::Replica;

/// Pause between two attempts to finish a batch.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

impl Replica {
    /// Answers the president's request for a batch. Cancel safe.
    pub async fn migrate(&self, request: BatchRequest) -> Result<BatchStatus, NodeRefusal> {
        Ok(self.minister().ok_or(NodeRefusal::NotServing(self.id()))?.migrate(request).await)
    }

    /// Counts what a migration would move. Cancel safe.
    pub async fn survey(&self, request: SurveyRequest) -> Result<Survey, NodeRefusal> {
        let minister = self.minister().ok_or(NodeRefusal::NotServing(self.id()))?;
        let unread = |_| NodeRefusal::Failed("a minister could not list a directory".to_owned());
        minister.survey(request).await.map_err(unread)
    }

    /// Logs a part of a batch for this ministry. Cancel safe.
    pub async fn import(&self, request: ImportRequest) -> Result<(), Refusal> {
        self.await_minister().await?.import(request).await
    }

    /// Lists directories for the walk of another ministry. Cancel safe.
    pub async fn children(&self, directories: Vec<(InodeId, u64)>) -> Result<Children, Refusal> {
        self.await_minister().await?.children(directories).await
    }

    /// Runs the migrations of which this ministry is the source, until the replica is closed.
    pub(super) async fn run_migrations(&self) {
        let mut map = self.member.context.map.clone();
        while map.wait_for(|map| map.migrations.contains_key(&self.id())).await.is_ok() {
            let began = self.began.notified();
            match self.minister() {
                Some(minister) => minister.run_migration().await,
                None => began.await,
            }
        }
    }

    /// Finishes each frozen batch when it is decided. Cancel safe.
    pub(super) async fn finish_batches(&self) {
        let gauge = metrics::gauge!("ministry_minister_frozen_batch_age_seconds",
            "ministry" => self.id().to_string());
        let report = |age: Option<Duration>| {
            self.unfinished.lock().frozen = age;
            gauge.set(age.unwrap_or_default().as_secs_f64());
        };
        let (mut frozen, mut seen) = (self.member.machine.frozen.subscribe(), None);
        loop {
            let began = self.began.notified();
            let batch = frozen.borrow_and_update().clone().filter(|_| self.serves().is_some());
            let Some(batch) = batch else {
                report(None);
                tokio::select! {
                    biased;
                    _ = frozen.changed() => {}
                    () = began => {}
                }
                continue;
            };
            seen = seen.filter(|(number, _)| *number == batch.number);
            report(Some(seen.get_or_insert((batch.number, Instant::now())).1.elapsed()));
            self.finish_if_decided(&batch).await;
        }
    }

    async fn finish_if_decided(&self, batch: &FrozenBatch) {
        let mut map = self.member.context.map.clone();
        let decided = timeout(RETRY_PAUSE, map.wait_for(|map| map.has_decided(batch.number)));
        let Ok(map) = decided.await.map(|map| map.ok().map(|map| Arc::clone(&map))) else { return };
        let is_finished = match self.minister().zip(map) {
            Some((minister, map)) => minister.finish_batch(batch, map).await.is_ok(),
            None => false,
        };
        if !is_finished {
            sleep(RETRY_PAUSE).await;
        }
    }
}
