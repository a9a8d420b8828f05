//! Works through the pending purges, or the pending truncations.
//!
//! A round sends one page of them to storage, and logs what is done. Rounds overlap, and leave out the files of placement
//! groups that have just failed. So the others never wait for such a group.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use ministry_namespace::Command;
use ministry_types::InodeId;
use ministry_types::kv::{KvError, KvRead};
use ministry_types::placement::mix;
use ministry_wire::minister::Refusal;
use tokio::time::{Instant, sleep_until};

use super::Minister;
use super::chunk_cleanup::{ChunkCleanup, Cleanup};
use super::state::cleanup_pacing::CleanupPacing;
use super::state::cursor::Cursor;
use crate::ministry::member::NamespaceMachine;

/// Interval at which rounds begin.
const ROUND: Duration = Duration::from_millis(200);
/// Rounds under way: more than begin while a request times out.
const ROUNDS_AT_ONCE: usize = 16;
const PURGES_PER_ROUND: usize = 4096;
const TRUNCATIONS_PER_ROUND: usize = 512;
/// The purge of a larger file never waits for a burst of removals.
const SMALL_BYTES: u64 = 256 << 10;

/// Selects a list of pending work.
#[derive(Debug, Clone, Copy)]
pub enum CleanupKind {
    Purges,
    Truncations,
}

impl Minister {
    /// Returns when the list is empty. Cancel safe: unfinished work stays in the replicated state.
    pub(in crate::ministry) async fn clean_up(&self, kind: CleanupKind) -> Result<(), Refusal> {
        let (cursor, pacing) = (Arc::new(Cursor::default()), CleanupPacing::default());
        let (mut rounds, mut under_way) = (FuturesUnordered::new(), BTreeSet::new());
        let (mut due, mut number) = (Instant::now(), 0);
        loop {
            tokio::select! {
                biased;
                Some(ended) = rounds.next() => {
                    for inode in ended {
                        under_way.remove(&inode);
                    }
                    continue;
                }
                () = sleep_until(due), if rounds.len() < ROUNDS_AT_ONCE => {}
            }
            (due, number) = (Instant::now() + ROUND, number + 1);
            self.check_serves()?;
            let (cursor, machine) = (Arc::clone(&cursor), Arc::clone(&self.member.machine));
            let mut page =
                self.scan(move |_, state| kind.next_page(&cursor, &machine, state)).await?;
            if page.is_empty() && rounds.is_empty() {
                return Ok(());
            }
            if self.state.removals.delays_purges(Instant::now())
                && !self.member.context.disk.is_short()
            {
                page.retain(
                    |work| !matches!(work, Cleanup::Purge(of) if of.data_end <= SMALL_BYTES),
                );
            }
            let storage = self.cleanup();
            page.retain(|work| {
                storage.groups(work).all(|(pg, epoch)| !pacing.is_paused(pg, epoch))
                    && under_way.insert(work.inode())
            });
            rounds.push(self.cleanup_round(number, storage, page, &pacing));
        }
    }

    /// Returns the files of the page, whether they are done or not.
    async fn cleanup_round(
        &self,
        number: u64,
        storage: ChunkCleanup,
        page: Vec<Cleanup>,
        pacing: &CleanupPacing,
    ) -> Vec<InodeId> {
        let storage = &storage;
        let by_group =
            storage.requests(&page).into_iter().map(|(group, mut requests)| async move {
                // Otherwise one file that always pauses its group would starve those behind it.
                let first = mix(number) as usize % requests.len();
                requests.rotate_left(first);
                let mut failed = Vec::new();
                for request in requests {
                    if pacing.send(group, storage.send(&request)).await.is_err() {
                        failed.extend(request.inodes());
                    }
                }
                failed
            });
        let failed: BTreeSet<InodeId> = join_all(by_group).await.into_iter().flatten().collect();
        let is_done = |work: &&Cleanup| storage.knows(work) && !failed.contains(&work.inode());
        if let Err(refusal) = self.log_cleanup(page.iter().filter(is_done).collect()).await {
            tracing::debug!(ministry = %self.member.ministry, %refusal, "cleanup not logged; retrying");
        }
        page.iter().map(Cleanup::inode).collect()
    }

    async fn log_cleanup(&self, finished: Vec<&Cleanup>) -> Result<(), Refusal> {
        let (epoch, mut inodes, mut done) = (self.epoch, Vec::new(), Vec::new());
        for work in finished {
            match work {
                Cleanup::Purge(purge) => inodes.push(purge.inode),
                // The next owner repeats it.
                Cleanup::Truncate(cut) if self.check_unblocked(&[cut.inode]).is_err() => {}
                Cleanup::Truncate(cut) => {
                    done.extend(cut.truncates.last().map(|newest| (cut.inode, newest.sequence)));
                }
            }
        }
        if !done.is_empty() {
            self.member.command(&Command::TruncatesDone { epoch, done }).await?;
        }
        if let count @ 1.. = inodes.len() as u64 {
            self.member.command(&Command::PurgesDone { epoch, inodes }).await?;
            metrics::counter!("ministry_minister_files_purged_total").increment(count);
        }
        Ok(())
    }
}

impl CleanupKind {
    fn next_page(
        self,
        cursor: &Cursor,
        machine: &NamespaceMachine,
        state: &dyn KvRead,
    ) -> Result<Vec<Cleanup>, KvError> {
        let namespace = machine.namespace();
        match self {
            CleanupKind::Purges => {
                cursor.next_page(PURGES_PER_ROUND, Cleanup::inode, |from, max| {
                    let Some(first) = machine.first_purge()? else { return Ok(Vec::new()) };
                    let pending = namespace.pending_purges(state, from.max(first), max)?;
                    Ok(pending.into_iter().map(Cleanup::Purge).collect())
                })
            }
            CleanupKind::Truncations => {
                cursor.next_page(TRUNCATIONS_PER_ROUND, Cleanup::inode, |from, max| {
                    let pending = namespace.pending_truncates(state, from, max)?;
                    Ok(pending.into_iter().map(Cleanup::Truncate).collect())
                })
            }
        }
    }
}
