//! Makes requests wait while their volume is held.

use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::volumes::VolumeId;
use ministry_types::{InodeId, mutant};
use ministry_wire::minister::Refusal;
use tokio::time::{Instant, timeout_at};

use crate::minister::Minister;
use crate::minister::state::hold::{Attempt, Pass, Phase};
use crate::minister::state::leases::busy;

impl Minister {
    /// Returns whether an inode may be in a volume. One that is not here may be about to come.
    pub(super) fn may_be_in(&self, volume: VolumeId, inode: InodeId) -> bool {
        let namespace = self.member.machine.namespace();
        let is_outside = self.read_served(inode, |state| {
            Ok(namespace.exists(state, inode)? && !namespace.is_within(state, inode, volume)?)
        });
        is_outside.ok().and_then(|served| served.here()) != Some(true)
    }

    /// Returns the attempt that has reached a phase for an inode.
    pub(in crate::minister) fn held(&self, inode: InodeId, phase: Phase) -> Option<Attempt> {
        self.state.hold.in_phase(phase).filter(|attempt| self.may_be_in(attempt.volume, inode))
    }

    /// Returns `None` if a change of an inode must wait. Otherwise no snapshot of it is taken until the pass is dropped.
    pub(in crate::minister) fn try_pass(&self, inode: InodeId) -> Option<Pass<'_>> {
        let pass = self.state.hold.pass(inode);
        (self.held(inode, Phase::Holding).is_none() || mutant!("change-passes-the-hold"))
            .then_some(pass)
    }

    /// As [`Minister::try_pass`], and waits.
    pub(in crate::minister) async fn pass(&self, inode: InodeId) -> Result<Pass<'_>, Refusal> {
        loop {
            if let Some(pass) = self.try_pass(inode) {
                return Ok(pass);
            }
            self.await_release(inode, Phase::Holding).await?;
        }
    }

    /// Waits while an inode is held. Gives up before a client would take this node for unreachable.
    pub(in crate::minister) async fn await_release(
        &self,
        inode: InodeId,
        phase: Phase,
    ) -> Result<(), Refusal> {
        let mut deadline = None;
        while let Some(attempt) = self.held(inode, phase) {
            let deadline = *deadline.get_or_insert_with(|| Instant::now() + ATTEMPT_TIMEOUT / 2);
            // Boxed, because the future of each request contains this one.
            Box::pin(timeout_at(deadline, self.state.hold.changed(attempt)))
                .await
                .map_err(|_| busy())?;
        }
        Ok(())
    }
}
