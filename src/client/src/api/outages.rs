//! Lets calls wait for the end of an outage, and saves the changes that cannot be applied afterwards.

mod folder;
mod home;
mod pieces;

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::time::Duration;

use futures::future::BoxFuture;
use ministry_types::{Caller, FsError, InodeId};
use tokio::task::futures::TaskLocalFuture;

use self::folder::{Batch, Saver};
use self::home::Home;
use super::client::Client;
use crate::cluster::pauses::{abandoned, check_awaited, with_patience};
use crate::pending::spool::Spooled;
use crate::pending::unsent::{Folder, Unsent};

/// Returns the supplementary groups of a user with a group.
pub type GroupsOf = Box<dyn Fn(u32, u32) -> BoxFuture<'static, Vec<u32>> + Send + Sync>;

fn count_changes(result: &'static str, count: usize) {
    metrics::counter!("ministry_client_unsent_changes_total", "result" => result)
        .increment(count as u64);
}

impl Client {
    /// Returns how often this client could not apply changes that it had accepted.
    #[doc(hidden)]
    pub fn loss_count(&self) -> u64 {
        self.core.sessions.losses.events()
    }

    /// Returns whether the nodes refuse the certificate of this client. That is no outage, so its calls should not wait.
    #[doc(hidden)]
    pub fn is_refused(&self) -> bool {
        self.core.sessions.ministries.is_refused()
    }

    /// Completes when the nodes refuse this client, but not within the first seconds. Cancel safe.
    #[doc(hidden)]
    pub async fn until_refused(&self) {
        const BETWEEN_LOOKS: Duration = Duration::from_secs(5);
        loop {
            tokio::time::sleep(BETWEEN_LOOKS).await;
            if self.is_refused() {
                return;
            }
        }
    }

    /// Runs some work. If `is_hard`, its calls wait for the cluster without a time limit. Tasks that it starts do not.
    #[doc(hidden)]
    pub fn waiting<F: Future>(&self, is_hard: bool, work: F) -> TaskLocalFuture<bool, F> {
        with_patience(is_hard, work)
    }

    /// Goes on with work that nobody waits for any more. It gets the outcomes of the changes that it has sent, and
    /// fails instead of sending another one.
    #[doc(hidden)]
    pub fn abandoning<F: Future>(work: F) -> TaskLocalFuture<(), F> {
        abandoned(work)
    }

    /// Fails within [`Client::abandoning`].
    #[doc(hidden)]
    pub fn check_awaited() -> Result<(), FsError> {
        check_awaited()
    }

    /// Waits without a time limit until storage has the kept data of a file, if the file has locks here. That data must not
    /// arrive after their release.
    #[doc(hidden)]
    pub async fn write_under_locks(&self, inode: InodeId) {
        let sessions = &self.core.sessions;
        if sessions.pending.behind.has(inode) && !sessions.files.locks.orders(inode).is_empty() {
            let _has_no_limit = Box::pin(with_patience(true, self.core.writer.settle(inode))).await;
        }
    }

    /// Saves the changes that the cluster does not take, until it is dropped. Each user gets a folder in the highest
    /// directory above a change that this user may write, up to `top`.
    #[doc(hidden)]
    pub fn save_unsent(self, top: InodeId, groups_of: GroupsOf) -> BoxFuture<'static, ()> {
        self.core.sessions.pending.unsent.switch(true);
        Box::pin(with_patience(true, async move {
            let queue = &self.core.sessions.pending.unsent;
            // What is taken from the queue and not saved yet, by user.
            let mut taken = DropGuard::new(BTreeMap::<u32, Batch>::new(), |lost| {
                queue.switch(false);
                for (uid, batch) in lost {
                    let count = batch.changes.iter().filter(|of| of.spooled.is_none()).count();
                    if count > 0 {
                        tracing::error!(uid, count, "unsent changes are not saved, and are lost");
                    }
                }
            });
            loop {
                let batches = &mut *taken;
                queue.save_next(|new| self.save_all(top, &groups_of, batches, new)).await;
            }
        }))
    }

    /// Returns whether [`Client::save_unsent`] has changes that are not saved yet. They are lost if it ends.
    #[doc(hidden)]
    pub fn has_unsaved_changes(&self) -> bool {
        self.core.sessions.pending.unsent.has_any()
    }

    /// Returns the paths of the last folders that a user may know of and that still exist, with zeros between them.
    pub(super) async fn unsent_folders(&self, caller: &Caller) -> Vec<u8> {
        let mut paths = Vec::new();
        for Folder { directory, path, .. } in self.core.sessions.pending.unsent.folders(caller) {
            if self.getattr(caller, directory).await.is_ok_and(|of| of.links > 0) {
                paths.push(path);
            }
        }
        paths.join(&0)
    }

    /// Adds new changes behind those that wait, and tries to save all. Returns the size of the saved ones.
    async fn save_all(
        &self,
        top: InodeId,
        groups_of: &GroupsOf,
        batches: &mut BTreeMap<u32, Batch>,
        new: Vec<Unsent>,
    ) -> usize {
        let (unsent, mut saved) = (&self.core.sessions.pending.unsent, 0);
        for change in new {
            // After a power cut, a step must not be applied that is saved already.
            if let Some(spooled) = &change.spooled {
                spooled.sync().await;
            }
            batches.entry(change.user.0).or_default().changes.push(change);
        }
        for batch in batches.values_mut() {
            let ((uid, gid), count) = (batch.changes[0].user, batch.changes.len());
            let caller = Caller { uid, gid, groups: groups_of(uid, gid).await };
            match Saver::new(self, caller, top).save(batch).await {
                Ok(Home { directory, path, .. }) => {
                    let folder = ministry_types::text::from_bytes(&path);
                    tracing::error!(uid, count, folder, "unsent changes are saved");
                    unsent.note_folder(Folder { user: uid, directory, path });
                    count_changes("saved", count);
                    for change in batch.changes.drain(..) {
                        saved += change.bytes();
                        change.spooled.into_iter().for_each(Spooled::release);
                    }
                }
                Err(error) if batch.refused < count => {
                    tracing::error!(uid, count, %error,
                        "unsent changes cannot be saved yet: make room, or let this user write a directory above them");
                    // An earlier folder would seem to have them.
                    unsent.forget_folders(uid);
                    count_changes("refused", count - std::mem::replace(&mut batch.refused, count));
                }
                Err(_) => {}
            }
        }
        batches.retain(|_, batch| !batch.changes.is_empty());
        saved
    }
}
