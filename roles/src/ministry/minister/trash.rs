//! The minister's part of the trash: expiry, and the recall before a restore.

use std::time::Duration;

use ministry_namespace::{Command, TrashScan};
use ministry_types::inode_set::InodeSet;
use ministry_types::{InodeId, Timestamp, mutant};
use ministry_wire::minister::Refusal;
use tokio::time::{Instant, sleep};

use super::Minister;
use super::state::leases::busy;

/// The longest pause after a step of a scan.
const STEP_PAUSE: Duration = Duration::from_millis(500);

impl Minister {
    /// Scans the whole trash, and deletes what has expired. Cancel safe.
    pub(in crate::ministry) async fn expire_trash(&self) -> Result<TrashScan, Refusal> {
        let mut scan = TrashScan::default();
        loop {
            self.check_serves()?;
            // Without a confirmed time, the scan only counts.
            let time = self.member.context.clock.confirmed_now().unwrap_or(Timestamp(i64::MIN));
            let began = Instant::now();
            let step = self.scan(move |namespace, state| {
                Ok((namespace.scan_trash(state, &mut scan, time)?, scan))
            });
            let keys;
            (keys, scan) = step.await?;
            if !keys.is_empty() {
                while self.check_orphan_backlog().is_err() {
                    self.check_serves()?;
                    sleep(STEP_PAUSE).await;
                }
                self.member
                    .command(&Command::ExpireTrash { epoch: self.epoch, time, keys })
                    .await?;
            }
            if scan.has_ended {
                return Ok(scan);
            }
            // Clients keep four fifths of the minister's time.
            sleep((4 * began.elapsed()).min(STEP_PAUSE)).await;
        }
    }

    /// Takes a file in the trash back from the client that may have created it in a journal. No lease shows such a file,
    /// and without a name it does not leave the journal with its directory.
    pub(super) async fn recall_from_creator(&self, inode: InodeId) -> Result<(), Refusal> {
        let namespace = self.member.machine.namespace();
        let creator = self.read(|state| {
            if !namespace.is_in_trash(state, inode)? || namespace.is_retained(state, inode)? {
                return Ok(None);
            }
            Ok(namespace.reservations(state, &InodeSet::of([inode]))?.into_keys().next())
        })?;
        let Some(creator) = creator.filter(|_| !mutant!("restored-file-stays-in-a-journal")) else {
            return Ok(());
        };
        // No claim covers the file.
        self.opened().await?;
        self.sessions.renewed(creator).ok_or_else(busy)?;
        self.state.leases.presume_name(creator, inode);
        self.share(vec![inode], &[]).await
    }
}
