//! Where a mirror gets its entries and their data.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use crate::copy::content::{Block, read_block};
use crate::copy::new_file::NewFile;
use crate::entry::Entry;
use crate::error::{Error, Locate, Result};
use crate::manifest::{Manifest, Seal};
use crate::tally::Tally;
use crate::trees::{File, Open, Tree};

/// What a mirror copies.
pub struct Source {
    pub(super) manifest: Option<Manifest>,
    trees: Vec<Arc<dyn Tree>>,
    /// For each tree. One that has timed out is not asked again.
    is_down: Vec<AtomicBool>,
    turn: AtomicUsize,
}

impl Source {
    /// A tree as it is now.
    pub fn tree(tree: Arc<dyn Tree>) -> Source {
        Source::new(None, vec![tree])
    }

    /// What a manifest describes. Each block comes from any of the trees that has it at the same path.
    pub fn manifest(manifest: Manifest, trees: Vec<Arc<dyn Tree>>) -> Source {
        Source::new(Some(manifest), trees)
    }

    fn new(manifest: Option<Manifest>, trees: Vec<Arc<dyn Tree>>) -> Source {
        let is_down = trees.iter().map(|_| false.into()).collect();
        Source { manifest, trees, is_down, turn: 0.into() }
    }

    /// Fails if a target in this directory would lie in the source.
    pub fn ensure_outside(&self, directory: &dyn Tree) -> Result<()> {
        match self.trees.iter().any(|tree| tree.contains(directory)) {
            true => Err(Error::Overlap),
            false => Ok(()),
        }
    }

    pub(super) fn trees(&self) -> &[Arc<dyn Tree>] {
        &self.trees
    }

    /// Returns the tree, unless a manifest takes its place.
    pub(super) fn live(&self) -> Option<&dyn Tree> {
        self.manifest.is_none().then(|| &*self.trees[0])
    }

    /// Returns whether a whole pass has counted no more than a new file system has.
    pub(super) async fn was_empty(&self, tally: &Tally) -> Result<bool> {
        Ok(match (tally.with(|summary| summary.entries), self.live()) {
            (2, Some(live)) => live.stat("lost+found".as_ref()).await?.is_some(),
            (entries, _) => entries <= 1,
        })
    }

    /// Returns the seal of a manifest whose signature was verified.
    pub(super) fn seal(&self) -> Option<&Seal> {
        self.manifest.as_ref()?.trusted.as_ref()
    }

    pub(super) fn origin(&self) -> &str {
        self.manifest.as_ref().map_or_else(|| &self.trees[0].identity().origin, |of| &of.source)
    }
}

/// Fetches the blocks of one file of a manifest. Files take turns among the trees, and each stays with a tree that works.
pub struct Fetcher<'a> {
    source: &'a Source,
    entry: &'a Entry,
    turn: usize,
    file: Option<Box<dyn File>>,
}

impl<'a> Fetcher<'a> {
    pub fn new(source: &'a Source, entry: &'a Entry) -> Fetcher<'a> {
        Fetcher { source, entry, turn: source.turn.fetch_add(1, Relaxed), file: None }
    }

    /// Gives a new file all blocks, and fetches only those that its own tree lacks.
    pub async fn fill(mut self, new: &mut NewFile<'_>, tally: &Tally) -> Result<()> {
        for (number, hash) in &self.entry.blocks {
            if !new.reuse(*number, hash).await? {
                new.write(self.fetch(*number, tally).await?).await?;
            }
        }
        Ok(())
    }

    async fn fetch(&mut self, number: u64, tally: &Tally) -> Result<Block> {
        let (Source { trees, is_down, .. }, mut reasons) = (self.source, Vec::new());
        for _ in trees {
            let (tree, is_down) =
                (&*trees[self.turn % trees.len()], &is_down[self.turn % trees.len()]);
            reasons.push(match is_down.load(Relaxed) {
                true => format!("{} does not answer", tree.name()),
                false => match self.read(tree, number, tally).await {
                    Ok(Some(block)) if block.hash == self.entry.blocks[&number] => {
                        return Ok(block);
                    }
                    Ok(_) => format!("{} has other data", tree.name()),
                    Err(error) => {
                        is_down.fetch_or(error.is_outage(), Relaxed);
                        error.to_string()
                    }
                },
            });
            (self.turn, self.file) = (self.turn + 1, None);
        }
        Err(Error::NoContent(self.entry.path.clone(), reasons.join("; ")))
    }

    async fn read(&mut self, tree: &dyn Tree, number: u64, tally: &Tally) -> Result<Option<Block>> {
        let Entry { path, stat, .. } = self.entry;
        let file = match &mut self.file {
            Some(file) => file,
            none => none.insert(tree.open(path, Open::Read).await.at(tree.name(), path)?),
        };
        read_block(&**file, number, stat.size, tally).await.at(tree.name(), path)
    }
}
