//! The minister's part in snapshots. See `docs/design/snapshots.md`.

mod gate;
mod reads;
mod rounds;

use ministry_namespace::{Command, CommandReply, SnapshotStep};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{InodeId, MapVersion, mutant};
use ministry_wire::minister::Refusal;
use tokio::time::timeout;

use super::Minister;
use super::state::leases::{Author, busy};

/// Files that get their shadows in one log entry.
const SHADOWS_AT_ONCE: usize = 512;

impl Minister {
    /// Waits a moment until the ministry has this version of the table, or a later one.
    pub(super) async fn await_snapshots(&self, version: MapVersion) -> Result<(), Refusal> {
        let mut headers = self.member.machine.snapshots.subscribe();
        let logged = timeout(ATTEMPT_TIMEOUT / 2, headers.wait_for(|of| of.version >= version));
        logged.await.map(drop).map_err(|_| busy())
    }

    pub(super) async fn log_snapshot(&self, step: SnapshotStep) -> Result<(), Refusal> {
        let (_, reply) =
            self.member.command(&Command::Snapshot { epoch: self.epoch, step }).await?;
        (reply == CommandReply::Done).then_some(()).ok_or_else(busy)
    }

    /// Logs a step that changes the layouts of files. Cancel safe.
    pub(super) async fn log_marks(
        &self,
        files: &[InodeId],
        step: SnapshotStep,
    ) -> Result<(), Refusal> {
        let mut change = self.begin_change(files.to_vec(), Author::Any).await?;
        // A fence must have the present size, and no report under the old mark may be accepted behind it.
        let reply = match *files {
            [only] => self
                .settle_then(only, Command::Snapshot { epoch: self.epoch, step })
                .await
                .and_then(|reply| (reply == CommandReply::Done).then_some(()).ok_or_else(busy)),
            _ => self.log_snapshot(step).await,
        };
        change.end_logging(&reply);
        reply
    }

    /// Begins a shadow for each of these files whose present data a snapshot reads. Returns those. Cancel safe.
    pub(super) async fn begin_shadows(&self, files: &[InodeId]) -> Result<Vec<InodeId>, Refusal> {
        let (machine, mut due) = (&self.member.machine, Vec::new());
        if machine.snapshots.borrow().version == MapVersion(0) || mutant!("right-begins-no-shadow")
        {
            return Ok(due);
        }
        for file in files {
            let is_due = self.read(|state| machine.namespace().needs_shadow(state, *file))?;
            due.extend(is_due.then_some(*file));
        }
        for part in due.chunks(SHADOWS_AT_ONCE) {
            Box::pin(self.log_marks(part, SnapshotStep::BeginShadows(part.to_vec()))).await?;
        }
        Ok(due)
    }
}
