//! Takes the detached directories of removed trees apart.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use ministry_namespace::{Command, CommandReply, Namespace, RemovalStep};
use ministry_types::kv::{KvError, KvRead};
use ministry_types::transactions::DetachedEntry;
use ministry_types::{InodeId, MinistryId};
use ministry_wire::minister::Refusal;
use ministry_wire::transactions::TransactionRequest;

use super::Minister;
use super::state::leases::{Author, busy};

/// Entries that one round removes, and the directories that it takes them from.
const ROUND_ENTRIES: usize = 1024;
const ROUND_DIRECTORIES: usize = 256;

/// Where the next round begins. So no round reads over removed entries, or sticks at those whose
/// owner is down.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RemovalCursor {
    directory: InodeId,
    after: u64,
}

#[derive(Default)]
struct Round {
    directories: Vec<InodeId>,
    entries: Vec<DetachedEntry>,
    next: RemovalCursor,
}

fn read_round(
    namespace: &Namespace,
    state: &dyn KvRead,
    from: RemovalCursor,
) -> Result<Round, KvError> {
    let mut round = Round::default();
    for directory in namespace.detached(state, from.directory, ROUND_DIRECTORIES)? {
        let after = if directory == from.directory { from.after } else { 0 };
        let room = ROUND_ENTRIES - round.entries.len();
        let (entries, end) = namespace.entries(state, directory, after, room)?;
        round.directories.push(directory);
        let ctime = namespace.attributes(state, directory)?.map(|of| of.ctime).unwrap_or_default();
        let found = entries.iter().map(|of| DetachedEntry {
            directory,
            cookie: of.cookie,
            inode: of.inode,
            ctime,
        });
        round.entries.extend(found);
        if !end {
            round.next = RemovalCursor {
                directory,
                after: entries.last().map_or(after, |last| last.cookie),
            };
            break;
        }
        round.next = RemovalCursor { directory: InodeId(directory.0 + 1), after: 0 };
    }
    Ok(round)
}

impl Minister {
    /// Removes the next entries. After the last one, the cursor is at the beginning again. Cancel safe.
    pub(in crate::ministry) async fn remove_entries(
        &self,
        cursor: &mut RemovalCursor,
    ) -> Result<(), Refusal> {
        let from = *cursor;
        let round = self.scan(move |namespace, state| read_round(namespace, state, from)).await?;
        *cursor = round.next;
        let map = Arc::clone(&self.member.context.map.borrow());
        let mut by_owner = BTreeMap::<MinistryId, Vec<DetachedEntry>>::new();
        for entry in &round.entries {
            by_owner
                .entry(map.ownership.owner(entry.inode).ok_or_else(busy)?)
                .or_default()
                .push(*entry);
        }
        let drop_links = |(owner, entries): (MinistryId, Vec<DetachedEntry>)| async move {
            self.ask(owner, TransactionRequest::DropLinks(entries.clone())).await.map(|_| entries)
        };
        let dropped = join_all(by_owner.into_iter().map(drop_links)).await;
        let mut cookies: BTreeMap<InodeId, Vec<u64>> =
            round.directories.iter().map(|of| (*of, Vec::new())).collect();
        cookies
            .retain(|directory, _| round.entries.iter().all(|entry| entry.directory != *directory));
        for entry in dropped.iter().flatten().flatten() {
            cookies.entry(entry.directory).or_default().push(entry.cookie);
        }
        if !cookies.is_empty() {
            let count: usize = cookies.values().map(Vec::len).sum();
            self.log_removal(RemovalStep::DropEntries(cookies.into_iter().collect())).await?;
            metrics::counter!("ministry_minister_tree_entries_removed_total")
                .increment(count as u64);
        }
        dropped.into_iter().try_for_each(|result| result.map(drop))
    }

    pub(super) async fn log_removal(&self, step: RemovalStep) -> Result<(), Refusal> {
        if matches!(step, RemovalStep::DropLinks(_)) {
            self.check_orphan_backlog()?;
        }
        let mut change = self.begin_change(step.inodes(), Author::Any).await?;
        let time = self.member.context.clock.now();
        let reply = self.member.command(&Command::Removal { epoch: self.epoch, time, step }).await;
        change.end_logging(&reply);
        (reply?.1 == CommandReply::Done).then_some(()).ok_or_else(busy)
    }
}
