//! Table of the inodes that are open in this client, with their cached attributes.
//!
//! The file calls ([`crate::io::reader`], [`crate::io::writer`]) share one [`OpenFile`] for all handles of an
//! inode. The sessions ([`crate::sessions`]) check this table before they report to a minister that
//! a removed inode is *not open here*. The minister may purge the inode after that.
//!
//! # Invariants
//!
//! An inode is in the table before its open request is sent. Once it was reported as "not open
//! here", this client never opens it again. So a removed file is never purged while it is open, and
//! never opened while it is being purged. Until that report it can still be opened, because a program may have looked
//! its name up just before another file replaced it.
//! The exception is a file that was created without a name and has one now.
//!
//! The reply to a creation can be delayed until another client has removed the new file. So removed
//! files that are unknown here are not reported before all earlier creations have ended ([`Creation`]).

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::ops::Bound;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use ministry_types::grants::IdMap;
use ministry_types::limits::{OPEN_FILES_MAX, REPORTED_OPEN_FILES_MAX};
use ministry_types::operations::AccessTimes;
use ministry_types::ownership::{OwnershipMap, Point};
use ministry_types::{Attributes, Caller, FsError, InodeId, MinistryId, mutant};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::cache::read_ahead::ReadAhead;
use crate::cache::read_pacing::ReadPacing;
use crate::files::lock_book::LockScope;
use crate::files::reports::Reports;
use crate::files::term::AloneSince;
use crate::files::write_lock::WriteLock;
use crate::files::write_pattern::WritePattern;
use crate::losses::{LossCursor, LossRecord};

/// Maximum number of inodes that are remembered as reported "not open here". They have no name any
/// more. At worst, a long-delayed request opens a forgotten one, and its reads return `ESTALE`
/// after the purge.
const GIVEN_UP_MAX: usize = 1 << 14;
/// Number of writes within [`RECENT`] from which on a client wants a file for itself.
const MANY_WRITES: u32 = 3;
/// See [`MANY_WRITES`]. Also the longest pause between two such requests.
const RECENT: Duration = Duration::from_secs(1);
/// Number of writes that end this pause. Only a reply tells the client of new writers, which get no regions until it has
/// narrowed its right. The number doubles while the client keeps losing the file, because each recall delays others.
const WRITES_PER_PAUSE: u32 = 64;
/// Number of kept writes that are worth a recall. After so many, a client that loses the file does not pause.
const KEPT_PER_RECALL: u32 = 128;
/// Maximum number of pending confirmations. The minister repeats its query for the others.
const CONFIRMATIONS_MAX: usize = 1 << 14;

/// How a file is opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct OpenFlags {
    /// Opens for reading.
    pub read: bool,
    /// Opens for writing.
    pub write: bool,
    /// Opens for execution: checks the execute permission instead of the read permission.
    pub execute: bool,
    /// Every write appends, whatever offset it carries.
    pub append: bool,
    /// Truncates the file to size 0 first.
    pub truncate: bool,
    /// Reads do not update the access time (`O_NOATIME`).
    pub no_access_time: bool,
    /// Writes return when storage has the data (`O_DIRECT`, `O_SYNC`).
    pub write_through: bool,
}

impl OpenFlags {
    /// Opens for reading only.
    pub const READ: OpenFlags = OpenFlags {
        read: true,
        write: false,
        execute: false,
        append: false,
        truncate: false,
        no_access_time: false,
        write_through: false,
    };
    /// Opens for reading and writing.
    pub const READ_WRITE: OpenFlags = OpenFlags { write: true, ..OpenFlags::READ };
}

/// When reads of a client update access times.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct AccessRules {
    /// For files and symbolic links.
    pub files: AccessTimes,
    /// For directories.
    pub directories: AccessTimes,
}

/// An open file. Clones refer to the same one, which is closed with the last of them.
#[derive(Debug, Clone)]
pub struct FileHandle {
    pub(crate) ids: IdMap,
    pub(crate) opened: Arc<Opened>,
    pub(crate) caller: Caller,
    pub(crate) flags: OpenFlags,
    /// See [`FileHandle::only_at_own_end`].
    pub(crate) is_only_at_own_end: bool,
}

impl FileHandle {
    /// Returns the open inode.
    pub fn inode(&self) -> InodeId {
        self.opened.file.inode
    }

    /// Returns the flags of the open file.
    pub fn flags(&self) -> OpenFlags {
        self.flags
    }

    /// Returns the same open file, for calls on behalf of another user.
    #[must_use]
    pub fn on_behalf_of(mut self, caller: Caller) -> FileHandle {
        self.caller = caller;
        self
    }

    /// Returns the same open file with appending on or off, as `fcntl(2)` can change it.
    #[must_use]
    pub fn appending(mut self, append: bool) -> FileHandle {
        self.flags.append = append || self.is_append_only();
        self
    }

    /// Returns the same open file with or without waiting for storage in each write.
    #[must_use]
    pub fn writing_through(mut self, write_through: bool) -> FileHandle {
        self.flags.write_through = write_through;
        self
    }

    /// Returns the same open file for a write that relies on [`crate::Client::surely_ends_at`]. If that holds no more, it
    /// writes 0 bytes.
    #[doc(hidden)]
    #[must_use]
    pub fn only_at_own_end(mut self, is_on: bool) -> FileHandle {
        self.is_only_at_own_end = is_on;
        self
    }

    /// Returns whether the file was append-only when it was opened for writing.
    pub fn is_append_only(&self) -> bool {
        self.opened.is_append_only
    }

    /// Returns the newest attributes of the file that any reply contained.
    pub fn known(&self) -> Option<Attributes> {
        let mut known = self.file().known()?;
        self.ids.show(&mut known);
        Some(known)
    }

    /// Returns whether a write may have to clear set-id bits, as far as this client knows.
    pub fn may_have_set_ids(&self) -> bool {
        self.file().known().is_none_or(|known| known.permissions & 0o6000 != 0)
    }

    /// Returns a number that identifies this open file among those of this client. Lock requests
    /// contain it ([`crate::LockRequest::handle`]).
    pub fn id(&self) -> u64 {
        self.opened.id
    }

    /// Returns the locks that a call through this open file relies on.
    pub(crate) fn locks(&self) -> LockScope {
        let since = self.opened.shares_locks_since.load(Ordering::Relaxed);
        LockScope { inode: self.inode(), handle: (since == 0).then(|| self.id()), since }
    }

    pub(crate) fn file(&self) -> &OpenFile {
        &self.opened.file
    }

    pub(crate) fn losses(&self) -> (&LossRecord, &LossCursor) {
        (&self.opened.table.losses, &self.opened.cursor)
    }

    /// Reports a loss as `fsync` does, without syncing.
    #[doc(hidden)]
    pub fn check_losses_at_sync(&self) -> Result<(), FsError> {
        let (record, cursor) = self.losses();
        record.at_sync(self.inode(), cursor, !self.flags.write)
    }

    /// Reports a loss to a writer. As on NFS, a reader's `close` never fails.
    pub(crate) fn check_losses_at_close(&self) -> Result<(), FsError> {
        let (record, cursor) = self.losses();
        if self.flags.write { record.at_close(self.inode(), cursor) } else { Ok(()) }
    }

    pub(crate) fn check_losses_at_write(&self) -> Result<(), FsError> {
        let (record, cursor) = self.losses();
        record.at_write(self.inode(), cursor)
    }

    /// Makes a write, unless earlier ones are refused before it goes on. It may have waited behind them in an outage.
    pub(crate) async fn unless_refused<T>(
        &self,
        mut write: Pin<&mut impl Future<Output = Result<T, FsError>>>,
    ) -> Result<T, FsError> {
        poll_fn(|context| {
            self.check_losses_at_write()?;
            write.as_mut().poll(context)
        })
        .await
    }
}

/// State that all handles of one inode share.
#[derive(Debug)]
pub(crate) struct OpenFile {
    pub inode: InodeId,
    /// Orders the writes of this client.
    pub write_lock: WriteLock,
    /// Shared by the writes that rely on having the file alone between a read of storage and their end.
    pub merging: tokio::sync::RwLock<()>,
    /// This client has created the file, and no sync that covers it has begun here. `None`: neither is known.
    pub is_new: Mutex<Option<bool>>,
    /// The directory in which this client has created the file.
    pub created_in: OnceLock<InodeId>,
    /// This client has created the file for writing, and its first `close` is still to come.
    pub awaits_close: AtomicBool,
    /// This client has created the file without a name, and has not linked it.
    pub is_unnamed: AtomicBool,
    /// This client has removed its last name.
    pub is_removed_here: AtomicBool,
    /// Where this client writes.
    pub pattern: Mutex<WritePattern>,
    /// When this client asks for read leases on regions.
    pub read_pacing: Mutex<ReadPacing>,
    /// Number of changes that no spool has and that a `close` must see in the log: growths in chunks, and inline writes at
    /// the minister. The second is the number that a `close` has seen there.
    pub to_log_at_close: AtomicU64,
    pub logged_at_close: AtomicU64,
    /// Reports of the writes in progress.
    reports: Mutex<Weak<Reports>>,
    newest: Mutex<Option<Attributes>>,
    /// Recent writes that storage had before they returned.
    recent: Mutex<Recent>,
    /// Whether the client had the file for itself when the newest of them began.
    began: Mutex<Option<AloneSince>>,
}

/// Recent writes of one file.
#[derive(Debug, Default)]
struct Recent {
    count: u32,
    since: Option<Instant>,
    /// When the client last wanted the file for itself.
    asked: Option<Instant>,
    /// Number of writes since then, and how many end the pause.
    waited: u32,
    patience: u32,
    /// Number of kept writes since the last one that was not.
    kept: u32,
}

impl OpenFile {
    /// Begins to write to storage. `alone`: the result of [`crate::sessions::Sessions::alone_since`].
    pub fn begins_write(&self, alone: Option<AloneSince>) {
        *self.began.lock() = alone;
    }

    /// Returns the argument of the last [`OpenFile::begins_write`].
    pub fn began_write(&self) -> Option<AloneSince> {
        *self.began.lock()
    }

    /// Counts a kept write.
    pub fn note_kept(&self) {
        let kept = &mut self.recent.lock().kept;
        *kept = kept.saturating_add(1);
    }

    /// Lets the next write ask the minister, because there are signs of other writers.
    pub fn end_write_pause(&self) {
        self.recent.lock().asked = None;
    }

    /// Counts a write. Returns whether there are so many that later ones should not wait for storage, at most once
    /// in a while.
    pub fn writes_often(&self) -> bool {
        let mut recent = self.recent.lock();
        let now = Instant::now();
        if recent.since.is_none_or(|since| now.duration_since(since) >= RECENT) {
            (recent.count, recent.since) = (0, Some(now));
        }
        if std::mem::take(&mut recent.kept) >= KEPT_PER_RECALL {
            recent.asked = None;
        }
        recent.count += 1;
        recent.waited = recent.waited.saturating_add(1);
        let passed = recent.asked.map_or(Duration::MAX, |asked| now - asked);
        let is_paused = passed < RECENT && recent.waited < recent.patience;
        let is_often = recent.count >= MANY_WRITES && !is_paused;
        if is_often {
            let has_lasted = passed >= 2 * RECENT;
            recent.patience =
                if has_lasted { WRITES_PER_PAUSE } else { recent.patience.saturating_mul(2) };
            (recent.asked, recent.waited) = (Some(now), 0);
        }
        is_often
    }

    /// Returns the newest attributes of any reply. Other clients may have changed the file since.
    pub fn known(&self) -> Option<Attributes> {
        self.newest.lock().clone()
    }

    /// Returns the reports that concurrent writes share, as long as one of them holds it.
    pub fn reports(&self) -> Arc<Reports> {
        let mut reports = self.reports.lock();
        reports.upgrade().unwrap_or_else(|| {
            let new = Arc::default();
            *reports = Arc::downgrade(&new);
            new
        })
    }

    /// Caches the attributes of a reply, if they are newer.
    pub fn learn(&self, attributes: &Attributes) {
        assert_eq!(attributes.inode, self.inode, "attributes of another inode");
        let mut newest = self.newest.lock();
        // Replies can overtake each other. Each change increases ctime, except moving out, which
        // happens only once.
        let newer = newest.as_ref().is_none_or(|known| {
            let moved_back = known.layout.is_chunked() && !attributes.layout.is_chunked();
            known.ctime <= attributes.ctime && !moved_back
        });
        if newer {
            let has_grown = newest.as_ref().is_some_and(|known| known.size < attributes.size);
            if has_grown && attributes.layout.is_chunked() {
                self.to_log_at_close.fetch_add(1, Ordering::AcqRel);
            }
            *newest = Some(attributes.clone());
        }
    }
}

/// Table of all inodes that are open or being opened.
#[derive(Debug, Default)]
pub(crate) struct OpenTable {
    inner: Mutex<Table>,
    confirmations: Notify,
    pub losses: Arc<LossRecord>,
}

#[derive(Debug, Default)]
struct Table {
    open: BTreeMap<InodeId, Entry>,
    given_up: BTreeSet<InodeId>,
    given_up_order: VecDeque<InodeId>,
    to_confirm: BTreeSet<InodeId>,
    /// Creations that have no reply yet.
    creations: BTreeSet<u64>,
    /// Removed files that an earlier creation may have made, with the newest of these creations.
    doubtful: BTreeMap<InodeId, u64>,
    last_id: u64,
}

/// A creation of a file that will be opened. Dropped after the file is in the table, or when there will
/// be none.
#[derive(Debug)]
pub(crate) struct Creation {
    table: Arc<OpenTable>,
    id: u64,
}

#[derive(Debug)]
struct Entry {
    file: Arc<OpenFile>,
    handles: usize,
    /// It has no name any more. Its minister waits for the report that it is closed.
    orphan: bool,
    home: Option<Home>,
}

/// Where this client has removed the last name of an open file, or has created it without one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Home {
    pub directory: InodeId,
    /// The version of the quotas then.
    pub quotas: u64,
}

/// One open of an inode, from before the request is sent until it is dropped.
#[derive(Debug)]
pub(crate) struct Opened {
    table: Arc<OpenTable>,
    file: Arc<OpenFile>,
    cursor: LossCursor,
    pub read_ahead: Arc<ReadAhead>,
    /// The inode was append-only at the open.
    pub is_append_only: bool,
    /// See [`crate::Client::share_locks`]. 0: it relies only on its own locks.
    pub shares_locks_since: AtomicU64,
    id: u64,
}

impl OpenTable {
    /// Adds an open of an inode. Must be called before the minister is asked.
    pub fn begin(self: &Arc<OpenTable>, inode: InodeId) -> Result<Opened, FsError> {
        let mut inner = self.inner.lock();
        if inner.given_up.contains(&inode) {
            return Err(FsError::Stale);
        }
        if inner.open.len() >= OPEN_FILES_MAX && !inner.open.contains_key(&inode) {
            return Err(FsError::TooManyOpenFiles);
        }
        let orphan = inner.to_confirm.remove(&inode);
        let entry = inner.open.entry(inode).or_insert_with(|| Entry {
            file: Arc::new(OpenFile {
                inode,
                write_lock: WriteLock::default(),
                merging: tokio::sync::RwLock::default(),
                is_new: Mutex::default(),
                created_in: OnceLock::new(),
                awaits_close: AtomicBool::new(false),
                is_unnamed: AtomicBool::new(false),
                is_removed_here: AtomicBool::new(false),
                pattern: Mutex::default(),
                read_pacing: Mutex::default(),
                to_log_at_close: AtomicU64::new(0),
                logged_at_close: AtomicU64::new(0),
                reports: Mutex::default(),
                newest: Mutex::default(),
                recent: Mutex::default(),
                began: Mutex::default(),
            }),
            handles: 0,
            orphan,
            home: None,
        });
        entry.handles += 1;
        let file = Arc::clone(&entry.file);
        inner.last_id += 1;
        let id = inner.last_id;
        metrics::gauge!("ministry_client_open_files").set(inner.open.len() as f64);
        Ok(Opened {
            table: Arc::clone(self),
            file,
            cursor: self.losses.open(),
            read_ahead: Arc::default(),
            is_append_only: false,
            shares_locks_since: AtomicU64::new(0),
            id,
        })
    }

    /// Records that a sync of all files begins. Their inline content may then leave the log only when storage has synced it.
    pub fn begin_sync(&self) {
        let files = Vec::from_iter(self.inner.lock().open.values().map(|of| Arc::clone(&of.file)));
        for file in files {
            *file.is_new.lock() = Some(false);
        }
    }

    /// Returns the open files to report to a ministry.
    pub fn reported(&self, is_wanted: impl Fn(&InodeId) -> bool) -> Vec<InodeId> {
        self.inner
            .lock()
            .open
            .keys()
            .copied()
            .filter(is_wanted)
            .take(REPORTED_OPEN_FILES_MAX)
            .collect()
    }

    /// Returns the owners of the open inodes. Looks at one inode of each interval.
    pub fn owners(&self, ownership: &OwnershipMap) -> BTreeSet<MinistryId> {
        let inner = self.inner.lock();
        let (mut owners, mut from) = (BTreeSet::new(), Bound::Unbounded);
        while let Some((&inode, _)) = inner.open.range((from, Bound::Unbounded)).next() {
            let interval = ownership.find(Point::inode(inode));
            owners.extend(interval.map(|interval| interval.owner));
            let end = interval.map(|interval| interval.end.inode).filter(|end| *end > inode);
            from = end.map_or(Bound::Excluded(inode), Bound::Included);
        }
        owners
    }

    /// Returns the argument for [`OpenTable::is_creating`] that selects the present creations.
    pub fn newest_creation(&self) -> u64 {
        self.inner.lock().last_id
    }

    /// Returns whether a creation up to this one has no reply yet.
    pub fn is_creating(&self, newest: u64) -> bool {
        self.inner.lock().creations.first().is_some_and(|oldest| *oldest <= newest)
    }

    /// Begins to create a file. Must be called before the minister is asked. If the reply is delayed,
    /// another client can remove the file before this one knows its number.
    pub fn begin_creation(self: &Arc<OpenTable>) -> Creation {
        let mut inner = self.inner.lock();
        inner.last_id += 1;
        let id = inner.last_id;
        inner.creations.insert(id);
        Creation { table: Arc::clone(self), id }
    }

    /// Returns the shared state of an open inode.
    pub fn find(&self, inode: InodeId) -> Option<Arc<OpenFile>> {
        self.inner.lock().open.get(&inode).map(|entry| Arc::clone(&entry.file))
    }

    /// Records that an inode has lost its last name. If it is not open here, the next keep-alive
    /// confirms that. Otherwise this happens after it is closed.
    pub fn orphaned(&self, inode: InodeId) {
        self.inner.lock().orphaned(inode);
    }

    /// Records where an orphan was, if it is open.
    pub fn set_home(&self, inode: InodeId, home: Option<Home>) {
        self.inner.lock().open.entry(inode).and_modify(|entry| entry.home = home);
    }

    pub fn home(&self, inode: InodeId) -> Option<Home> {
        self.inner.lock().open.get(&inode)?.home
    }

    /// Returns the open inodes that are known to have no name.
    pub fn orphans(&self) -> Vec<InodeId> {
        let inner = self.inner.lock();
        inner.open.iter().filter(|(_, entry)| entry.orphan).map(|(inode, _)| *inode).collect()
    }

    /// Records that the removal of these inodes was lost, so they can be opened again. If one is removed all the
    /// same, its minister asks about it.
    pub fn restored(&self, inodes: &[InodeId]) {
        let mut inner = self.inner.lock();
        for inode in inodes {
            inner.to_confirm.remove(inode);
            inner.doubtful.remove(inode);
            inner.open.entry(*inode).and_modify(|entry| (entry.orphan, entry.home) = (false, None));
            if inner.given_up.remove(inode) {
                inner.given_up_order.retain(|other| other != inode);
            }
        }
    }

    /// Returns whether the confirmation for an inode is due or unanswered.
    pub fn is_confirming(&self, inode: InodeId) -> bool {
        self.inner.lock().to_confirm.contains(&inode)
    }

    /// Triggers a keep-alive with the pending confirmations at once, because they free disk space.
    pub fn confirm_soon(&self) {
        self.confirmations.notify_waiters();
    }

    /// Returns whether [`OpenTable::confirmations`] would return any inode.
    pub fn has_confirmations(&self, wanted: impl Fn(InodeId) -> bool) -> bool {
        self.inner.lock().to_confirm.iter().copied().any(wanted)
    }

    /// Returns up to `limit` inodes to confirm as "not open here", if `wanted` accepts them. They cannot be opened any more.
    pub fn confirmations(&self, limit: usize, wanted: impl Fn(InodeId) -> bool) -> Vec<InodeId> {
        let mut inner = self.inner.lock();
        let closed = inner.to_confirm.iter().copied().filter(|inode| wanted(*inode));
        let closed: Vec<InodeId> = closed.take(limit).collect();
        closed.iter().for_each(|inode| inner.give_up(*inode));
        closed
    }

    /// Returns those of these orphans that are open. The others cannot be opened any more.
    pub fn give_up_closed(&self, orphans: &[InodeId]) -> BTreeSet<InodeId> {
        let (mut inner, mut open) = (self.inner.lock(), BTreeSet::new());
        for inode in orphans {
            if inner.open.contains_key(inode) && !mutant!("open-orphan-is-not-named") {
                open.insert(*inode);
            } else {
                inner.give_up(*inode);
            }
        }
        open
    }

    /// Drops the other pending confirmations. A minister that waits for one asks again.
    pub fn retain_confirmations(&self, wanted: impl Fn(InodeId) -> bool) {
        self.inner.lock().to_confirm.retain(|inode| wanted(*inode));
    }

    /// Records that these inodes were confirmed.
    pub fn confirmed(&self, inodes: &[InodeId]) {
        let mut inner = self.inner.lock();
        for inode in inodes {
            inner.to_confirm.remove(inode);
        }
    }

    /// Waits until there may be a new confirmation. Cancel-safe: [`OpenTable::confirmations`] also
    /// returns those that a dropped call has missed.
    pub async fn something_to_confirm(&self) {
        self.confirmations.notified().await;
    }

    fn end(&self, inode: InodeId) {
        let mut inner = self.inner.lock();
        let entry = inner.open.get_mut(&inode).expect("an open inode is in the table");
        assert!(entry.handles > 0, "an open inode has handles");
        entry.handles -= 1;
        if entry.handles > 0 {
            return;
        }
        let orphan = entry.orphan;
        inner.open.remove(&inode);
        if orphan {
            inner.orphaned(inode);
        }
        metrics::gauge!("ministry_client_open_files").set(inner.open.len() as f64);
        drop(inner);
        if orphan {
            self.confirm_soon();
        }
    }
}

impl Table {
    fn orphaned(&mut self, inode: InodeId) {
        match self.creations.last() {
            Some(newest) if !self.open.contains_key(&inode) => {
                // The minister names the others again later.
                if self.doubtful.len() < CONFIRMATIONS_MAX {
                    self.doubtful.entry(inode).or_insert(*newest);
                }
            }
            _ => self.confirm_unless_open(inode),
        }
    }

    fn confirm_unless_open(&mut self, inode: InodeId) {
        if let Some(entry) = self.open.get_mut(&inode) {
            entry.orphan = true;
        } else if self.to_confirm.len() < CONFIRMATIONS_MAX {
            self.to_confirm.insert(inode);
        }
    }

    fn give_up(&mut self, inode: InodeId) {
        if self.given_up.insert(inode) {
            self.given_up_order.push_back(inode);
        }
        if self.given_up_order.len() > GIVEN_UP_MAX
            && let Some(oldest) = self.given_up_order.pop_front()
        {
            self.given_up.remove(&oldest);
            self.to_confirm.remove(&oldest);
        }
    }
}

impl Drop for Creation {
    fn drop(&mut self) {
        let mut inner = self.table.inner.lock();
        inner.creations.remove(&self.id);
        let oldest = inner.creations.first().copied().unwrap_or(u64::MAX);
        let certain = inner.doubtful.extract_if(.., |_, newest| *newest < oldest);
        let certain: Vec<InodeId> = certain.map(|(inode, _)| inode).collect();
        if certain.is_empty() {
            return;
        }
        certain.into_iter().for_each(|inode| inner.confirm_unless_open(inode));
        drop(inner);
        self.table.confirm_soon();
    }
}

impl Drop for Opened {
    fn drop(&mut self) {
        self.table.end(self.file.inode);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INODE: InodeId = InodeId(7);

    fn to_confirm(table: &OpenTable) -> Vec<InodeId> {
        table.confirmations(100, |_| true)
    }

    #[test]
    fn an_open_orphan_is_confirmed_only_when_its_last_handle_is_closed() {
        let table = Arc::new(OpenTable::default());
        let first = table.begin(INODE).unwrap();
        let second = table.begin(INODE).unwrap();
        table.orphaned(INODE);
        drop(first);
        assert_eq!(to_confirm(&table), []);
        drop(second);
        assert_eq!(to_confirm(&table), [INODE]);
        table.confirmed(&[INODE]);
        assert_eq!(to_confirm(&table), []);
    }

    #[test]
    fn an_open_file_whose_removal_was_lost_can_be_opened_again() {
        let table = Arc::new(OpenTable::default());
        let opened = table.begin(INODE).unwrap();
        table.orphaned(INODE);
        table.restored(&[INODE]);
        drop(opened);
        table.begin(INODE).unwrap();
    }

    #[test]
    fn what_was_said_to_be_closed_is_never_opened_again() {
        let table = Arc::new(OpenTable::default());
        table.orphaned(INODE);
        let opened = table.begin(INODE).expect("nothing was said yet");
        assert_eq!(to_confirm(&table), []);
        drop(opened);
        assert_eq!(to_confirm(&table), [INODE]);
        assert_eq!(table.begin(INODE).unwrap_err(), FsError::Stale);
        table.confirmed(&[INODE]);
        assert_eq!(table.begin(INODE).unwrap_err(), FsError::Stale);
    }

    #[test]
    fn a_new_file_can_be_opened_although_it_was_removed_before_the_reply() {
        let table = Arc::new(OpenTable::default());
        let [first, second] = [(); 2].map(|()| table.begin_creation());
        table.orphaned(INODE);
        let later = table.begin_creation();
        drop(first);
        assert_eq!(to_confirm(&table), []);
        let opened = table.begin(INODE).unwrap();
        drop(second);
        assert_eq!(to_confirm(&table), [], "it is open");
        drop(later);
        drop(opened);
        assert_eq!(to_confirm(&table), [INODE]);
    }

    #[test]
    fn a_removed_file_is_confirmed_when_the_earlier_creations_have_ended() {
        let table = Arc::new(OpenTable::default());
        let earlier = table.begin_creation();
        table.orphaned(INODE);
        let _later = table.begin_creation();
        drop(earlier);
        assert_eq!(to_confirm(&table), [INODE]);
    }

    #[test]
    fn the_table_is_empty_when_everything_is_closed() {
        let table = Arc::new(OpenTable::default());
        let opened: Vec<_> = (1..50).map(|inode| table.begin(InodeId(inode)).unwrap()).collect();
        assert!(table.find(InodeId(3)).is_some());
        drop(opened);
        assert!(table.inner.lock().open.is_empty());
        assert_eq!(to_confirm(&table), []);
    }

    #[test]
    fn one_open_file_too_many_is_refused_and_those_that_are_open_can_be_opened_again() {
        let table = Arc::new(OpenTable::default());
        let most = OPEN_FILES_MAX as u64;
        let mut opened: Vec<_> =
            (1..=most).map(|inode| table.begin(InodeId(inode)).unwrap()).collect();
        assert_eq!(table.begin(InodeId(most + 1)).unwrap_err(), FsError::TooManyOpenFiles);
        drop(table.begin(InodeId(most)).unwrap());
        drop(opened.pop());
        table.begin(InodeId(most + 1)).unwrap();
    }

    #[test]
    fn what_is_remembered_of_closed_orphans_is_bounded() {
        let table = Arc::new(OpenTable::default());
        for inode in 0..2 * GIVEN_UP_MAX as u64 {
            table.orphaned(InodeId(inode + 1));
            table.confirmed(&to_confirm(&table));
        }
        for inode in 0..2 * CONFIRMATIONS_MAX as u64 {
            table.orphaned(InodeId(inode + 1));
        }
        let inner = table.inner.lock();
        assert_eq!(inner.given_up.len(), GIVEN_UP_MAX);
        assert!(inner.to_confirm.len() <= CONFIRMATIONS_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_busy_writer_does_not_wait_a_second_to_learn_of_others() {
        let table = Arc::new(OpenTable::default());
        let _opened = table.begin(INODE).unwrap();
        let file = table.find(INODE).unwrap();
        for _ in 0..2 {
            let asking: Vec<u32> = (1..500).filter(|_| file.writes_often()).collect();
            assert_eq!(asking, [3, 67, 195, 451]);
            tokio::time::advance(2 * RECENT).await;
        }
    }
}
