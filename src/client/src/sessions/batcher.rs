//! Sends the changes that many callers make at the same moment in one call.
//!
//! A batch gathers only until the runtime has run its other ready tasks, so no change waits for a timer or for an earlier
//! call. The callers that one reply wakes thus share the next call.
//!
//! # Invariants
//!
//! Each change keeps its own replay slot and result. A batch is only its first attempt: retries go alone.

use std::sync::{Arc, Weak};

use ministry_transport::trace::{self, Stage};
use ministry_types::limits::BATCH_CHANGES_MAX;
use ministry_wire::minister::{ChangeReply, ChangeRequest};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::cluster::retry::{Attempt, UnknownReason};
use crate::cluster::routing::Ministries;

/// Number of a session's changes under way from which they are batched. Fewer rarely begin together.
pub(crate) const BATCHED_FROM: usize = 12;

/// Changes with their callers. Empty once they are sent.
type Batch = Mutex<Vec<(ChangeRequest, oneshot::Sender<Attempt<ChangeReply>>)>>;

/// The newest batch of a session.
#[derive(Debug, Default)]
pub(crate) struct Batcher(Mutex<Weak<Batch>>);

impl Batcher {
    /// Makes one attempt of a change.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown. The other changes go on.
    pub async fn attempt(
        &self,
        ministries: &Arc<Ministries>,
        request: ChangeRequest,
    ) -> Attempt<ChangeReply> {
        let _waiting = trace::waiting(Stage::Minister);
        let (sender, result) = oneshot::channel();
        self.add(ministries, request, sender);
        result.await.unwrap_or(Attempt::Unknown(UnknownReason::Broken))
    }

    fn add(
        &self,
        ministries: &Arc<Ministries>,
        request: ChangeRequest,
        caller: oneshot::Sender<Attempt<ChangeReply>>,
    ) {
        let mut newest = self.0.lock();
        if let Some(batch) = newest.upgrade() {
            let mut batch = batch.lock();
            if (1..BATCH_CHANGES_MAX).contains(&batch.len()) {
                return batch.push((request, caller));
            }
        }
        let batch = Arc::new(Mutex::new(vec![(request, caller)]));
        *newest = Arc::downgrade(&batch);
        drop(newest);
        tokio::spawn(send(batch, Arc::clone(ministries)));
    }
}

/// Ends within the time of an attempt.
async fn send(batch: Arc<Batch>, ministries: Arc<Ministries>) {
    tokio::task::yield_now().await;
    let (requests, callers): (Vec<_>, Vec<_>) =
        batch.lock().drain(..).filter(|(_, caller)| !caller.is_closed()).unzip();
    for (caller, attempt) in callers.into_iter().zip(ministries.attempt_changes(requests).await) {
        let _has_given_up = caller.send(attempt).is_err();
    }
}
