//! Removes the ephemeral files of clients that have no session.

use std::sync::Arc;

use futures::future::join_all;
use ministry_types::coordination::Coordination;
use ministry_types::operations::{Name, Operation, Outcome};
use ministry_types::{Caller, InodeId, SessionId, Timestamp};
use ministry_wire::minister::{ChangeRequest, Refusal, RequestId};

use super::Minister;
use super::state::leases::busy;

/// Files that are removed concurrently.
const PAGE_FILES: usize = 64;

impl Minister {
    /// Tries each file once. Fails if one is left. Cancel safe.
    pub(in crate::ministry) async fn expire_files(self: &Arc<Self>) -> Result<(), Refusal> {
        let (mut from, mut result) = (Vec::new(), Ok(()));
        loop {
            let page = self
                .scan(move |namespace, state| namespace.expired_files(state, &from, PAGE_FILES));
            let page = page.await?;
            if page.next.is_empty() {
                return result;
            }
            self.check_serves()?;
            if self.member.machine.ephemerals.is_in_grace() {
                return Err(busy());
            }
            let removed = join_all(page.files.into_iter().map(|file| self.expire_file(file))).await;
            result = result.and(removed.into_iter().collect());
            from = page.next;
        }
    }

    async fn expire_file(
        self: &Arc<Self>,
        (parent, name, inode): (InodeId, Name, InodeId),
    ) -> Result<(), Refusal> {
        let request = ChangeRequest {
            ministry: self.member.ministry,
            // It only names the commit record of a transaction.
            id: RequestId { session: SessionId::default(), slot: 0, sequence: inode.0 },
            caller: Caller::root(),
            operation: Operation::Coordination(Coordination::Expire { parent, name }),
            cache: None,
            grows_from: None,
            after: Timestamp::default(),
        };
        self.check_ownership(&[parent])?;
        let reply = match self.needs_transaction(&request).await? {
            true => self.coordinate(request).await?,
            false => self.change_locally(request, None).await?,
        };
        let Ok(Outcome::Unlinked { .. }) = reply.result else { return Err(busy()) };
        metrics::counter!("ministry_minister_ephemeral_files_expired_total").increment(1);
        Ok(())
    }
}
