//! Leases of clients on records of the ministry: soft state of a reign.
//!
//! A client that asks gets a lease on the inodes that the answer is about. It answers later queries
//! itself. Before a change, the minister takes the leases on the affected inodes back from all other
//! clients and waits until they have confirmed that. So no client sees an old state after a change
//! has returned. This follows Gray and Cheriton, "Leases: an efficient fault-tolerant mechanism for
//! distributed file cache consistency" (SOSP 1989).
//!
//! The minister grants leases with the answers of queries and changes. Clients receive recalls
//! by a request that stays open ([`crate::Minister::recalls`]).
//!
//! # Invariants
//!
//! The records in an answer are the present ones when the lease on their inode is granted: no change
//! of the inode is under way, and none has ended since the state was read. Each later change finds the
//! holder. A change is applied only when no other client uses a lease on its inodes.
//!
//! If the outcome of a change is unknown, it can still be applied later. So it counts as under way until
//! a later log entry is applied ([`LeaseTable::take_doubtful`]).
//!
//! A client uses these leases only under its read lease ([`LeaseTable::read_lease`]). That ends before a
//! change goes on without its confirmation, and is not renewed until it has confirmed. A new reign makes no
//! change while read leases of earlier reigns can run ([`super::reclaim`]).
//!
//! A client can have a directory for itself ([`LeaseTable::give`], [`crate::minister::own_requests`]). It makes changes in it without
//! the minister, and sends them later. Before another client sees the directory or changes it, the first
//! one sends its changes and gives the directory up. If it does not, the lease on its session is waited
//! out, and its session ends in the log. So no later minister accepts its changes.
//!
//! # Failure modes
//!
//! Near its limit (`leased_inodes_max`), the table takes the oldest leases of the largest holder back. If it fills
//! before they are confirmed, answers come without leases.
//! After a recall, a client gets the lease on that inode again with
//! its second question without a change in between. So an inode that several clients read and write in turn
//! costs one recall and not one for each turn.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::time::Duration;

use ministry_namespace::Affected;
use ministry_types::inode_set::InodeSet;
use ministry_types::leases::RecentChanges;
use ministry_types::operations::Name;
use ministry_types::{InodeId, SessionId, mutant};
use ministry_wire::minister::{CacheState, Refusal};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

use filters::Filters;
use holders::{Holders, Lease};
use own::{Own, Taken};
use readers::Reader;
use recalls::Recalls;

pub use own::{OwnKind, Sharing};
pub use recalls::Recall;
pub use report::Found;

mod filters;
mod holders;
mod lingering;
mod own;
mod readers;
mod recalls;
mod report;

/// Number of sessions whose first question after a recall is remembered, for each inode.
const ASKED_MAX: usize = 8;
/// Number of inodes for which that is remembered.
const CONTESTED_MAX: usize = 1 << 16;

/// Number of leases that an eviction takes beyond the need, so that their recalls share a message.
const EVICTION_BATCH: usize = 256;

/// The leases of one reign.
#[derive(Debug)]
pub struct LeaseTable {
    inner: Mutex<Inner>,
    /// Wakes the changes that wait for a name.
    names_freed: Notify,
    /// Signals a change with an unknown outcome.
    doubt: Notify,
    /// Wakes the changes that wait for the kernel of a client.
    expired: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    changes: RecentChanges,
    /// Number of changes under way for each inode.
    changing: HashMap<InodeId, u32>,
    /// Names that are being changed.
    names: BTreeSet<(InodeId, Name)>,
    holders: Holders,
    holders_max: usize,
    /// Directories and files that only one client uses, and files of which several have regions.
    own: BTreeMap<(InodeId, SessionId), Own>,
    /// Read leases on regions of files.
    readers: BTreeMap<InodeId, Vec<Reader>>,
    /// Inodes that a client had for itself until a moment ago.
    taken: HashMap<InodeId, Taken>,
    /// Number of times that this has ended for an inode.
    takings: u64,
    taken_cleaned: Option<Instant>,
    /// Batches that have just migrated here. A client may have had their files for itself.
    arrived: Vec<(Instant, InodeSet)>,
    /// Number of queries that wait for such directories.
    sharing: u32,
    /// Until then, a snapshot needs all changes at the minister.
    shared_until: Option<Instant>,
    sessions: HashMap<SessionId, Recalls>,
    lingering: BTreeMap<SessionId, lingering::Lingering>,
    /// Recalled inodes, with the sessions that have asked once since the last change.
    contested: HashMap<InodeId, Vec<SessionId>>,
    filters: Filters,
    /// When the last recall of an inode ended that others waited for, and how long that took.
    recalled: HashMap<InodeId, (Instant, Duration)>,
    /// Changes that may still be applied.
    doubtful: Vec<Extent>,
    /// Number of grants.
    granted: u64,
}

/// The names and inodes of a change that is under way.
#[derive(Debug, Default)]
pub struct Extent {
    names: Vec<(InodeId, Name)>,
    inodes: Vec<InodeId>,
}

fn keys_of(inode: InodeId) -> RangeInclusive<(InodeId, SessionId)> {
    (inode, SessionId([0; 16]))..=(inode, SessionId([u8::MAX; 16]))
}

/// Who makes a change.
#[derive(Debug, Clone, Copy)]
pub enum Author<'a> {
    /// A client without a cache, or the ministry itself.
    Any,
    /// A client with this cache, whose leases count if they are of the present reign.
    Client { session: SessionId, cache: &'a CacheState, is_current: bool },
    /// A client that has made the change itself, in its own directories, or that requests such directories.
    Journal(SessionId),
    /// A client that wants to change file data at storage, or reports writes of an earlier reign.
    Writer(SessionId),
    /// The ministry, which keeps out late data of a client whose session ends.
    Fence,
}

impl Author<'_> {
    fn session(self) -> Option<SessionId> {
        match self {
            Author::Any | Author::Fence => None,
            Author::Client { session, .. } | Author::Journal(session) | Author::Writer(session) => {
                Some(session)
            }
        }
    }

    /// Returns whether the author keeps a lease on an inode that it changes. It also need not confirm that the lease
    /// ends, because it does not use the lease meanwhile: it may confirm that only after this change.
    fn keeps(self, holder: SessionId, held: &Lease, inode: InodeId) -> bool {
        self.session() == Some(holder)
            && match self {
                Author::Any | Author::Fence => false,
                Author::Client { cache, is_current, .. } => {
                    is_current && held.granted <= cache.granted && cache.suspended.contains(&inode)
                }
                Author::Journal(_) | Author::Writer(_) => true,
            }
    }
}

impl Inner {
    /// Ends the leases of a client's earlier caches. Returns whether this cache is its newest one.
    fn begin_cache(&mut self, session: SessionId, cache: u32) -> bool {
        let recalls = self.sessions.entry(session).or_default();
        if cache > recalls.cache {
            recalls.cache = cache;
            self.holders.remove_session(session);
        }
        cache == recalls.cache
    }

    /// Takes one lease back, unless its recall is pending.
    fn recall_lease(&mut self, inode: InodeId, session: SessionId) -> Option<Recall> {
        let mut lease = self.holders.get(inode, session)?;
        if lease.recall == 0 {
            lease.recall = self.sessions.get_mut(&session)?.add(inode);
            self.holders.set(inode, session, lease);
        }
        Some(Recall { session, number: lease.recall, own: None })
    }

    /// Takes the leases on an inode back, for a change by the client `by`. Returns the recalls to wait
    /// for. `keeps` selects the leases that stay.
    fn recall(
        &mut self,
        inode: InodeId,
        by: Option<SessionId>,
        keeps: impl Fn(SessionId, &Lease) -> bool,
    ) -> Vec<Recall> {
        if let Some(asked) = self.contested.get_mut(&inode) {
            asked.retain(|session| Some(*session) == by);
        }
        let leaving: Vec<_> =
            self.holders.of(inode).filter(|(holder, held)| !keeps(*holder, held)).collect();
        let waits: Vec<Recall> = leaving
            .into_iter()
            .filter_map(|(holder, _)| self.recall_lease(inode, holder))
            .collect();
        if !waits.is_empty() {
            if self.contested.len() >= CONTESTED_MAX {
                self.contested.clear();
            }
            self.contested.entry(inode).or_default();
        }
        waits
    }

    /// Records that leases on these inodes were taken back for another client.
    fn note_recall(&mut self, inodes: &[InodeId], began: Instant) {
        if self.recalled.len() >= CONTESTED_MAX {
            self.recalled.clear();
        }
        let now = Instant::now();
        self.recalled.extend(inodes.iter().map(|inode| (*inode, (now, now - began))));
    }

    /// Records a change before its recalls.
    fn observe(&mut self, inodes: &[InodeId], names: &[(InodeId, Name)], by: Author<'_>) {
        if !matches!(by, Author::Journal(_)) {
            self.filters.change(inodes, names);
        }
    }

    /// Ends a change.
    fn end(&mut self, extent: &Extent) {
        for inode in &extent.inodes {
            self.changes.note(*inode);
            if let Some(count) = self.changing.get_mut(inode) {
                *count -= 1;
                if *count == 0 {
                    self.changing.remove(inode);
                }
            }
        }
        for name in &extent.names {
            self.names.remove(name);
        }
    }

    /// Returns whether a session may get the lease on a contested inode.
    fn may_hold(&mut self, inode: InodeId, session: SessionId) -> bool {
        let Some(asked) = self.contested.get_mut(&inode) else { return true };
        if asked.contains(&session) {
            // Nobody has changed it between two questions.
            self.contested.remove(&inode);
            return true;
        }
        if asked.len() < ASKED_MAX {
            asked.push(session);
        }
        false
    }

    /// Keeps an eighth of the table for the grants that come before clients confirm. The minister does not see which
    /// leases are used. A client that still needs one gets it again with its next question.
    fn evict(&mut self) {
        let high = self.holders_max - self.holders_max / 8;
        if self.holders.staying() <= high {
            return;
        }
        let (low, before) = (high - EVICTION_BATCH.min(high / 32), self.holders.staying());
        while self.holders.staying() > low
            && let Some((session, oldest)) = self.holders.pin_oldest(self.holders.staying() - low)
        {
            for inode in oldest {
                // A recall would also end what the client has for itself.
                if !self.own.contains_key(&(inode, session)) {
                    self.recall_lease(inode, session);
                }
            }
        }
        metrics::counter!("ministry_minister_evictions_total")
            .increment((before - self.holders.staying()) as u64);
    }
}

/// Who asks for leases.
#[derive(Debug, Clone, Copy)]
pub struct Asker {
    pub session: SessionId,
    /// Number of the client's cache.
    pub cache: u32,
}

/// A change under way. No leases on its inodes are granted until it is dropped, except by it.
#[derive(Debug)]
pub struct Change<'a> {
    table: &'a LeaseTable,
    pub affected: Affected,
    /// It is a step of a write, so it does not take regions back. Their owners make such steps to give them up,
    /// and would wait for each other.
    pub spares_regions: bool,
    inodes: Vec<InodeId>,
    /// It is in the hands of the log, and its outcome is not known.
    is_logging: bool,
}

impl Drop for Change<'_> {
    fn drop(&mut self) {
        let names = std::mem::take(&mut self.affected.names);
        let extent = Extent { names, inodes: std::mem::take(&mut self.inodes) };
        let mut inner = self.table.inner.lock();
        if self.is_logging {
            inner.doubtful.push(extent);
            self.table.doubt.notify_one();
            return;
        }
        inner.end(&extent);
        if !extent.names.is_empty() {
            self.table.names_freed.notify_waiters();
        }
    }
}

impl LeaseTable {
    /// Creates a table with at most so many leases of caches.
    pub fn new(holders_max: usize) -> LeaseTable {
        let inner = Mutex::new(Inner { holders_max, ..Inner::default() });
        LeaseTable {
            inner,
            names_freed: Notify::new(),
            doubt: Notify::new(),
            expired: Notify::new(),
        }
    }

    /// Returns the present moment, for [`LeaseTable::grant`].
    pub fn now(&self) -> u64 {
        self.inner.lock().changes.now()
    }

    /// Grants no lease for an answer that was read before now.
    pub fn outdate_answers(&self) {
        self.inner.lock().changes.note_all();
    }

    /// Returns whether a change of one of these numbers is under way.
    pub fn is_changing(&self, numbers: &InodeSet) -> bool {
        self.inner.lock().changing.keys().any(|inode| numbers.contains(*inode))
    }

    /// Returns whether a change of an inode is under way.
    pub fn has_change(&self, inode: InodeId) -> bool {
        self.inner.lock().changing.contains_key(&inode)
    }

    /// Begins a change of these names, when no other change of them is under way.
    pub async fn begin(
        &self,
        names: Vec<(InodeId, Name)>,
        deadline: Instant,
    ) -> Result<Change<'_>, Refusal> {
        loop {
            let freed = self.names_freed.notified();
            tokio::pin!(freed);
            freed.as_mut().enable();
            {
                let mut inner = self.inner.lock();
                if names.iter().all(|name| !inner.names.contains(name)) {
                    inner.names.extend(names.iter().cloned());
                    let affected = Affected { names, objects: Vec::new() };
                    let (table, inodes, is_logging) = (self, Vec::new(), false);
                    return Ok(Change {
                        table,
                        affected,
                        spares_regions: false,
                        inodes,
                        is_logging,
                    });
                }
            }
            if timeout_at(deadline, freed).await.is_err() {
                return Err(busy());
            }
        }
    }

    /// Grants leases to a client whose answer shows the state of the moment `since` or later. Returns
    /// the number of the grant, and the inodes that are leased. `change`: the answer is about this
    /// change, which has been applied.
    pub fn grant(
        &self,
        asker: Asker,
        since: u64,
        inodes: BTreeSet<InodeId>,
        change: Option<&Change<'_>>,
    ) -> (u64, BTreeSet<InodeId>) {
        let mut inner = self.inner.lock();
        let inner = &mut *inner;
        inner.granted += 1;
        let granted = inner.granted;
        if !inner.begin_cache(asker.session, asker.cache) {
            return (granted, BTreeSet::new());
        }
        let is_present = |inner: &Inner, inode: &InodeId| {
            let own = change.is_some_and(|change| change.inodes.contains(inode));
            inner.changing.get(inode).copied().unwrap_or(0) == u32::from(own)
                && inner.changes.is_unchanged(*inode, since)
        };
        let mut leased = BTreeSet::new();
        let lease = Lease { granted, recall: 0, since: Instant::now() };
        for inode in inodes {
            let is_others = inner.owners(inode).any(|own| own.session != asker.session);
            let held = inner.holders.get(inode, asker.session);
            let has_room = held.is_some() || inner.holders.count() < inner.holders_max;
            if is_others || !is_present(inner, &inode) || !has_room {
                continue;
            }
            if !inner.may_hold(inode, asker.session) {
                continue;
            }
            // Otherwise the client has not confirmed yet that it dropped the last one.
            if held.is_none_or(|held| held.recall == 0) {
                inner.holders.set(inode, asker.session, lease);
                leased.insert(inode);
            }
        }
        inner.evict();
        inner.holders.measure();
        (granted, leased)
    }

    /// Removes the inodes that a client has for itself, or whose leases were just recalled.
    pub fn retain_idle(&self, inodes: &mut Vec<InodeId>) {
        let inner = self.inner.lock();
        inodes.retain(|inode| {
            inner.owners(*inode).next().is_none() && !inner.contested.contains_key(inode)
        });
    }

    /// Records that a query of this client has changed an inode: its access time. The other clients
    /// see that soon. `recurs`: each such query does that.
    pub fn accessed(&self, inode: InodeId, session: SessionId, recurs: bool) {
        let mut inner = self.inner.lock();
        inner.changes.note(inode);
        let is_contested = recurs || inner.contested.contains_key(&inode);
        // Nobody waits for the confirmations.
        drop(inner.recall(inode, Some(session), |holder, _| holder == session));
        if !is_contested {
            inner.contested.remove(&inode);
        }
    }

    /// Waits for a change with an unknown outcome.
    pub async fn doubted(&self) {
        self.doubt.notified().await;
    }

    /// Takes the changes with an unknown outcome, until [`LeaseTable::resolved`].
    pub fn take_doubtful(&self) -> Vec<Extent> {
        std::mem::take(&mut self.inner.lock().doubtful)
    }

    /// Returns changes of [`LeaseTable::take_doubtful`]. `is_done`: a later log entry was applied.
    pub fn resolved(&self, extents: Vec<Extent>, is_done: bool) {
        let mut inner = self.inner.lock();
        match is_done {
            true => extents.iter().for_each(|extent| inner.end(extent)),
            false => {
                inner.doubtful.extend(extents);
                self.doubt.notify_one();
            }
        }
        drop(inner);
        self.names_freed.notify_waiters();
    }

    /// Ends leases that a client has given up: on each inode, those up to a grant.
    pub fn release(&self, session: SessionId, leases: &[(InodeId, u64)]) {
        let mut inner = self.inner.lock();
        for (inode, granted) in leases {
            let is_released = |held: &Lease| held.granted <= *granted;
            inner.holders.remove_if(*inode, session, is_released);
            // There can be many, and a plain unlock gives a waiting thread no turn.
            MutexGuard::bump(&mut inner);
        }
    }

    /// Ends all leases on inodes that no longer exist, without a recall.
    pub fn forget_inodes(&self, inodes: &[InodeId]) {
        for &inode in inodes {
            let sessions: Vec<SessionId> = {
                let inner = self.inner.lock();
                let holders = inner.holders.of(inode).map(|(holder, _)| holder);
                holders.chain(inner.owners(inode).map(|own| own.session)).collect()
            };
            sessions.into_iter().for_each(|session| self.forget_objects(session, &[inode]));
        }
    }

    /// Ends the leases of a session on removed objects, which it has dropped.
    pub fn forget_objects(&self, session: SessionId, inodes: &[InodeId]) {
        let mut inner = self.inner.lock();
        for inode in inodes {
            inner.own.remove(&(*inode, session));
            inner.holders.remove_if(*inode, session, |_| true);
        }
    }
}

/// What [`Change::take_back`] has found.
#[derive(Debug, Default)]
pub struct TakenBack {
    /// A client had one of the inodes for itself, and may have changed it meanwhile.
    pub had_own: bool,
    /// A recall of each such client that did not answer. Its session must end before the change is made.
    pub silent: Vec<Recall>,
}

impl Change<'_> {
    /// The change is passed to the log. If this is dropped before [`Change::end_logging`], it may be
    /// applied later.
    pub fn begin_logging(&mut self) {
        self.is_logging = true;
    }

    /// Records the result from the log. Only [`Refusal::Unknown`] leaves the change uncertain.
    pub fn end_logging<T>(&mut self, result: &Result<T, Refusal>) {
        self.is_logging = matches!(result, Err(Refusal::Unknown));
    }

    /// Takes the leases on the affected inodes back from all clients, except those that the author does
    /// not use meanwhile. Waits until they have confirmed that, or cannot use them any more. `lapses` returns
    /// the end of the lease on a session.
    pub async fn take_back(
        &mut self,
        objects: Vec<InodeId>,
        by: Author<'_>,
        lapses: impl Fn(SessionId) -> Option<Instant>,
        deadline: Instant,
    ) -> Result<TakenBack, Refusal> {
        self.affected.objects = objects;
        let inodes = self.affected.inodes();
        let (mut waits, mut own, mut recalled) = (Vec::new(), Vec::new(), Vec::new());
        let began = Instant::now();
        let spares_regions = self.spares_regions || matches!(by, Author::Writer(_));
        let stays = |own: &Own| {
            (own.is_file() && by.session() == Some(own.session))
                || (own.kind == OwnKind::Regions && spares_regions)
        };
        {
            let mut inner = self.table.inner.lock();
            inner.observe(&inodes, &self.affected.names, by);
            for inode in &inodes {
                if !matches!(by, Author::Journal(_) | Author::Fence) {
                    own.extend(inner.recall_own(*inode, stays));
                }
                *inner.changing.entry(*inode).or_default() += 1;
                let mut recalls = inner
                    .recall(*inode, by.session(), |holder, held| by.keeps(holder, held, *inode));
                if !spares_regions {
                    recalls.extend(inner.recall_readers(*inode, |_| true));
                }
                recalled.extend((!recalls.is_empty()).then_some(*inode));
                waits.extend(recalls);
            }
        }
        self.inodes = inodes;
        let had_own = !own.is_empty();
        let silent = self.table.shared(own, &lapses, deadline).await?;
        let taken = TakenBack { had_own, silent };
        if waits.is_empty() || mutant!("recall-is-not-awaited") {
            self.table.await_kernels(&self.inodes, by.session(), deadline).await?;
            return Ok(taken);
        }
        metrics::counter!("ministry_minister_recalls_total").increment(waits.len() as u64);
        // One after the other, because all must end.
        while let Some(recall) = waits.pop() {
            self.table.confirmed(&recall, &lapses, deadline).await?;
        }
        self.table.await_kernels(&self.inodes, by.session(), deadline).await?;
        self.table.inner.lock().note_recall(&recalled, began);
        Ok(taken)
    }
}

pub fn busy() -> Refusal {
    Refusal::Busy { retry_after: Duration::from_millis(20) }
}

#[cfg(test)]
mod tests;
