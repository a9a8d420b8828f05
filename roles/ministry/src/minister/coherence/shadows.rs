//! Gives files the shadows in which storage saves their blocks for a snapshot.

use std::sync::Arc;

use ministry_namespace::{Command, CommandReply, SnapshotStep};
use ministry_types::{InodeId, MapVersion, mutant};
use ministry_wire::minister::Refusal;

use super::recalls::Recalls;
use super::writes::Writes;
use crate::member::Member;
use crate::minister::reign::Reign;
use crate::minister::state::leases::{Author, busy};

/// Files that get their shadows in one log entry.
const SHADOWS_AT_ONCE: usize = 512;

/// Logs the steps of snapshots.
pub struct Shadows {
    pub(crate) member: Arc<Member>,
    pub(crate) reign: Arc<Reign>,
    pub(crate) writes: Arc<Writes>,
    pub(crate) recalls: Arc<Recalls>,
}

impl Shadows {
    pub(crate) async fn log_snapshot(&self, step: SnapshotStep) -> Result<(), Refusal> {
        let (_, reply) =
            self.member.command(&Command::Snapshot { epoch: self.reign.epoch, step }).await?;
        (reply == CommandReply::Done).then_some(()).ok_or_else(busy)
    }

    /// Logs a step that changes the layouts of files. Cancel safe.
    pub(crate) async fn log_marks(
        &self,
        files: &[InodeId],
        step: SnapshotStep,
    ) -> Result<(), Refusal> {
        self.log_layouts(files, Command::Snapshot { epoch: self.reign.epoch, step }).await
    }

    /// The same for any command.
    pub(crate) async fn log_layouts(
        &self,
        files: &[InodeId],
        command: Command,
    ) -> Result<(), Refusal> {
        let mut change = self.recalls.begin_change(files.to_vec(), Author::Any).await?;
        // A fence must have the present size, and no report under the old mark may be accepted behind it.
        let reply = match *files {
            [only] => self.writes.settle_then(only, command).await,
            _ => self.member.command(&command).await.map(|(_, reply)| reply),
        };
        let reply =
            reply.and_then(|reply| (reply == CommandReply::Done).then_some(()).ok_or_else(busy));
        change.end_logging(&reply);
        reply
    }

    /// Begins a shadow for each of these files whose present data a snapshot reads. Returns those. Cancel safe.
    pub(crate) async fn begin_shadows(&self, files: &[InodeId]) -> Result<Vec<InodeId>, Refusal> {
        let (machine, mut due) = (&self.member.machine, Vec::new());
        if machine.snapshots.borrow().version == MapVersion(0) || mutant!("right-begins-no-shadow")
        {
            return Ok(due);
        }
        for file in files {
            let is_due = self.reign.read(|state| machine.namespace().needs_shadow(state, *file))?;
            due.extend(is_due.then_some(*file));
        }
        for part in due.chunks(SHADOWS_AT_ONCE) {
            Box::pin(self.log_marks(part, SnapshotStep::BeginShadows(part.to_vec()))).await?;
        }
        Ok(due)
    }
}
