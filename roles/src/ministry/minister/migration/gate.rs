//! Holds the requests for a batch back.
//!
//! A request first records its change, right or turn, and then looks at the gate. A migration first
//! blocks the gate, and then looks at these records. So one of them sees the other. The gate opens
//! only when the state shows whether the batch is frozen, so it is read before the state.

use ministry_types::inode_set::InodeSet;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{InodeId, mutant};
use ministry_wire::minister::Refusal;
use tokio::time::timeout;

use crate::ministry::minister::Minister;
use crate::ministry::minister::state::leases::busy;
use crate::ministry::minister::state::migration::Gate;

/// No lease is granted on some numbers until this is dropped.
pub(super) struct Withheld<'a>(&'a Minister);

impl Withheld<'_> {
    pub fn new(minister: &Minister, numbers: InodeSet) -> Withheld<'_> {
        let withheld = Withheld(minister);
        withheld.set(Gate { numbers, is_blocked: false });
        withheld
    }

    pub fn set(&self, gate: Gate) {
        self.0.state.migration.gate.send_replace(gate);
        // A grant may have passed the gate already.
        self.0.state.leases.outdate_answers();
    }
}

impl Drop for Withheld<'_> {
    fn drop(&mut self) {
        self.set(Gate::default());
    }
}

impl Minister {
    /// Returns whether no client may get a lease on an inode, or get it for itself.
    pub(in crate::ministry) fn is_withheld(&self, inode: InodeId) -> bool {
        (self.is_locked(inode) && !mutant!("lease-on-a-locked-inode"))
            || self.is_migrating(inode)
            || (self.awaits_report(inode) && !mutant!("clerk-answers-during-the-reclaim"))
    }

    /// Returns whether an inode is in a batch that is being prepared, or is frozen.
    pub(in crate::ministry::minister) fn is_migrating(&self, inode: InodeId) -> bool {
        let is_next = self.state.migration.gate.borrow().numbers.contains(inode);
        (is_next || self.has_frozen(&[inode])) && !mutant!("lease-on-a-migrating-inode")
    }

    /// Returns whether a client may be writing to a file at storage, so that it cannot migrate.
    pub(in crate::ministry) fn is_in_use(&self, inode: InodeId) -> bool {
        self.state.writers.has(inode) || self.state.append_turns.is_active(inode)
    }

    fn has_frozen(&self, inodes: &[InodeId]) -> bool {
        let batch = self.member.machine.frozen.borrow();
        batch.as_ref().is_some_and(|of| inodes.iter().any(|inode| of.numbers.contains(*inode)))
    }

    /// Fails if changes of one of these inodes must wait for a batch.
    pub(in crate::ministry::minister) fn check_unblocked(
        &self,
        inodes: &[InodeId],
    ) -> Result<(), Refusal> {
        let is_blocked = self.state.migration.gate.borrow().blocks(inodes);
        if is_blocked || self.has_frozen(inodes) { Err(busy()) } else { Ok(()) }
    }

    /// Waits for the batch that blocks one of these inodes.
    pub(in crate::ministry::minister) async fn await_unblocked(
        &self,
        inodes: &[InodeId],
    ) -> Result<(), Refusal> {
        if self.check_unblocked(inodes).is_ok() {
            return Ok(());
        }
        // Boxed, because the future of each request contains this one.
        Box::pin(async {
            let mut gate = self.state.migration.gate.subscribe();
            let opened = timeout(ATTEMPT_TIMEOUT / 2, gate.wait_for(|gate| !gate.blocks(inodes)));
            opened.await.map(drop).map_err(|_| busy())?;
            if self.has_frozen(inodes) { self.await_thaw().await } else { Ok(()) }
        })
        .await
    }

    /// Waits until the present batch is no longer frozen. Gives up before a client would take this
    /// node for unreachable.
    pub(in crate::ministry::minister) async fn await_thaw(&self) -> Result<(), Refusal> {
        let mut frozen = self.member.machine.frozen.subscribe();
        let Some(number) = frozen.borrow().as_ref().map(|batch| batch.number) else {
            return Ok(());
        };
        let thawed = frozen.wait_for(|batch| batch.as_ref().is_none_or(|of| of.number != number));
        timeout(ATTEMPT_TIMEOUT / 4, thawed).await.map(drop).map_err(|_| busy())
    }

    /// Returns whether this ministry owns an inode, and has not frozen it.
    pub(in crate::ministry::minister) fn is_served(&self, inode: InodeId) -> Result<bool, Refusal> {
        let namespace = self.member.machine.namespace();
        let is_remote = self.read(|state| {
            namespace.unless_frozen(state, |state| namespace.is_remote(state, inode))
        });
        Ok(is_remote? == Some(false))
    }

    /// Fails unless this ministry serves all these inodes. The map is not asked, because it can lag.
    pub(in crate::ministry::minister) fn check_ownership(
        &self,
        inodes: &[InodeId],
    ) -> Result<(), Refusal> {
        self.check_unblocked(inodes)?;
        inodes.iter().try_for_each(|inode| match self.is_served(*inode)? {
            true => Ok(()),
            false => Err(self.member.not_owner(*inode)),
        })
    }
}
