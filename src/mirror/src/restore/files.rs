//! Restores everything but directories.

use std::path::PathBuf;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};

use super::{Pair, Restore};
use crate::copy::content::{FILES_AT_ONCE, Reading};
use crate::copy::draft::Hashed;
use crate::copy::new_file::{Basis, NewFile};
use crate::entry::{BLOCK_BYTES, Blocks, Entry, Stat, parent};
use crate::error::{Error, Locate, Result, is_absent};
use crate::trees::{New, Open};

impl Pair {
    /// It is the same in the next attempt, which so finds what this one has left.
    fn temporary(&self) -> PathBuf {
        parent(&self.to).join(format!(".ministry-restore-{}", self.wanted.stat.id.inode))
    }
}

impl Restore<'_> {
    /// Restores different files of one directory.
    pub(super) async fn files(&self, pairs: Vec<Pair>) -> Result<()> {
        let calls: Vec<BoxFuture<'_, Result<bool>>> =
            pairs.iter().map(|pair| self.prepare(pair).boxed()).collect();
        let prepared: Vec<Result<bool>> =
            stream::iter(calls).buffered(FILES_AT_ONCE).collect().boxed().await;
        if prepared.iter().any(|of| matches!(of, Ok(true))) {
            self.target.sync(&[]).await.at(self.target.name(), &pairs[0].to)?;
        }
        let mut fatal = Ok(());
        for (pair, mut result) in pairs.iter().zip(prepared) {
            if matches!(result, Ok(true)) {
                result = self.publish(pair).await.map(|()| true);
            }
            if result.as_ref().is_err_and(|error| !error.is_outage()) && self.preview.is_none() {
                let _or_by_the_next_attempt = self.target.remove(&pair.temporary()).await;
            } else if result.is_ok() && pair.wanted.stat.links > 1 {
                self.links.lock().entry(pair.wanted.stat.id).or_insert_with(|| pair.to.clone());
            }
            fatal = fatal.and(self.tally.noted(result).map(drop));
        }
        fatal
    }

    async fn publish(&self, pair: &Pair) -> Result<()> {
        if self.kept_at.is_some() && self.target.stat(&pair.to).await?.is_some() {
            self.set_aside(&pair.to).await?;
        }
        self.target.rename(&pair.temporary(), &pair.to).await.at(self.target.name(), &pair.to)
    }

    /// Returns whether it has made a copy under the temporary name.
    async fn prepare(&self, pair: &Pair) -> Result<bool> {
        let Pair { wanted, to, found } = pair;
        self.tally.with(|of| of.entries += 1);
        let first = self.links.lock().get(&wanted.stat.id).cloned();
        if let Some(first) = first {
            let is_linked = found
                .zip(self.target.stat(&first).await?)
                .is_some_and(|(one, other)| one.id == other.id);
            if is_linked || !self.make_way(pair).await? {
                return Ok(false);
            }
            return self
                .target
                .link(&first, &pair.temporary())
                .await
                .map(|()| true)
                .at(self.target.name(), to);
        } else if *found == Some(wanted.stat) {
            return Ok(false);
        }
        let _buffer = self.buffers.reserve(wanted.stat.size).await;
        let reading = Reading::begin(self.source, wanted, self.tally).await?;
        if self.has_content(pair, &reading).await? {
            return self.adjust(to, &reading.entry, false).await.map(|()| false);
        } else if !self.make_way(pair).await? {
            return Ok(false);
        }
        match self.copy(&reading, pair, pair.found).await {
            // A program writes to the present file, so its blocks cannot be used.
            Err(Error::Changed(_)) => {
                self.target.remove(&pair.temporary()).await.at(self.target.name(), to)?;
                self.copy(&reading, pair, None).await?
            }
            copied => copied?,
        }
        self.adjust(&pair.temporary(), &reading.entry, true).await.map(|()| true)
    }

    /// Returns whether the present object can stay. Another one with further names cannot, because those would change too.
    async fn has_content(&self, pair: &Pair, reading: &Reading<'_>) -> Result<bool> {
        let wanted = pair.wanted.stat;
        let Some(found) = pair.found.filter(|of| of.id == wanted.id || of.links == 1) else {
            return Ok(false);
        };
        if (found.kind, found.size, found.mtime, found.rdev)
            != (wanted.kind, wanted.size, wanted.mtime, wanted.rdev)
        {
            return Ok(false);
        }
        // One that cannot be read is replaced.
        let Ok(present) =
            Reading::begin(self.target, &Entry::bare(pair.to.clone(), found), self.tally).await
        else {
            return Ok(false);
        };
        Ok(present.entry.target == reading.entry.target
            && present.hashes().await.ok() == Some(reading.hashes().await?))
    }

    /// Removes what no rename replaces. Returns `false` in a preview.
    async fn make_way(&self, pair: &Pair) -> Result<bool> {
        self.target.ensure_replaceable(&pair.to).await?;
        if pair.found.is_some_and(|found| found.is_directory()) {
            self.remove(pair.to.clone()).await?;
        }
        let is_real = match pair.found.filter(|found| !found.is_directory()) {
            Some(_) => self.announce(&pair.to, "changed", &["content"]),
            None => self.announce(&pair.to, "added", &[]),
        };
        if is_real
            && let Err(error) = self.target.remove(&pair.temporary()).await
            && !is_absent(&error)
        {
            return Err(error).at(self.target.name(), &pair.to);
        }
        Ok(is_real)
    }

    /// Makes the copy under the temporary name. The blocks that the `present` file has too are not sent.
    async fn copy(&self, reading: &Reading<'_>, pair: &Pair, present: Option<Stat>) -> Result<()> {
        let (tree, temporary, to) = (self.target, &pair.temporary(), &*pair.to);
        if let Some(new) = New::like(&reading.entry) {
            return tree.create(temporary, new).await.at(tree.name(), to);
        }
        let file = tree.open(temporary, Open::Create).await.at(tree.name(), to)?;
        let size = reading.entry.stat.size;
        let mut new = NewFile::new(file, (tree.name(), to), size, self.tally);
        if let Some(found) = present.filter(|of| of.size.min(size) > BLOCK_BYTES)
            && let Ok(old) = Hashed::read(tree, to, found, self.tally).await
        {
            new.bases.extend(Basis::open(tree, to, old.stat, old.blocks).await);
        }
        new.fill(reading, reading.next_block(&Blocks::new()).await?).await?;
        new.finish().await.map(drop)
    }
}
