//! Changes that programs were told are done, and that the cluster has not taken. They wait here until they are saved.
//!
//! Nothing is kept unless somebody saves: see [`crate::Client::save_unsent`].

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ministry_types::grants::IdMap;
use ministry_types::operations::{Operation, WriteAt};
use ministry_types::{Caller, InodeId, Timestamp};
use ministry_wire::minister::UnloggedWrite;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::journal::Entry;
use super::spool::Spooled;

/// The name of a user's folder is this and the user's id.
pub(crate) const FOLDER_PREFIX: &str = ".ministry-unsent-";
/// Size of the changes that wait to be saved, from which the client keeps no further data.
const WAITING_BYTES_MAX: usize = 512 << 20;
/// Size from which further changes are not saved. Names and small writes are still accepted, and can be refused later.
const QUEUE_BYTES_MAX: usize = 2 * WAITING_BYTES_MAX;
/// Pause before the next attempt to save changes, unless a sync asks for one.
const SAVE_AGAIN_AFTER: Duration = Duration::from_secs(30);
/// Size of the newest data at storage that is remembered.
const STORED_BYTES_MAX: usize = 16 << 20;
/// Data may have no report for so long, although all reports are logged.
const REPORTED_WITHIN: Duration = Duration::from_secs(2);
/// What a change or a part costs beside its data.
const OVERHEAD: usize = 512;
/// Number of folders whose paths are remembered.
const FOLDERS_MAX: usize = 16;

/// Data with its offset.
pub(crate) type Part = (u64, Bytes);

/// One such change.
#[derive(Debug)]
pub(crate) struct Unsent {
    /// Its user and group, as this machine knows them.
    pub user: (u32, u32),
    pub time: Timestamp,
    /// What it has created, moved or changed.
    pub object: Option<InodeId>,
    /// `None`: it has only written its parts.
    pub operation: Option<Operation>,
    pub parts: Vec<Part>,
    /// Its copy in the spool, which stays until it is saved.
    pub spooled: Option<Spooled>,
}

fn local_user(ids: &IdMap, of: &Caller) -> (u32, u32) {
    (ids.local_uid(of.uid), ids.gids.map_or(of.gid, |range| range.to_local(of.gid)))
}

impl Unsent {
    pub fn of_data(caller: &Caller, inode: InodeId, time: Timestamp, parts: Vec<Part>) -> Unsent {
        let (user, object) = ((caller.uid, caller.gid), Some(inode));
        Unsent { user, time, object, operation: None, parts, spooled: None }
    }

    pub fn of_step(ids: &IdMap, Entry { step, objects, data, spooled, .. }: Entry) -> Unsent {
        spooled.iter().for_each(Spooled::refuse);
        Unsent {
            user: local_user(ids, &step.caller),
            time: step.time,
            object: step.number.or(objects[0]),
            operation: Some(step.operation),
            spooled,
            parts: Vec::from_iter(data),
        }
    }

    pub fn of_write(ids: &IdMap, write: UnloggedWrite) -> Unsent {
        let data = match &write.operation {
            Operation::WriteInline {
                at: WriteAt::Offset(offset) | WriteAt::Within(offset) | WriteAt::Young(offset),
                data,
                ..
            } => Some((*offset, data.clone())),
            _ => None,
        };
        Unsent {
            user: local_user(ids, &write.caller),
            time: write.stamp.map(|stamp| stamp.time).unwrap_or_default(),
            object: Some(write.operation.routing_inode()),
            operation: Some(write.operation),
            spooled: None,
            parts: Vec::from_iter(data),
        }
    }

    pub fn bytes(&self) -> usize {
        self.parts.iter().map(|(_, data)| data.len() + OVERHEAD).sum::<usize>() + OVERHEAD
    }
}

/// Returns whether an operation creates the folder of a user. It must not take the error that a program is due to get.
pub(crate) fn creates_folder(operation: &Operation) -> bool {
    matches!(operation, Operation::Create { name, .. } if name.starts_with(FOLDER_PREFIX.as_bytes()))
}

/// Where changes of a user were saved.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Folder {
    pub user: u32,
    pub directory: InodeId,
    /// From the top of the mount.
    pub path: Vec<u8>,
}

#[derive(Debug, Default)]
struct Queue {
    changes: Vec<Unsent>,
    /// Size of these, and of all that were taken and are not saved yet.
    bytes: usize,
    /// The numbers of the last attempt to save that was asked for, and of the last one that has ended.
    asked: u64,
    ended: u64,
}

#[derive(Debug, Default)]
struct Stored {
    parts: VecDeque<(InodeId, Part, Instant)>,
    bytes: usize,
}

impl Stored {
    fn forget_while(&mut self, holds: impl Fn(usize, Instant) -> bool) {
        while let Some((_, (_, data), _)) =
            self.parts.pop_front_if(|(.., at)| holds(self.bytes, *at))
        {
            self.bytes -= data.len() + OVERHEAD;
        }
    }

    /// Returns what is remembered of a range, the oldest first.
    fn within(&self, file: InodeId, offset: u64, end: u64) -> Vec<Part> {
        let overlaps = |(first, data): &Part| *first < end && offset < first + data.len() as u64;
        let found = self.parts.iter().filter(|(inode, part, _)| *inode == file && overlaps(part));
        found.map(|(_, part, _)| part.clone()).collect()
    }
}

/// The unsent changes of one client.
#[derive(Debug, Default)]
pub(crate) struct UnsentChanges {
    is_on: AtomicBool,
    queue: watch::Sender<Queue>,
    stored: Mutex<Stored>,
    /// The oldest first.
    folders: Mutex<VecDeque<Folder>>,
}

impl UnsentChanges {
    /// Begins or ends to keep changes.
    pub fn switch(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::Relaxed);
        if !is_on {
            self.queue.send_replace(Queue::default());
            *self.stored.lock() = Stored::default();
        }
    }

    /// Remembers data that goes to storage.
    pub fn note_stored<'d>(
        &self,
        inode: InodeId,
        parts: impl IntoIterator<Item = (u64, &'d Bytes)>,
    ) {
        if self.is_on.load(Ordering::Relaxed) {
            let (mut stored, now) = (self.stored.lock(), Instant::now());
            for (offset, data) in parts {
                stored.bytes += data.len() + OVERHEAD;
                stored.parts.push_back((inode, (offset, data.clone()), now));
            }
            stored.forget_while(|bytes, _| bytes > STORED_BYTES_MAX);
        }
    }

    /// Forgets that data, because the log has all reports.
    pub fn forget_stored(&self) {
        self.stored.lock().forget_while(|_, at| at.elapsed() >= REPORTED_WITHIN);
    }

    pub fn add(&self, changes: impl IntoIterator<Item = Unsent>) {
        let mut dropped = 0u64;
        for mut change in changes.into_iter().filter(|_| self.is_on.load(Ordering::Relaxed)) {
            if self.queue.borrow().bytes >= QUEUE_BYTES_MAX {
                dropped += 1;
                continue;
            }
            if let Some(Operation::ReportWrite { inode, offset, end, .. }) = change.operation {
                change.parts = self.stored.lock().within(inode, offset, end);
            }
            self.queue.send_modify(|queue| {
                queue.bytes += change.bytes();
                queue.changes.push(change);
                queue.asked += 1;
            });
        }
        if dropped > 0 {
            tracing::error!(
                count = dropped,
                "unsent changes are lost, because too many wait to be saved"
            );
        }
    }

    /// Returns whether changes wait to be saved.
    pub fn has_any(&self) -> bool {
        self.queue.borrow().bytes > 0
    }

    /// Returns whether the client may accept data that it would have to save too, if the cluster did not take it.
    pub fn has_room(&self) -> bool {
        self.queue.borrow().bytes < WAITING_BYTES_MAX
    }

    /// Waits until an attempt is due, and passes the new changes to `save`. That keeps what it cannot save, for the next
    /// attempt, and returns the size of what it has saved. For one task.
    pub async fn save_next<F: Future<Output = usize>>(&self, save: impl FnOnce(Vec<Unsent>) -> F) {
        let mut queue = self.queue.subscribe();
        drop(queue.wait_for(|queue| queue.bytes > 0).await);
        drop(timeout(SAVE_AGAIN_AFTER, queue.wait_for(|queue| queue.asked > queue.ended)).await);
        let (mut changes, mut asked) = (Vec::new(), 0);
        self.queue.send_modify(|queue| {
            (changes, asked) = (std::mem::take(&mut queue.changes), queue.asked);
        });
        let saved = save(changes).await;
        self.queue.send_modify(|queue| {
            (queue.bytes, queue.ended) = (queue.bytes.saturating_sub(saved), asked);
        });
    }

    /// Waits for an attempt to save all changes that wait now. Cancel safe.
    pub async fn try_saving(&self) {
        let mut attempt = 0;
        self.queue.send_modify(|queue| (queue.asked, attempt) = (queue.asked + 1, queue.asked + 1));
        let has_ended = |queue: &Queue| queue.bytes == 0 || queue.ended >= attempt;
        drop(self.queue.subscribe().wait_for(has_ended).await);
    }

    pub fn note_folder(&self, new: Folder) {
        let mut folders = self.folders.lock();
        folders.retain(|known| *known != new);
        if folders.len() == FOLDERS_MAX {
            folders.pop_front();
        }
        folders.push_back(new);
    }

    pub fn forget_folders(&self, user: u32) {
        self.folders.lock().retain(|known| known.user != user);
    }

    /// Returns the last folders that a user may know of.
    pub fn folders(&self, caller: &Caller) -> Vec<Folder> {
        let folders = self.folders.lock();
        folders.iter().filter(|of| caller.is_root() || caller.uid == of.user).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(data: &Bytes) -> Unsent {
        Unsent::of_data(&Caller::root(), InodeId(7), Timestamp::default(), vec![(0, data.clone())])
    }

    #[tokio::test(start_paused = true)]
    async fn changes_above_the_limit_are_all_saved_and_leave_no_room_until_then() {
        let (unsent, data) = (UnsentChanges::default(), Bytes::from(vec![0; 1 << 20]));
        let count = WAITING_BYTES_MAX / data.len() + 10;
        unsent.switch(true);
        unsent.add((0..count).map(|_| change(&data)));
        assert!(!unsent.has_room());
        let save = async |changes: Vec<Unsent>| {
            assert_eq!(changes.len(), count);
            changes.iter().map(Unsent::bytes).sum()
        };
        unsent.save_next(save).await;
        assert!(unsent.has_room() && !unsent.has_any());
    }

    #[test]
    fn the_queue_ends_at_twice_the_limit() {
        let (unsent, data) = (UnsentChanges::default(), Bytes::from(vec![0; 1 << 20]));
        unsent.switch(true);
        unsent.add((0..3 * WAITING_BYTES_MAX / data.len()).map(|_| change(&data)));
        assert_eq!(
            unsent.queue.borrow().changes.len(),
            QUEUE_BYTES_MAX.div_ceil(change(&data).bytes())
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_failed_attempt_is_repeated_after_a_pause_or_for_a_sync() {
        let (unsent, began) = (UnsentChanges::default(), Instant::now());
        unsent.switch(true);
        unsent.add([change(&Bytes::new())]);
        tokio::join!(biased; unsent.try_saving(), unsent.save_next(async |_| 0));
        tokio::join!(biased; unsent.try_saving(), unsent.save_next(async |_| 0));
        assert_eq!((began.elapsed(), unsent.has_any()), (Duration::ZERO, true));
        unsent.save_next(async |_| change(&Bytes::new()).bytes()).await;
        assert_eq!((began.elapsed(), unsent.has_any()), (SAVE_AGAIN_AFTER, false));
    }
}
