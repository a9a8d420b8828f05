//! The workload of `tar`: clients fill new directories with files that they close and never sync.
//!
//! Most of these files are staged (docs/design/leases.md). All clients read them, also while they are being written. Later, the
//! writer appends to one of them and removes the directory.
//!
//! # Invariants
//!
//! A file that was closed before a read began is complete, unless its writer was stopped for long. In any case, a file
//! is complete if the next one exists. Bytes are zeros only after all replicas have lost them.
//!
//! The writers are further clients on the same hosts, so that their lost changes fail no other call.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Client, NewObject, OpenFlags};
use ministry_types::operations::{SetAttributes, SetTime};
use ministry_types::{FsError, InodeId, Timestamp};
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use crate::clients::me;
use crate::history::{History, Shared};
use crate::trace;

/// Number of files in a directory.
const FILES: Range<usize> = 2..7;
/// Pause of a writer between its directories, in milliseconds.
const PAUSE: Range<u64> = 1..3_000;
/// The time that complete files get, as from an archive.
const MTIME: Timestamp = Timestamp(1_000_000_007);

/// The history of one directory.
#[derive(Debug, Clone)]
pub struct Tree {
    inode: InodeId,
    writer: usize,
    began: u64,
    /// Sizes of its files, which are named by their index.
    sizes: Vec<usize>,
    /// Number of files that were closed without an error.
    closed: usize,
    /// The writer has begun to change or remove the files.
    is_ending: bool,
}

impl Tree {
    /// Returns the content of a file. It has no zeros.
    fn content(&self, file: usize, size: usize) -> Bytes {
        let first = self.inode.0 as usize + 31 * file;
        (first..first + size).map(|place| (place % 251) as u8 + 1).collect()
    }
}

fn name(file: usize) -> Vec<u8> {
    file.to_string().into_bytes()
}

/// Fills directories until the clients are stopped.
pub async fn write(number: usize, shared: Shared, client: Client, mut rng: SmallRng) {
    let mut last = None;
    while !shared.is_stopping() {
        let work = async {
            if let Some((index, name)) = last.take() {
                remove(&shared, &client, index, name).await?;
            }
            let name = format!("tree-{}", shared.with(History::serial));
            last = Some((unpack(number, &shared, &client, &name, &mut rng).await?, name));
            Ok(())
        };
        let began = trace::tick();
        match work.await {
            Ok(()) | Err(FsError::TimedOut) => {}
            Err(FsError::NoSpace) if shared.with(|history| history.files.full_until.is_some()) => {}
            // Reports a loss, or follows one. A directory is not empty if the removal of its files was lost.
            Err(FsError::Damaged | FsError::NotFound | FsError::Stale | FsError::NotEmpty)
                if shared.with(|history| history.was_stopped[number]) => {}
            // `close` reports that all replicas have lost data of the open file (docs/durability.md).
            Err(FsError::Damaged) if shared.with(|history| history.files.has_loss_since(began)) => {
            }
            Err(error) => trace::breach(format_args!("a tree's writer was answered: {error}")),
        }
        sleep(Duration::from_millis(rng.random_range(PAUSE))).await;
    }
    client.shutdown().await.ok();
}

/// Creates a directory with its files. Returns its index in the history.
async fn unpack(
    writer: usize,
    shared: &Shared,
    client: &Client,
    directory: &str,
    rng: &mut SmallRng,
) -> Result<usize, FsError> {
    let new = NewObject::directory(0o755);
    let inode = client.create(&me(), InodeId::ROOT, directory.as_bytes(), new).await?.inode;
    let size = |rng: &mut SmallRng| match rng.random_range(0..40) {
        0 => rng.random_range(250_000..280_000),
        _ => rng.random_range(1..30_000),
    };
    let sizes = (0..rng.random_range(FILES)).map(|_| size(rng)).collect();
    let tree = Tree { inode, writer, began: trace::tick(), sizes, closed: 0, is_ending: false };
    let index = shared.with(|history| {
        history.trees.push(tree.clone());
        history.trees.len() - 1
    });
    for (file, size) in tree.sizes.iter().copied().enumerate() {
        let flags = OpenFlags::READ_WRITE;
        let (_, handle) =
            client.create_and_open(&me(), inode, &name(file), 0o644, flags, true).await?;
        let mut rest = tree.content(file, size);
        while !rest.is_empty() {
            let offset = (size - rest.len()) as u64;
            let part = rest.split_to(rng.random_range(1..=size).min(rest.len()));
            client.write(&handle, offset, part).await?;
            if rng.random_bool(0.2) {
                // The journal is sent meanwhile.
                sleep(Duration::from_millis(rng.random_range(1..40))).await;
            }
        }
        let set = SetAttributes { mtime: Some(SetTime::At(MTIME)), ..SetAttributes::default() };
        client.setattr_by(&me(), &handle, set).await?;
        client.flush(&handle).await?;
        trace::note(format_args!("file {file} of {directory} is closed: {}", handle.inode()));
        shared.with(|history| history.trees[index].closed = file + 1);
    }
    Ok(index)
}

/// Appends to the first file of a complete directory, which may still be inline. Then removes the directory.
async fn remove(
    shared: &Shared,
    client: &Client,
    index: usize,
    directory: String,
) -> Result<(), FsError> {
    let mut tree = shared.with(|history| {
        history.trees[index].is_ending = true;
        history.trees[index].clone()
    });
    let inode = client.lookup(&me(), tree.inode, &name(0)).await?.inode;
    let handle = client.open(&me(), inode, OpenFlags::READ_WRITE).await?;
    let size = tree.sizes[0];
    tree.sizes[0] += 100;
    client.write(&handle, size as u64, tree.content(0, size + 100).slice(size..)).await?;
    let found = client.read(&handle, 0, 2 * tree.sizes[0]).await?;
    if !shared.with(|history| history.was_stopped[tree.writer]) {
        compare(shared, client, &tree, (0, inode), &found);
    }
    for file in 0..tree.sizes.len() {
        client.unlink(&me(), tree.inode, &name(file)).await?;
    }
    client.rmdir(&me(), InodeId::ROOT, directory.as_bytes()).await
}

/// Checks the content of a file that must be complete.
fn compare(
    shared: &Shared,
    client: &Client,
    tree: &Tree,
    (file, inode): (usize, InodeId),
    found: &[u8],
) {
    let expected = tree.content(file, tree.sizes[file]);
    let object = client.map().borrow().object_of(inode, 0).expect("the cluster has storage");
    let was_lost = shared.with(|history| history.files.was_lost_since(object, tree.began));
    let is_allowed = |(found, expected): (&u8, &u8)| found == expected || (was_lost && *found == 0);
    let wrong = found.iter().zip(&expected).position(|pair| !is_allowed(pair));
    if found.len() != expected.len() || wrong.is_some() {
        let sizes = (found.len(), expected.len());
        trace::breach(format_args!("inode {inode} has {sizes:?} bytes; wrong from {wrong:?}"));
    }
}

/// Reads the files of a directory, the last one first.
async fn check(shared: &Shared, client: &Client, index: usize) -> Result<(), FsError> {
    let tree = shared.with(|history| history.trees[index].clone());
    let mut is_followed = false;
    for file in (0..tree.sizes.len()).rev() {
        let found = match client.get(&me(), tree.inode, &name(file)).await {
            Err(FsError::NotFound | FsError::Stale) => None,
            found => Some(found?),
        };
        let (is_ending, was_stopped) = shared
            .with(|history| (history.trees[index].is_ending, history.was_stopped[tree.writer]));
        let is_complete = is_followed || (file < tree.closed && !was_stopped);
        match &found {
            _ if is_ending => break,
            _ if !is_complete => {}
            None => trace::breach(format_args!("file {file} of {} is missing", tree.inode)),
            Some((of, content)) => {
                compare(shared, client, &tree, (file, of.inode), content);
                if of.mtime != MTIME {
                    trace::breach(format_args!("inode {} has another mtime", of.inode));
                }
            }
        }
        is_followed |= found.is_some();
    }
    Ok(())
}

/// Reads about every second new directory.
pub async fn read(shared: Shared, client: Client, mut rng: SmallRng) {
    let mut seen = 0;
    while !shared.is_stopping() {
        let count = shared.with(|history| history.trees.len());
        if std::mem::replace(&mut seen, count) == count || rng.random_bool(0.5) {
            // Short, so that the writer often has not sent its changes yet.
            sleep(Duration::from_millis(rng.random_range(1..100))).await;
            continue;
        }
        match check(&shared, &client, count - 1).await {
            Ok(()) | Err(FsError::TimedOut) => {}
            Err(error) => trace::breach(format_args!("a read of a tree was answered: {error}")),
        }
    }
}

/// At the end, reads all directories that are left.
pub async fn inspect(shared: &Shared, client: &Client) -> Result<(), FsError> {
    for index in 0..shared.with(|history| history.trees.len()) {
        if !shared.with(|history| history.trees[index].is_ending) {
            check(shared, client, index).await?;
        }
    }
    Ok(())
}
