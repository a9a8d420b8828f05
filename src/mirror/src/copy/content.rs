//! Reads and hashes files that may change meanwhile.

use std::io;
use std::ops::Range;

use bytes::Bytes;
use ministry_types::FileKind;
use ring::digest::{Context, SHA256};
use tokio::sync::{Semaphore, SemaphorePermit};

use crate::entry::{BLOCK_BYTES, Blocks, Entry, Hash};
use crate::error::{Error, Locate, Result};
use crate::tally::Tally;
use crate::trees::{File, Open, Tree};

/// Number of files that are handled at once.
pub const FILES_AT_ONCE: usize = 32;
/// How often an object is tried that changes while it is read.
pub const ATTEMPTS: usize = 3;

const HASHED_APART_FROM: u64 = 64 << 10;
static ZEROS: [u8; 4096] = [0; 4096];

/// Bounds the blocks that concurrent files hold in memory.
pub struct Buffers(Semaphore);

impl Buffers {
    pub fn new() -> Buffers {
        let workers = tokio::runtime::Handle::current().metrics().num_workers();
        Buffers(Semaphore::new(4 * workers * BLOCK_BYTES as usize))
    }

    /// A file reads one block while it writes another.
    pub async fn reserve(&self, size: u64) -> SemaphorePermit<'_> {
        self.0.acquire_many(size.min(2 * BLOCK_BYTES) as u32).await.expect("it is never closed")
    }
}

/// A block that is not all zeros.
pub struct Block {
    pub number: u64,
    pub hash: Hash,
    /// What is no hole, by its offset in the file.
    pub extents: Vec<(u64, Bytes)>,
}

pub fn block_range(number: u64, size: u64) -> Range<u64> {
    number * BLOCK_BYTES..size.min((number + 1) * BLOCK_BYTES)
}

/// Returns the parts of a range that are no holes.
pub async fn extents(file: &dyn File, mut range: Range<u64>) -> io::Result<Vec<Range<u64>>> {
    let mut found = Vec::new();
    while !range.is_empty()
        && let Some(data) = file.data(range.start).await?
        && data.start < range.end
    {
        // A hole that is punched during the search can make the data empty.
        range.start = data.end.clamp(data.start + 1, range.end);
        found.push(data.start..range.start);
    }
    Ok(found)
}

/// Reads one block of the first `size` bytes of a file. `None`: it is all zeros.
pub async fn read_block(
    file: &dyn File,
    number: u64,
    size: u64,
    tally: &Tally,
) -> io::Result<Option<Block>> {
    let (range, mut parts) = (block_range(number, size), Vec::new());
    for extent in extents(file, range.clone()).await? {
        tally.read(extent.end - extent.start);
        parts.push((extent.start, file.read(extent).await?));
    }
    // In a task, so that blocks are hashed on several cores. That does not pay for a small file.
    match range.end - range.start >= HASHED_APART_FROM {
        true => Ok(tokio::spawn(async move { hashed(number, range, parts) }).await?),
        false => Ok(hashed(number, range, parts)),
    }
}

fn hashed(number: u64, range: Range<u64>, parts: Vec<(u64, Bytes)>) -> Option<Block> {
    let mut pages = parts.iter().flat_map(|(_, data)| data.chunks(ZEROS.len()));
    if pages.all(|page| ZEROS.starts_with(page)) {
        return None;
    }
    let (mut hash, mut at) = (Context::new(&SHA256), range.start);
    for (offset, data) in parts.iter().chain([&(range.end, Bytes::new())]) {
        for start in (at..*offset).step_by(ZEROS.len()) {
            hash.update(&ZEROS[..ZEROS.len().min((offset - start) as usize)]);
        }
        hash.update(data);
        at = offset + data.len() as u64;
    }
    let hash = hash.finish().as_ref().try_into().expect("a SHA-256 has 32 bytes");
    Some(Block { number, hash, extents: parts })
}

/// An object that is being read.
pub struct Reading<'a> {
    /// The object as it was at the beginning, without its blocks.
    pub entry: Entry,
    tree: &'a dyn Tree,
    file: Option<Box<dyn File>>,
    tally: &'a Tally,
}

impl<'a> Reading<'a> {
    /// Opens the object that a walk has seen. Fails with [`Error::Changed`] if another one has its name now.
    pub async fn begin(tree: &'a dyn Tree, seen: &Entry, tally: &'a Tally) -> Result<Reading<'a>> {
        let (name, path) = (tree.name(), &seen.path);
        let (mut file, mut opened) = (None, None);
        if seen.stat.kind == FileKind::Regular {
            let file = file.insert(tree.open(path, Open::Read).await.at_live(name, path)?);
            opened = Some(file.stat().await.at_live(name, path)?);
        }
        let mut entry = tree.describe(path).await.at_live(name, path)?;
        let first = opened.unwrap_or(entry.stat);
        if [first.id, entry.stat.id] != [seen.stat.id; 2] || entry.stat.kind != seen.stat.kind {
            return Err(Error::Changed(path.clone()));
        }
        entry.stat = first;
        Ok(Reading { entry, tree, file, tally })
    }

    /// Returns the block that follows those that were read.
    pub async fn next_block(&self, read: &Blocks) -> Result<Option<Block>> {
        let Some(file) = &self.file else { return Ok(None) };
        let (name, path, size) = (self.tree.name(), &self.entry.path, self.entry.stat.size);
        let mut number = read.last_key_value().map_or(0, |(last, _)| last + 1);
        while number < size.div_ceil(BLOCK_BYTES) {
            let block = read_block(&**file, number, size, self.tally).await.at_live(name, path)?;
            if block.is_some() {
                return Ok(block);
            }
            let data = file.data(block_range(number, size).end).await.at_live(name, path)?;
            number = data.map_or(u64::MAX, |data| (data.start / BLOCK_BYTES).max(number + 1));
        }
        Ok(None)
    }

    /// Reads the whole content.
    pub async fn hashes(&self) -> Result<Blocks> {
        let mut blocks = Blocks::new();
        while let Some(block) = self.next_block(&blocks).await? {
            blocks.insert(block.number, block.hash);
        }
        Ok(blocks)
    }

    /// Fails unless the file had these blocks at one moment. A second read lets a log pass that only grows.
    pub async fn confirm(&self, read: &Blocks) -> Result<()> {
        let (Some(file), Entry { path, stat, .. }) = (&self.file, &self.entry) else {
            return Ok(());
        };
        let now = file.stat().await.at_live(self.tree.name(), path)?;
        match now == *stat || (now.size >= stat.size && self.hashes().await? == *read) {
            true => Ok(()),
            false => Err(Error::Changed(path.clone())),
        }
    }
}
