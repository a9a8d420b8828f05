//! The workload of `mv` and `ln` across ministries.
//!
//! Each writer renames, exchanges, links and removes its own objects, and writes one of them meanwhile.
//! [`crate::episodes`] checks that. All writers also move a few common directories into each other.
//! [`crate::fsck`] checks those.
//!
//! The writers are further clients on the same hosts, so that their lost changes fail no other call.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Client, FileHandle, NewObject, OpenFlags};
use ministry_types::operations::RenameMode;
use ministry_types::{FsError, InodeId};
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use crate::clients::me;
use crate::episodes::{self, Change, Episode, Place, State};
use crate::history::{History, Shared};
use crate::trace;
use crate::workloads::Workload;

/// Number of changes in an episode.
const CHANGES: Range<usize> = 3..10;
/// Pause of a writer before a change, and of a reader, in milliseconds.
const PAUSE: Range<u64> = 1..300;
/// The writers move common directories at the multiples of this time, so that the moves meet.
const MOVE_INTERVAL: u64 = 1_500;

/// The directories and the counters of the workload.
#[derive(Debug, Default)]
pub struct Transactions {
    /// One directory of each ministry.
    pub homes: Vec<InodeId>,
    /// The directories that all writers move.
    common: Vec<InodeId>,
    /// Successful moves of these.
    pub moves: u64,
    /// Moves that were refused because of a loop.
    pub loops: u64,
    /// Files that were written during an episode, and compared after it.
    pub files: u64,
}

/// Creates the directories of the workload in the ministry of `parent`, and moves them to the root.
pub async fn prepare(shared: &Shared, client: &Client, parent: InodeId) {
    let needs_homes = |of: &Workload| matches!(of, Workload::Transactions | Workload::Removals);
    if !shared.with(|history| history.workloads.iter().any(needs_homes)) {
        return;
    }
    let name = format!("home-{parent}").into_bytes();
    let made = async {
        let home = client.create(&me(), parent, &name, NewObject::directory(0o755)).await?.inode;
        shared.with(|history| history.transactions.homes.push(home));
        let mut at = home;
        for _ in 0..2 {
            let name = format!("common-{at}").into_bytes();
            at = client.create(&me(), at, &name, NewObject::directory(0o755)).await?.inode;
            shared.with(|history| history.transactions.common.push(at));
        }
        client.rename(&me(), (parent, &name), (InodeId::ROOT, &name), RenameMode::Replace).await
    };
    if let Err(error) = made.await {
        trace::breach(format_args!("{parent} gets no home in a cluster at peace: {error}"));
    }
}

/// Reads the names that are being changed.
pub async fn read(shared: Shared, client: Client, mut rng: SmallRng) {
    while !shared.is_stopping() {
        sleep(Duration::from_millis(rng.random_range(PAUSE))).await;
        episodes::check_newest(&shared, &client, &mut rng).await;
    }
}

/// Makes changes with `client` until the clients are stopped. `reader` compares the written files.
pub async fn write(
    number: usize,
    shared: Shared,
    (reader, client): (Client, Client),
    mut rng: SmallRng,
) {
    let homes = shared.with(|history| history.transactions.homes.clone());
    let writer = Writer { number, shared, client, reader, homes };
    let mut other_rng = SmallRng::from_rng(&mut rng);
    let episodes = async {
        while !writer.shared.is_stopping() {
            sleep(Duration::from_millis(rng.random_range(PAUSE))).await;
            check_error(&writer.shared, number, trace::tick(), writer.run_episode(&mut rng).await);
        }
    };
    let moves = async {
        while !writer.shared.is_stopping() {
            check_error(
                &writer.shared,
                number,
                trace::tick(),
                writer.move_common(&mut other_rng).await,
            );
            sleep(Duration::from_millis(MOVE_INTERVAL - trace::tick() % MOVE_INTERVAL)).await;
        }
    };
    tokio::join!(episodes, moves);
    writer.client.shutdown().await.ok();
}

/// Checks the result of the calls that a further client on a host has made since `began`.
pub fn check_error(shared: &Shared, host: usize, began: u64, result: Result<(), FsError>) {
    shared.with(|history| match result {
        Ok(()) | Err(FsError::TimedOut) => {}
        Err(FsError::NoSpace) if history.files.full_until.is_some() => {}
        // Reports a lost journal, or follows one.
        Err(FsError::Damaged | FsError::NotFound | FsError::Stale) if history.was_stopped[host] => {
        }
        Err(FsError::Damaged) if history.files.has_loss_since(began) => {}
        Err(error) => {
            trace::breach(format_args!("a change across ministries was answered: {error}"))
        }
    });
}

struct Writer {
    number: usize,
    shared: Shared,
    client: Client,
    reader: Client,
    homes: Vec<InodeId>,
}

impl Writer {
    fn was_stopped(&self) -> bool {
        self.shared.with(|history| history.was_stopped[self.number])
    }

    async fn move_common(&self, rng: &mut SmallRng) -> Result<(), FsError> {
        let common = self.shared.with(|history| history.transactions.common.clone());
        let targets = if rng.random_bool(0.2) { &self.homes } else { &common };
        let [moved, to] =
            [&common, targets].map(|all| *all.choose(rng).expect("they are prepared"));
        let (from, name) = self.client.parent(&me(), moved).await?;
        let result =
            self.client.rename(&me(), (from, &name), (to, &name), RenameMode::NoReplace).await;
        trace::note(format_args!("directory {moved} from {from} to {to}: {result:?}"));
        match result {
            Ok(()) => self.shared.with(|history| history.transactions.moves += 1),
            Err(FsError::Invalid) if common.contains(&to) => {
                self.shared.with(|history| history.transactions.loops += u64::from(moved != to));
            }
            Err(FsError::Exists) if from == to => {}
            // Another writer has moved it.
            Err(FsError::NotFound) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Draws an unused name in one of these directories.
    fn new_place(&self, directories: &[InodeId], rng: &mut SmallRng) -> Place {
        let directory = *directories.choose(rng).expect("there are directories");
        (directory, self.shared.with(History::serial).to_string())
    }

    async fn run_episode(&self, rng: &mut SmallRng) -> Result<(), FsError> {
        let (client, began) = (&self.client, trace::tick());
        let (mut state, mut directories, mut journaled) = (State::new(), Vec::new(), Vec::new());
        for _ in 0..2 {
            let (at, new) = (self.new_place(&self.homes, rng), NewObject::directory(0o755));
            let inode = client.create(&me(), at.0, at.1.as_bytes(), new).await?.inode;
            directories.push(inode);
            journaled.extend(client.held_leases().on(at.0).is_own.then_some(inode));
            state.insert(at, inode);
        }
        // New directories are own ones, so their files begin in a journal.
        let at = self.new_place(&directories, rng);
        let other = client.create(&me(), at.0, at.1.as_bytes(), NewObject::file(0o644)).await?;
        state.insert(at, other.inode);
        let (at, flags) = (self.new_place(&directories, rng), OpenFlags::READ_WRITE);
        let (_, file) =
            client.create_and_open(&me(), at.0, at.1.as_bytes(), 0o644, flags, true).await?;
        state.insert(at, file.inode());

        let episode = Episode::begin(&self.shared, state, Some(self.number));
        episode.mark_journaled(journaled);
        let mut content = Vec::new();
        for step in 0..rng.random_range(CHANGES) {
            if step == 1 {
                for home in &self.homes {
                    client.fsync_directory(*home).await?;
                }
                episode.mark_synced();
            }
            let state = episode.state();
            let change = loop {
                if let Some(change) = self.draw(&state, &directories, file.inode(), rng) {
                    break change;
                }
            };
            let (written, changed) =
                tokio::join!(self.extend(&file, &mut content, rng), episode.change(client, change));
            changed.and(written)?;
            sleep(Duration::from_millis(rng.random_range(PAUSE))).await;
        }
        self.compare(&file, &content, began).await
    }

    /// Draws a change. `None`: it would fail, do nothing, or remove the file that is being written.
    fn draw(
        &self,
        state: &State,
        directories: &[InodeId],
        written: InodeId,
        rng: &mut SmallRng,
    ) -> Option<Change> {
        let names = |inode| state.values().filter(|named| **named == inode).count();
        let is_directory = |inode| directories.contains(&inode);
        let may_remove =
            |inode| (inode != written || names(inode) > 1) && state.keys().all(|at| at.0 != inode);
        let parent =
            |inode: &InodeId| state.iter().find(|(_, of)| *of == inode).map(|(at, _)| at.0);
        let holds =
            |inode, at: &Place| std::iter::successors(Some(at.0), parent).any(|up| up == inode);
        let (from, object) = state.clone().into_iter().choose(rng)?;
        let (to, other) = state.clone().into_iter().choose(rng)?;
        let are_apart = object != other && !holds(object, &to) && !holds(other, &from);
        let left = directories.iter().filter(|inode| names(**inode) > 0);
        let new = self.new_place(&Vec::from_iter(left.chain(&self.homes).copied()), rng);
        let (is_valid, change) = match rng.random_range(0..6) {
            0..2 => (!holds(object, &new), Change::Rename(from, new, RenameMode::NoReplace)),
            2 => (are_apart, Change::Rename(from, to, RenameMode::Exchange)),
            3 => (
                are_apart && may_remove(other) && is_directory(object) == is_directory(other),
                Change::Rename(from, to, RenameMode::Replace),
            ),
            4 => (!is_directory(object), Change::Link(object, new)),
            _ if is_directory(object) => (may_remove(object), Change::RemoveDirectory(from)),
            _ => (may_remove(object), Change::Unlink(from)),
        };
        is_valid.then_some(change)
    }

    /// Writes to the end of a file: at once, and at some moment of a transaction that begins now.
    async fn extend(
        &self,
        file: &FileHandle,
        content: &mut Vec<u8>,
        rng: &mut SmallRng,
    ) -> Result<(), FsError> {
        for pause in [0, rng.random_range(1..50)] {
            sleep(Duration::from_millis(pause)).await;
            let bytes = Bytes::from(vec![rng.random_range(1..=u8::MAX); rng.random_range(1..700)]);
            self.client.write(file, content.len() as u64, bytes.clone()).await?;
            content.extend(bytes);
        }
        Ok(())
    }

    /// Syncs a file, and reads it with the other client.
    async fn compare(&self, file: &FileHandle, content: &[u8], began: u64) -> Result<(), FsError> {
        self.client.fsync(file, false).await?;
        let handle = self.reader.open(&me(), file.inode(), OpenFlags::READ).await?;
        let found = self.reader.read(&handle, 0, 2 * content.len()).await?;
        if self.was_stopped() || self.shared.with(|history| history.files.has_loss_since(began)) {
            return Ok(());
        }
        self.shared.with(|history| history.transactions.files += 1);
        if found != content {
            let (inode, found, written) = (file.inode(), found.len(), content.len());
            trace::breach(format_args!(
                "the {found} bytes of {inode} are not the {written} written"
            ));
        }
        Ok(())
    }
}
