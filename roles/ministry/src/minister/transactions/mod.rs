//! Changes of names across ministries, by two-phase commit with presumed abort. See
//! `docs/design/transactions.md`.
//!
//! # Invariants
//!
//! No client has a lease on a locked inode, or has it in its journal.
//!
//! Locks are taken in one order: the rename mutex, then the ministries by their ids.
//!
//! # Failure modes
//!
//! While a participant does not reach the coordinator, its locks stay.

mod coordinator;
mod participant;
mod placement;
mod recovery;

use ministry_namespace::{Command, CommandReply, Scope, TransactionStep, TransactionTable};
use ministry_types::format::FeatureLevel;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{InodeId, LogIndex, MinistryId};
use ministry_wire::minister::{ChangeRequest, Refusal, RequestId};
use ministry_wire::transactions::{TransactionReply, TransactionRequest};
use tokio::time::{Instant, sleep_until, timeout};

use super::Minister;
use super::state::leases::busy;
pub(super) use recovery::Recovery;

impl Minister {
    /// Returns whether a request needs a transaction. If not, waits until none holds it up.
    /// `apply` checks both again.
    pub(super) async fn needs_transaction(&self, request: &ChangeRequest) -> Result<bool, Refusal> {
        let RequestId { session, slot, sequence } = request.id;
        let (namespace, operation) = (self.member.machine.namespace(), &request.operation);
        let mut tables = self.member.machine.transactions.subscribe();
        let deadline = Instant::now() + ATTEMPT_TIMEOUT / 2;
        loop {
            let table = tables.borrow_and_update().clone();
            let is_alone = || self.member.context.map.borrow().ministries.len() == 1;
            let is_unhindered =
                || is_alone() && !self.member.machine.volumes.borrow().is_labelling();
            if table.is_empty() && (!operation.may_span_ministries() || is_unhindered()) {
                return Ok(false);
            }
            let mut batches = self.member.machine.frozen.subscribe();
            let mut volumes = self.member.machine.volumes.subscribe();
            let scope =
                self.read(|state| match namespace.replayed(state, session, slot, sequence)? {
                    None => namespace.scope(state, &table, operation),
                    Some(_) if namespace.is_unfinished(state, (session, slot, sequence))? => {
                        Ok(Scope::Locked)
                    }
                    Some(_) => Ok(Scope::Local),
                })?;
            if scope != Scope::Locked {
                return Ok(scope == Scope::Remote);
            }
            tokio::select! {
                biased;
                _ = tables.changed() => {}
                _ = batches.changed() => {}
                _ = volumes.changed() => {}
                () = sleep_until(deadline) => return Err(busy()),
            }
        }
    }

    /// Returns whether a transaction has locked an inode.
    pub(super) fn is_locked(&self, inode: InodeId) -> bool {
        self.member.machine.transactions.borrow().is_locked(inode)
    }

    /// Waits until the locks meet a condition.
    pub(super) async fn await_locks(
        &self,
        condition: impl Fn(&TransactionTable) -> bool,
    ) -> Result<(), Refusal> {
        let mut tables = self.member.machine.transactions.subscribe();
        let met = timeout(ATTEMPT_TIMEOUT, tables.wait_for(|table| condition(table))).await;
        met.map(drop).map_err(|_| busy())
    }

    /// Sends a request to a minister, which may be this one. Any failure is [`Refusal::Busy`].
    pub(super) async fn ask(
        &self,
        ministry: MinistryId,
        request: TransactionRequest,
    ) -> Result<TransactionReply, Refusal> {
        if ministry == self.member.ministry {
            return Box::pin(self.take_part(request)).await.map_err(|_| busy());
        }
        let ends =
            matches!(request, TransactionRequest::Finish(_) | TransactionRequest::Inquire(_));
        if ends && self.member.context.map.borrow().is_removed(ministry) {
            // It had no lock and no commit record left.
            return Ok(TransactionReply::Done);
        }
        let level = self.level()?;
        let call = self.call_minister(ministry, |node, context| async move {
            node.transact(context, ministry, request, level).await
        });
        let (reply, level) = call.await?;
        self.reach_level(level).await.map_err(|_| busy())?;
        Ok(reply)
    }

    /// Answers another minister, whose ministry has this feature level. Cancel safe.
    pub async fn transact(
        &self,
        request: TransactionRequest,
        level: FeatureLevel,
    ) -> Result<(TransactionReply, FeatureLevel), Refusal> {
        self.reach_level(level).await?;
        Ok((self.take_part(request).await?, self.level()?))
    }

    async fn log_step(&self, step: TransactionStep) -> Result<(LogIndex, CommandReply), Refusal> {
        self.member.command(&Command::Transaction { epoch: self.epoch, step }).await
    }
}
