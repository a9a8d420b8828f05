//! Fetches and verifies all new content of a signed manifest before any name changes. An upstream could otherwise choose
//! which files of the target stay old.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, TryStreamExt};

use super::source::{Fetcher, Source};
use super::target::Contents;
use super::twins::Twins;
use crate::copy::content::{Buffers, FILES_AT_ONCE, Reading};
use crate::copy::new_file::NewFile;
use crate::entry::{Entry, content_hash};
use crate::error::{Error, Locate, Result};
use crate::manifest::Manifest;
use crate::state_files::{empty_directory, ensure_directory};
use crate::tally::Tally;
use crate::trees::{Open, Tree};

const FOLDER: &str = ".ministry-mirror/staged";

/// Returns where the content of a file waits.
pub fn path(entry: &Entry) -> PathBuf {
    Path::new(FOLDER).join(HEXLOWER.encode(&content_hash(entry.stat.size, &entry.blocks)))
}

/// Removes what was staged and not used.
pub async fn clear(tree: &dyn Tree) -> Result<()> {
    empty_directory(tree, FOLDER.as_ref()).await
}

pub struct Staging<'a> {
    pub source: &'a Source,
    pub target: Contents<'a>,
    pub tally: &'a Tally,
    /// The copies in the target may have decayed.
    pub checksum: bool,
}

impl Staging<'_> {
    /// What it has staged before an error stays for the next run.
    pub async fn run(&self, manifest: &Manifest) -> Result<()> {
        ensure_directory(self.target.tree, FOLDER.as_ref()).await?;
        self.stage_all(manifest).await.map_err(|error| match error {
            Error::NoContent(..) => Error::Untrusted(format!("{error}; nothing was changed")),
            other => other,
        })
    }

    async fn stage_all(&self, manifest: &Manifest) -> Result<()> {
        let (mut reader, buffers, mut seen) = (manifest.read()?, &Buffers::new(), BTreeSet::new());
        let mut running = FuturesUnordered::new();
        while let Some(entry) = reader.next_entry()? {
            if !entry.blocks.is_empty() && seen.insert(content_hash(entry.stat.size, &entry.blocks))
            {
                running.push(self.stage(entry, buffers).boxed());
            }
            if running.len() >= FILES_AT_ONCE {
                running.try_next().await?;
            }
        }
        running.try_collect().await
    }

    async fn stage(&self, entry: Entry, buffers: &Buffers) -> Result<()> {
        let (tree, staged) = (self.target.tree, path(&entry));
        let _buffer = buffers.reserve(entry.stat.size).await;
        // An interrupted run may have left it incomplete.
        if let Some(stat) = tree.stat(&staged).await? {
            let reading =
                Reading::begin(tree, &Entry::bare(staged.clone(), stat), self.tally).await?;
            if stat.size == entry.stat.size && reading.hashes().await? == entry.blocks {
                return Ok(());
            }
            tree.remove(&staged).await.at(tree.name(), &staged)?;
        }
        if self.has_copy(&entry).await? {
            return Ok(());
        }
        let file = tree.open(&staged, Open::Create).await.at(tree.name(), &staged)?;
        let mut new = NewFile::new(file, (tree.name(), &entry.path), entry.stat.size, self.tally);
        if !self.checksum {
            new.finder = Some(Box::new(Twins::new(self.target)));
        }
        Fetcher::new(self.source, &entry).fill(&mut new, self.tally).await?;
        new.finish().await.map(drop)
    }

    /// Returns whether the target has an untouched copy of this very file with this content.
    async fn has_copy(&self, entry: &Entry) -> Result<bool> {
        let Contents { tree, index } = self.target;
        let Some((path, record)) = index.copies(entry.stat.id).next().transpose()? else {
            return Ok(false);
        };
        Ok(record.blocks == entry.blocks && tree.stat(&path).await? == Some(record.copy))
    }
}
