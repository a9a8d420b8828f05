//! Ends the transactions that a failure has interrupted, and forgets those that are finished.

use futures::future::join_all;
use futures::{StreamExt, stream};
use ministry_namespace::{Command, CommitRecord, TransactionStep};
use ministry_types::limits::TRANSACTIONS_MAX;
use ministry_types::mutant;
use ministry_types::transactions::TransactionId;
use ministry_wire::minister::Refusal;
use ministry_wire::transactions::{TransactionReply, TransactionRequest};

use crate::ministry::minister::Minister;

/// Commit records that one log entry removes.
const FORGOTTEN_AT_ONCE: usize = 1024;

impl Minister {
    /// Sends the results of decided transactions again, and forgets those that everybody has.
    pub(in crate::ministry) async fn complete_commits(&self) -> Result<(), Refusal> {
        let namespace = self.member.machine.namespace();
        let mut records = self.read(|state| namespace.commit_records(state))?;
        records.retain(|record| !self.is_running(record.id));
        let complete = |record: CommitRecord| async move {
            let request = record.request;
            self.finish_all(record).await.ok().map(|()| request)
        };
        let ended = stream::iter(records).map(complete).buffer_unordered(TRANSACTIONS_MAX);
        let finished: Vec<_> = ended.filter_map(std::future::ready).collect().await;
        for requests in finished.chunks(FORGOTTEN_AT_ONCE) {
            self.log_step(TransactionStep::Forget(requests.to_vec())).await?;
        }
        Ok(())
    }

    /// Releases the locks of those transactions that their coordinators have given up.
    pub(in crate::ministry) async fn release_abandoned(
        &self,
        transactions: Vec<TransactionId>,
    ) -> Result<(), Refusal> {
        let release = |id: TransactionId| async move {
            let reply = self.ask(id.coordinator, TransactionRequest::Inquire(id)).await?;
            if matches!(reply, TransactionReply::Done) {
                self.take_part(TransactionRequest::Abort(id)).await?;
            }
            Ok(())
        };
        join_all(transactions.into_iter().map(release)).await.into_iter().collect()
    }

    pub(super) async fn inquire(&self, id: TransactionId) -> Result<TransactionReply, Refusal> {
        if self.is_running(id) {
            return Ok(TransactionReply::Pending);
        }
        if !mutant!("abort-without-the-barrier") {
            // Its commit may still be on the way into the log.
            self.member.command(&Command::barrier(self.epoch)).await?;
        }
        let namespace = self.member.machine.namespace();
        let records = self.read(|state| namespace.commit_records(state))?;
        let is_committed = records.iter().any(|record| record.id == id);
        Ok(if is_committed { TransactionReply::Pending } else { TransactionReply::Done })
    }

    fn is_running(&self, id: TransactionId) -> bool {
        id.incarnation == self.member.context.incarnation
            && self.member.coordinator.is_running(id.number)
    }
}
