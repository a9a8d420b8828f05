//! The minister's part of the trash: expiry, and the recall before a restore.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_namespace::{Command, TrashScan};
use ministry_types::format::WIRE_VERSION_OF_LEVEL_3;
use ministry_types::inode_set::InodeSet;
use ministry_types::{InodeId, MinistryId, Timestamp, mutant};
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
            let due;
            (due, scan) = step.await?;
            let directories = due.iter().filter_map(|record| record.directory).collect();
            let needed = self.needed_directories(directories).await;
            let mut keys = Vec::new();
            for record in due {
                match record.directory.is_some_and(|directory| needed.contains(&directory)) {
                    true => scan.postpone(&record, time),
                    false => keys.push(scan.expire(record)),
                }
            }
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

    /// Returns those removed directories that lead to names in the trash, or whose owners do not answer.
    async fn needed_directories(&self, directories: Vec<InodeId>) -> BTreeSet<InodeId> {
        let mut by_owner = BTreeMap::<MinistryId, Vec<InodeId>>::new();
        for directory in directories {
            if let Some(owner) = self.member.context.map.borrow().ownership.owner(directory) {
                by_owner.entry(owner).or_default().push(directory);
            }
        }
        let mut needed = BTreeSet::new();
        for (owner, directories) in by_owner {
            let asked = directories.clone();
            let holders = if owner == self.member.ministry {
                self.trash_holders(asked).await
            } else {
                self.call_minister_since(
                    WIRE_VERSION_OF_LEVEL_3,
                    owner,
                    |node, context| async move { node.trash_holders(context, owner, asked).await },
                )
                .await
            };
            needed.extend(holders.unwrap_or(directories));
        }
        needed
    }

    /// Returns those removed directories of this ministry that lead to names in the trash. Cancel safe.
    pub async fn trash_holders(&self, directories: Vec<InodeId>) -> Result<Vec<InodeId>, Refusal> {
        self.linearize().await?;
        let holders = self.scan(move |namespace, state| {
            let mut holders = Vec::new();
            for directory in directories {
                holders.extend(namespace.leads_to_trash(state, directory)?.then_some(directory));
            }
            Ok(holders)
        });
        holders.await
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
