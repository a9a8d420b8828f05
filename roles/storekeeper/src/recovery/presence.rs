//! Finds objects that a member has lost while it was down. Its disk does not show that: an absent object reads as holes,
//! and a write would begin a new one.
//!
//! So a master compares its list of objects with those of the other members, before it answers that it has none, and before
//! the first change. It lists a whole *window* of inode numbers, and remembers the result. New files have adjacent
//! numbers, so they rarely cost a message. A member notices by itself what it loses while it runs.
//!
//! # Invariants
//!
//! No change of an object reaches an in-sync member that lacks its earlier data. A returning member refuses it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use futures::future::try_join_all;
use ministry_types::{Epoch, Incarnation, InodeId, NodeId, ObjectId, PgId, encoding};
use ministry_wire::data::{DataAction, DataError, DataOutcome};
use parking_lot::Mutex;

use super::{Recovery, copies, on_demand};
use crate::replication::Replication;

/// Inode numbers in a window. A member that has just started must list 16 folders for one.
const WINDOW_INODES: u64 = 4096;
/// Number of windows above which all are forgotten.
const WINDOWS_MAX: usize = 1 << 14;

/// What this master knows of each window of each group.
#[derive(Debug, Default)]
pub(super) struct Presence(Mutex<BTreeMap<(PgId, u64), Arc<Window>>>);

#[derive(Debug)]
struct Window {
    /// Epoch since which this node is master.
    since: Epoch,
    /// Held while lists are compared.
    comparing: tokio::sync::Mutex<()>,
    known: Mutex<Known>,
}

#[derive(Debug, Default)]
struct Known {
    compared: BTreeMap<NodeId, Part>,
    /// Objects that the master or a member that counts has, and the other lacks.
    suspects: BTreeSet<InodeId>,
    /// Objects of the master that a returning member lacks.
    lacking: BTreeSet<(NodeId, InodeId)>,
}

/// The part that a member has in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    InSync(Incarnation),
    /// It is being brought up to date, and only what it has missed is compared.
    Returning(Incarnation),
    /// It has left, and no two members have been in sync since.
    Former,
}

impl Presence {
    fn window(&self, pg: PgId, since: Epoch, inode: InodeId) -> Arc<Window> {
        let (mut windows, key) = (self.0.lock(), (pg, inode.0 / WINDOW_INODES));
        if let Some(window) = windows.get(&key).filter(|window| window.since == since) {
            return Arc::clone(window);
        }
        if windows.len() >= WINDOWS_MAX {
            windows.clear();
        }
        let window =
            Arc::new(Window { since, comparing: Default::default(), known: Mutex::default() });
        windows.insert(key, Arc::clone(&window));
        window
    }

    /// Records that the members agree on an object. The caller has its lock.
    pub(super) fn clear(&self, pg: PgId, inode: InodeId) {
        if let Some(window) = self.0.lock().get(&(pg, inode.0 / WINDOW_INODES)) {
            window.known.lock().suspects.remove(&inode);
        }
    }
}

/// Fails if this master has no files of an object, and another member has. It is refilled then.
pub async fn before_reply(
    recovery: &Arc<Recovery>,
    since: Epoch,
    object: ObjectId,
) -> Result<(), DataError> {
    if recovery.replication.local.knows(object) {
        return Ok(());
    }
    agreed(recovery, since, object, &[]).await.map(drop)
}

/// Fails unless the in-sync members agree whether an object exists. Those that lack it are refilled then. `members`: all
/// that get the change.
pub async fn before_change(
    recovery: &Arc<Recovery>,
    since: Epoch,
    object: ObjectId,
    members: &[NodeId],
) -> Result<(), DataError> {
    let window = agreed(recovery, since, object, members).await?;
    for node in members {
        if window.known.lock().lacking.contains(&(*node, object.inode)) {
            copies::expect(&recovery.replication, since, object, *node).await?;
            window.known.lock().lacking.remove(&(*node, object.inode));
        }
    }
    Ok(())
}

async fn agreed(
    recovery: &Arc<Recovery>,
    since: Epoch,
    object: ObjectId,
    members: &[NodeId],
) -> Result<Arc<Window>, DataError> {
    let pg = recovery.replication.view.group_of(object);
    let window = recovery.presence.window(pg, since, object.inode);
    if !due(recovery, pg, &window, members).is_empty() {
        // Boxed, because the future of each request contains this one.
        Box::pin(compare(recovery, pg, &window, object, members)).await?;
    }
    let is_suspect = window.known.lock().suspects.contains(&object.inode);
    if is_suspect { Err(on_demand::refill(recovery, since, object)) } else { Ok(window) }
}

/// Returns the other members from which the master can get an object that it lacks.
fn holders(recovery: &Recovery, pg: PgId, since: Epoch) -> Vec<NodeId> {
    let mut nodes = recovery.references(pg, since);
    nodes.extend(recovery.stand_ins(pg, since));
    nodes
}

/// Returns the nodes whose lists have not been compared yet.
fn due(recovery: &Recovery, pg: PgId, window: &Window, members: &[NodeId]) -> Vec<(NodeId, Part)> {
    let Replication { view, groups, .. } = &*recovery.replication;
    let map = view.map();
    let Some(group) = map.pgs.get(pg) else { return Vec::new() };
    let part =
        |node| group.in_sync.get(&node).map_or(Part::Former, |process| Part::InSync(*process));
    let mut due: Vec<_> =
        holders(recovery, pg, window.since).into_iter().map(|node| (node, part(node))).collect();
    for node in members.iter().filter(|node| group.away.contains_key(node)) {
        if let Some(process) = groups.joining_process(pg, *node) {
            due.retain(|(other, _)| other != node);
            due.push((*node, Part::Returning(process)));
        }
    }
    let known = window.known.lock();
    due.retain(|(node, part)| match (known.compared.get(node), part) {
        (Some(Part::Returning(_)), Part::Former) => false,
        (compared, part) => compared != Some(part),
    });
    due
}

async fn compare(
    recovery: &Arc<Recovery>,
    pg: PgId,
    window: &Arc<Window>,
    object: ObjectId,
    members: &[NodeId],
) -> Result<(), DataError> {
    let _one = window.comparing.lock().await;
    let (replication, since) = (&recovery.replication, window.since);
    let due = due(recovery, pg, window, members);
    let first = object.inode.0 / WINDOW_INODES * WINDOW_INODES;
    let inodes = first..first.saturating_add(WINDOW_INODES);
    let mine = || replication.local.objects(replication.view.range(pg), inodes.clone(), usize::MAX);
    // Before and after, because objects come and go meanwhile.
    let before = mine().await?;
    let listed =
        due.iter().map(|(node, _)| list_all(replication, since, pg, *node, inodes.clone()));
    let lists = try_join_all(listed).await?;
    let after = BTreeSet::from_iter(mine().await?);
    let holders = holders(recovery, pg, since);
    let mut known = window.known.lock();
    let had_suspects = !known.suspects.is_empty();
    for ((node, part), theirs) in due.into_iter().zip(lists) {
        let Some(theirs) = theirs else { continue };
        let lacking =
            before.iter().filter(|inode| after.contains(inode) && !theirs.contains(inode));
        match part {
            Part::InSync(_) => known.suspects.extend(lacking),
            Part::Returning(_) => known.lacking.extend(lacking.map(|inode| (node, *inode))),
            Part::Former => {}
        }
        if holders.contains(&node) {
            known.suspects.extend(theirs.difference(&after));
        }
        known.compared.insert(node, part);
    }
    if !had_suspects && !known.suspects.is_empty() {
        let (here, window) = (Arc::clone(recovery), Arc::clone(window));
        recovery.tasks.spawn(async move { refill_all(&here, &window, object).await });
    }
    Ok(())
}

/// Refills the suspects of a window that no request asks for. `neighbour`: an object in it.
async fn refill_all(recovery: &Recovery, window: &Window, neighbour: ObjectId) {
    let suspects = window.known.lock().suspects.clone();
    for inode in suspects {
        let is_due = window.known.lock().suspects.contains(&inode);
        let object = ObjectId { inode, ..neighbour };
        if is_due && on_demand::refill_alone(recovery, window.since, object).await.is_err() {
            return;
        }
    }
}

/// Lists the first of these inodes that have an object at a member. Also returns where the listed part ends. `None`: the
/// member has left meanwhile.
pub(super) async fn list(
    replication: &Replication,
    since: Epoch,
    pg: PgId,
    node: NodeId,
    inodes: Range<u64>,
) -> Result<Option<(u64, Vec<InodeId>)>, DataError> {
    let reply =
        copies::ask_of_group(replication, since, pg, node, DataAction::List { inodes }).await?;
    let Some((outcome, payload)) = reply else { return Ok(None) };
    match (outcome, encoding::decode_first(&payload)) {
        (DataOutcome::Listed { end }, Ok(page)) => Ok(Some((end, page))),
        (other, _) => Err(DataError::Disk(format!("unexpected reply {other:?} to a listing"))),
    }
}

/// As [`list`], for all of these inodes.
pub(super) async fn list_all(
    replication: &Replication,
    since: Epoch,
    pg: PgId,
    node: NodeId,
    mut inodes: Range<u64>,
) -> Result<Option<BTreeSet<InodeId>>, DataError> {
    let mut all = BTreeSet::new();
    while !inodes.is_empty() {
        let Some((end, page)) = list(replication, since, pg, node, inodes.clone()).await? else {
            return Ok(None);
        };
        all.extend(page);
        inodes.start = end;
    }
    Ok(Some(all))
}
