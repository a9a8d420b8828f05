//! Writes a file block by block. What another file of its tree has is copied there, and not sent.

use std::io;
use std::path::Path;

use futures::future::BoxFuture;

use crate::copy::content::{Block, Reading, block_range, extents};
use crate::entry::{Blocks, Hash, Stat};
use crate::error::{Error, Locate, Result};
use crate::tally::Tally;
use crate::trees::{File, Open, Tree};

/// Number of other files that one new file keeps open.
const BASES_MAX: usize = 4;

/// An open file with known hashes.
pub struct Basis {
    file: Box<dyn File>,
    stat: Stat,
    blocks: Blocks,
}

impl Basis {
    /// Opens the file that had these attributes and blocks. `None`: it cannot be read, or was written to.
    pub async fn open(tree: &dyn Tree, path: &Path, stat: Stat, blocks: Blocks) -> Option<Basis> {
        let basis = Basis { file: tree.open(path, Open::Read).await.ok()?, stat, blocks };
        basis.is_intact().await.ok()?.then_some(basis)
    }

    async fn is_intact(&self) -> io::Result<bool> {
        Ok(self.file.stat().await?.is_unwritten_since(&self.stat))
    }

    fn has(&self, number: u64, hash: &Hash) -> bool {
        self.blocks.get(&number) == Some(hash)
    }
}

/// Searches a tree by content.
pub trait Finder: Send + Sync {
    /// Returns a file that has this block.
    fn find<'a>(&'a mut self, number: u64, hash: &'a Hash) -> BoxFuture<'a, Result<Option<Basis>>>;
}

pub struct NewFile<'a> {
    file: Box<dyn File>,
    /// The tree and the path that errors name.
    place: (&'a str, &'a Path),
    size: u64,
    end: u64,
    tally: &'a Tally,
    pub bases: Vec<Basis>,
    pub finder: Option<Box<dyn Finder + 'a>>,
}

impl<'a> NewFile<'a> {
    pub fn new(
        file: Box<dyn File>,
        place: (&'a str, &'a Path),
        size: u64,
        tally: &'a Tally,
    ) -> Self {
        NewFile { file, place, size, end: 0, tally, bases: Vec::new(), finder: None }
    }

    /// Copies a file whose first block was read already. Returns its hashes.
    pub async fn fill(&mut self, reading: &Reading<'_>, first: Option<Block>) -> Result<Blocks> {
        let (mut blocks, mut next) = (Blocks::new(), first);
        while let Some(block) = next {
            blocks.insert(block.number, block.hash);
            let write = async {
                match self.reuse(block.number, &block.hash).await? {
                    true => Ok(()),
                    false => self.write(block).await,
                }
            };
            let (read, written) = futures::join!(reading.next_block(&blocks), write);
            next = written.and(read)?;
        }
        reading.confirm(&blocks).await.map(|()| blocks)
    }

    /// Takes a block from another file, if one has it.
    pub async fn reuse(&mut self, number: u64, hash: &Hash) -> Result<bool> {
        if !self.bases.iter().any(|basis| basis.has(number, hash))
            && let Some(finder) = &mut self.finder
            && let Some(found) = finder.find(number, hash).await?
        {
            self.bases.truncate(BASES_MAX - 1);
            self.bases.push(found);
        }
        let Some(basis) = self.bases.iter().find(|basis| basis.has(number, hash)) else {
            return Ok(false);
        };
        let (tree, path) = self.place;
        for extent in
            extents(&*basis.file, block_range(number, self.size)).await.at_live(tree, path)?
        {
            self.tally.reused(extent.end - extent.start);
            self.end = extent.end;
            self.file.copy(&*basis.file, extent).await.at_live(tree, path)?;
        }
        match basis.is_intact().await.at_live(tree, path)? {
            true => Ok(true),
            false => Err(Error::Changed(path.to_owned())),
        }
    }

    pub async fn write(&mut self, block: Block) -> Result<()> {
        for (offset, data) in block.extents {
            self.tally.sent(data.len() as u64);
            self.end = offset + data.len() as u64;
            self.file.write(offset, data).await.at(self.place.0, self.place.1)?;
        }
        Ok(())
    }

    pub async fn finish(self) -> Result<Box<dyn File>> {
        let (tree, path) = self.place;
        if self.end < self.size {
            self.file.resize(self.size).await.at(tree, path)?;
        }
        self.file.flush().await.at(tree, path).map(|()| self.file)
    }
}
