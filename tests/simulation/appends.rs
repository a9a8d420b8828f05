//! The workload of log files: all clients append records of any length to one file, and read it.
//!
//! A new file replaces it every few seconds, so that appends also meet the move of a file out of its inode. Each word of
//! a record contains the number of the record and its own position in it.
//!
//! # Invariants
//!
//! A record that was acknowledged or seen is whole, is there once, and never moves. It stands before each record that was
//! requested later. The file has no other bytes than records.
//!
//! These rules end for a file when its placement group loses all nodes that were in sync, or a disk is full. Records of a
//! stopped client may be missing. A record that its client has synced without an error stays in all these cases, unless a
//! node is wiped.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Client, FileHandle, NewObject, OpenFlags};
use ministry_types::{FsError, InodeId, ObjectId};
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use crate::clients::me;
use crate::history::{History, Shared};
use crate::trace;

/// Size of a word in bytes.
const WORD: usize = 8;
/// Age at which a file is replaced, in milliseconds.
const ROTATE_AFTER: u64 = 2_500;
/// More than the size of any file.
const READ_BYTES: usize = 1 << 20;

/// The history of all log files.
#[derive(Debug, Default)]
pub struct Logs {
    all: Vec<Log>,
    /// When a new one was last requested.
    rotated: u64,
    /// Number of records that were checked in a read.
    pub checked: u64,
}

#[derive(Debug)]
struct Log {
    inode: InodeId,
    object: ObjectId,
    created: u64,
    records: Vec<Record>,
}

#[derive(Debug)]
struct Record {
    client: usize,
    words: usize,
    asked: u64,
    /// When it was acknowledged or first seen.
    done: Option<u64>,
    /// When its sync was acknowledged.
    synced: Option<u64>,
    /// Position of its first word.
    seen_at: Option<usize>,
}

fn content(number: usize, words: usize) -> Bytes {
    let word = |place: usize| ((number as u64 + 1) << 32 | place as u64).to_be_bytes();
    (0..words).flat_map(word).collect::<Vec<u8>>().into()
}

impl Log {
    /// Returns the positions of each record that is whole, and the first word that belongs to none.
    fn parse(&self, bytes: &[u8]) -> (BTreeMap<usize, Vec<usize>>, Option<usize>) {
        let (mut found, mut stray, mut at) = (BTreeMap::<usize, Vec<usize>>::new(), None, 0);
        while let Some(head) = bytes[at * WORD..].first_chunk::<4>() {
            let number = (u32::from_be_bytes(*head) as usize).wrapping_sub(1);
            let is_whole =
                |record: &&Record| bytes[at * WORD..].starts_with(&content(number, record.words));
            if let Some(record) = self.records.get(number).filter(is_whole) {
                found.entry(number).or_default().push(at);
                at += record.words;
            } else {
                stray.get_or_insert(at);
                at += 1;
            }
        }
        (found, stray)
    }
}

/// Checks the content of a file, from a read that began at this time.
fn check(history: &mut History, index: usize, began: u64, bytes: &[u8]) -> Result<(), String> {
    let History { logs, files, was_stopped, wiped, .. } = history;
    let log = &mut logs.all[index];
    let is_intact =
        !files.was_lost_since(log.object, log.created) && files.full_until < Some(log.created);
    let (found, stray) = log.parse(bytes);
    let has_stopped_writer = log.records.iter().any(|record| was_stopped[record.client]);
    if let Some(word) = stray.filter(|_| is_intact && !has_stopped_writer) {
        return Err(format!("word {word} of {} belongs to no whole record", bytes.len() / WORD));
    }
    let mut order = Vec::new();
    for (number, record) in log.records.iter_mut().enumerate() {
        let is_certain = is_intact && !was_stopped[record.client];
        let is_before = |time: Option<u64>| time.is_some_and(|time| time < began);
        let must_exist =
            (is_certain && is_before(record.done)) || (wiped.is_none() && is_before(record.synced));
        match found.get(&number).map(Vec::as_slice) {
            None if must_exist => return Err(format!("record {number} is missing: {record:?}")),
            Some(&[at]) if is_certain && *record.seen_at.get_or_insert(at) == at => {
                record.done.get_or_insert(trace::tick());
                order.push((at, record.asked, record.done));
            }
            Some(places) if is_certain => {
                return Err(format!("record {number} is at {places:?}: {record:?}"));
            }
            _ => {}
        }
        logs.checked += u64::from(must_exist);
    }
    order.sort_unstable();
    let mut newest = 0;
    for (at, asked, done) in order {
        newest = asked.max(newest);
        if done < Some(newest) {
            return Err(format!("the record at {at} stands behind one that was requested later"));
        }
    }
    Ok(())
}

/// Creates the next file.
pub async fn rotate(shared: &Shared, client: &Client) {
    let created = trace::tick();
    let name = shared.with(|history| {
        history.logs.rotated = created;
        format!("log-{}", history.serial())
    });
    let made = async {
        let new = NewObject::file(0o644);
        let home = shared.with(|history| history.files.home);
        let inode = client.create(&me(), home, name.as_bytes(), new).await?.inode;
        let handle = client.open(&me(), inode, OpenFlags::READ_WRITE).await?;
        client.fsync(&handle, false).await.map(|()| inode)
    };
    let made = made.await;
    trace::note(format_args!("{name} is created: {made:?}"));
    let Ok(inode) = made else { return };
    let object = client.map().borrow().object_of(inode, 0).expect("the cluster has storage");
    shared
        .with(|history| history.logs.all.push(Log { inode, object, created, records: Vec::new() }));
}

/// A log file that a client has open.
struct Appender<'a> {
    shared: &'a Shared,
    client: &'a Client,
    number: usize,
    index: usize,
    handle: FileHandle,
    /// Acknowledged records since the last sync.
    unsynced: Vec<usize>,
}

impl Appender<'_> {
    fn log<R>(&self, work: impl FnOnce(&mut Log) -> R) -> R {
        self.shared.with(|history| work(&mut history.logs.all[self.index]))
    }

    async fn append(&mut self, words: usize) -> Result<(), FsError> {
        let number = self.log(|log| {
            let (client, asked) = (self.number, trace::tick());
            log.records.push(Record {
                client,
                words,
                asked,
                done: None,
                synced: None,
                seen_at: None,
            });
            log.records.len() - 1
        });
        let written = self.client.write(&self.handle, 0, content(number, words)).await;
        trace::note(format_args!("record {number} of {}: {written:?}", self.handle.inode()));
        written?;
        self.log(|log| _ = log.records[number].done.get_or_insert(trace::tick()));
        self.unsynced.push(number);
        Ok(())
    }

    async fn sync(&mut self) -> Result<(), FsError> {
        let records = std::mem::take(&mut self.unsynced);
        let synced = self.client.fsync(&self.handle, trace::tick().is_multiple_of(2)).await;
        trace::note(format_args!("sync of {}: {synced:?}", self.handle.inode()));
        synced?;
        let now = Some(trace::tick());
        self.log(|log| records.into_iter().for_each(|number| log.records[number].synced = now));
        Ok(())
    }

    /// Checks the error of a call.
    fn failed(&mut self, error: FsError) {
        self.unsynced.clear();
        let is_expected = self.shared.with(|history| {
            let Log { object, created, .. } = history.logs.all[self.index];
            match error {
                FsError::TimedOut => true,
                FsError::NoSpace => history.files.full_until.is_some(),
                FsError::Damaged => {
                    history.was_stopped[self.number]
                        || history.files.was_lost_since(object, created)
                }
                _ => false,
            }
        });
        if !is_expected {
            trace::breach(format_args!("log {} was answered: {error}", self.handle.inode()));
        }
    }

    /// Appends one record or a burst of them, and sometimes syncs or reads the file.
    async fn round(&mut self, rng: &mut SmallRng) -> Result<(), FsError> {
        for _ in 0..if rng.random_bool(0.15) { rng.random_range(4..12) } else { 1 } {
            let words_max = if rng.random_bool(0.1) { 1_200 } else { 60 };
            self.append(rng.random_range(1..words_max)).await?;
        }
        match rng.random_range(0..10) {
            0..2 => self.sync().await,
            2..4 => read(self.shared, self.client, self.index, &self.handle).await,
            _ => Ok(()),
        }
    }
}

async fn read(
    shared: &Shared,
    client: &Client,
    index: usize,
    handle: &FileHandle,
) -> Result<(), FsError> {
    let began = trace::tick();
    let bytes = client.read(handle, 0, READ_BYTES).await?;
    if let Err(reason) = shared.with(|history| check(history, index, began, &bytes)) {
        trace::breach(format_args!("log {}: {reason}", handle.inode()));
    }
    Ok(())
}

/// Appends to the newest file until the clients are stopped.
pub async fn work(number: usize, shared: Shared, client: Client, mut rng: SmallRng) {
    let mut open: Option<Appender<'_>> = None;
    while !shared.is_stopping() {
        sleep(Duration::from_millis(rng.random_range(0..300))).await;
        if shared.with(|history| history.logs.rotated + ROTATE_AFTER < trace::tick()) {
            rotate(&shared, &client).await;
        }
        let (index, inode) = shared.with(|history| {
            let index = history.logs.all.len() - 1;
            (index, history.logs.all[index].inode)
        });
        if let Some(old) = open.take_if(|open| open.index != index) {
            client.close(old.handle).await.ok();
        }
        if open.is_none() {
            let flags = OpenFlags { append: true, ..OpenFlags::READ_WRITE };
            let Ok(handle) = client.open(&me(), inode, flags).await else { continue };
            let (shared, client, unsynced) = (&shared, &client, Vec::new());
            open = Some(Appender { shared, client, number, index, handle, unsynced });
        }
        if let Some(appender) = &mut open
            && let Err(error) = appender.round(&mut rng).await
        {
            appender.failed(error);
        }
    }
}

/// At the end, reads all files and compares them with the history.
pub async fn inspect(shared: &Shared, client: &Client) -> Result<(), FsError> {
    let inodes =
        shared.with(|history| Vec::from_iter(history.logs.all.iter().map(|log| log.inode)));
    for (index, inode) in inodes.into_iter().enumerate() {
        let handle = client.open(&me(), inode, OpenFlags::READ).await?;
        read(shared, client, index, &handle).await?;
    }
    Ok(())
}
