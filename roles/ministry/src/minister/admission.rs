//! Decides whether a read, a change or a lease may go on. The reclaim, transactions and migrations hold them back.
//!
//! | request | when it arrives | for the inodes that it then finds |
//! |---|---|---|
//! | read | [`Minister::admit_read`] | [`Minister::read_served`] |
//! | change | [`Minister::admit_change`] | [`Minister::take_back`] |
//! | lease | | [`Minister::admits_lease`] |

use ministry_types::kv::{KvError, KvRead};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{ClientId, InodeId, SessionId, mutant};
use ministry_wire::minister::Refusal;
use tokio::time::{Instant, timeout};

use super::Minister;
use super::state::hold::Phase;
use super::state::leases::{Author, Change, busy};

/// What a client is about to get.
#[derive(Clone, Copy)]
pub(super) enum Lease {
    /// The records of an inode.
    Records,
    /// The same, but only if nobody may write to it.
    Unwritten,
    /// Some bytes of a file.
    Region,
}

/// The result of a read about one inode.
pub(super) enum Served<T> {
    Here(T),
    Elsewhere,
    /// It has met a record of the frozen batch.
    Frozen,
}

impl<T> Served<T> {
    pub fn here(self) -> Option<T> {
        if let Served::Here(found) = self { Some(found) } else { None }
    }
}

impl Minister {
    /// Waits until a session may read an inode.
    pub async fn admit_read(
        &self,
        session: SessionId,
        client: ClientId,
        inode: InodeId,
    ) -> Result<(), Refusal> {
        self.serving_for(session, client)?;
        self.await_reports(&[inode]).await.map(drop)
    }

    /// Waits until a session may begin to change an inode. The inode may have left, but the reply can still be in its slot.
    pub(super) async fn admit_change(
        &self,
        session: SessionId,
        client: ClientId,
        inode: InodeId,
    ) -> Result<(), Refusal> {
        self.admit_read(session, client, inode).await?;
        self.await_unblocked(&[inode]).await
    }

    /// Returns whether a client may get a lease on an inode, or get it for itself.
    pub(super) fn admits_lease(&self, inode: InodeId, lease: Lease) -> bool {
        let is_withheld = match lease {
            Lease::Region => self.is_migrating(inode),
            Lease::Unwritten if self.state.writers.has(inode) => true,
            Lease::Records | Lease::Unwritten => {
                (self.is_locked(inode) && !mutant!("lease-on-a-locked-inode"))
                    || self.is_migrating(inode)
                    || (self.awaits_report(inode) && !mutant!("clerk-answers-during-the-reclaim"))
            }
        };
        // A snapshot is about to change its layout.
        let is_drained =
            || self.state.hold.in_phase(Phase::Draining).is_some() && self.state.writers.has(inode);
        !is_withheld && !is_drained()
    }

    /// Reads a few logged records, if this ministry owns an inode.
    pub(super) fn read_served<T>(
        &self,
        inode: InodeId,
        ask: impl Fn(&dyn KvRead) -> Result<T, KvError>,
    ) -> Result<Served<T>, Refusal> {
        let namespace = self.member.machine.namespace();
        let found = self.read(|state| {
            namespace.unless_frozen(state, |state| match namespace.is_remote(state, inode)? {
                true => Ok(Served::Elsewhere),
                false => ask(state).map(Served::Here),
            })
        });
        Ok(found?.unwrap_or(Served::Frozen))
    }

    /// Returns whether this ministry owns an inode, and has not frozen it.
    pub(super) fn is_served(&self, inode: InodeId) -> Result<bool, Refusal> {
        Ok(self.read_served(inode, |_| Ok(()))?.here().is_some())
    }

    /// Has a read repeated whose access time may be lost. A batch takes along only those that were noted before it was blocked.
    pub(super) async fn confirm_access(&self, inode: InodeId) -> Result<(), Refusal> {
        if self.check_ownership(&[inode]).is_err() {
            self.await_unblocked(&[inode]).await?;
            return Err(busy());
        }
        Ok(())
    }

    /// Takes leases back for a change, as [`Change::take_back`]. Returns whether a client may have had one of the inodes for
    /// itself. None of them leaves the ministry until the change ends.
    pub(super) async fn take_back(
        &self,
        change: &mut Change<'_>,
        objects: Vec<InodeId>,
        by: Author<'_>,
        deadline: Instant,
    ) -> Result<bool, Refusal> {
        let directories = change.affected.names.iter().map(|(directory, _)| *directory);
        let inodes: Vec<InodeId> = directories.chain(objects.iter().copied()).collect();
        self.await_unblocked(&inodes).await?;
        let had_own = self.recall(change, objects, by, deadline).await?;
        self.check_unblocked(&inodes)?;
        Ok(had_own)
    }

    /// Fails unless this ministry serves all these inodes. The map is not asked, because it can lag.
    pub(super) fn check_ownership(&self, inodes: &[InodeId]) -> Result<(), Refusal> {
        self.check_unblocked(inodes)?;
        inodes.iter().try_for_each(|inode| match self.is_served(*inode)? {
            true => Ok(()),
            false => Err(self.member.not_owner(*inode)),
        })
    }

    /// Fails if changes of one of these inodes must wait for a batch.
    pub(super) fn check_unblocked(&self, inodes: &[InodeId]) -> Result<(), Refusal> {
        let is_blocked = self.state.migration.gate.borrow().blocks(inodes);
        if is_blocked || self.has_frozen(inodes) { Err(busy()) } else { Ok(()) }
    }

    /// Waits until the present batch is no longer frozen. Gives up before a client would take this
    /// node for unreachable.
    pub(super) async fn await_thaw(&self) -> Result<(), Refusal> {
        let mut frozen = self.member.machine.frozen.subscribe();
        let Some(number) = frozen.borrow().as_ref().map(|batch| batch.number) else {
            return Ok(());
        };
        let thawed = frozen.wait_for(|batch| batch.as_ref().is_none_or(|of| of.number != number));
        timeout(ATTEMPT_TIMEOUT / 4, thawed).await.map(drop).map_err(|_| busy())
    }

    /// Waits for the batch that blocks one of these inodes.
    async fn await_unblocked(&self, inodes: &[InodeId]) -> Result<(), Refusal> {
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

    /// Returns whether an inode is in a batch that is being prepared, or is frozen.
    fn is_migrating(&self, inode: InodeId) -> bool {
        let is_next = self.state.migration.gate.borrow().numbers.contains(inode);
        (is_next || self.has_frozen(&[inode])) && !mutant!("lease-on-a-migrating-inode")
    }

    fn has_frozen(&self, inodes: &[InodeId]) -> bool {
        let batch = self.member.machine.frozen.borrow();
        batch.as_ref().is_some_and(|of| inodes.iter().any(|inode| of.numbers.contains(*inode)))
    }
}
