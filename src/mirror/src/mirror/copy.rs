//! Prepares the copy of one object, under temporary names.

use std::io;
use std::path::{Path, PathBuf};

use ministry_types::FileKind;

use super::index::Record;
use super::source::{Fetcher, Source};
use super::target::{Adjusted, Target};
use crate::content::{Block, Buffers, Reading, block_range, extents};
use crate::entry::{Blocks, Entry, Hash, Stat};
use crate::error::{Locate, Result};
use crate::tally::Tally;
use crate::trees::{File, New, Open};

/// An object other than a directory that may differ from its copy.
pub struct Job {
    pub entry: Entry,
    /// Its names in this batch.
    pub names: Vec<Name>,
    pub adjusted: Adjusted,
}

pub struct Name {
    pub path: PathBuf,
    /// What the target has there.
    pub found: Option<Stat>,
    /// What is to replace that.
    pub temporary: Option<PathBuf>,
}

/// An earlier copy, as it is now and as it was made.
struct Old {
    now: Entry,
    record: Record,
}

pub struct Copier<'a> {
    pub source: &'a Source,
    pub target: &'a Target<'a>,
    pub tally: &'a Tally,
    pub buffers: Buffers,
    /// Equal attributes do not count as equal content.
    pub checksum: bool,
}

impl Copier<'_> {
    /// Completes the job's entry, and creates its temporary names. After an error, none is left.
    pub async fn prepare(&self, job: &mut Job) -> Result<()> {
        let _buffer = self.buffers.reserve(job.entry.stat.size).await;
        let prepared = self.link_or_build(job).await;
        if prepared.as_ref().is_err_and(|error| !error.is_outage()) {
            for name in &job.names {
                if let Some(temporary) = &name.temporary {
                    let _or_by_the_next_run = self.target.tree.remove(temporary).await;
                }
            }
        }
        prepared
    }

    async fn link_or_build(&self, job: &mut Job) -> Result<()> {
        let (tree, path) = (self.target.tree.name(), &job.entry.path.clone());
        let mut reading = None;
        if let Some(live) = self.source.live() {
            job.entry =
                reading.insert(Reading::begin(live, &job.entry, self.tally).await?).entry.clone();
        }
        let mut old = self.old_copy(&job.entry).await?;
        if let Some(old) = &old
            && (self.target.has_links || old.now.path == *path)
            && self.has_content(old, &job.entry, reading.as_ref()).await?
        {
            job.entry.blocks = old.record.blocks.clone();
            job.adjusted = self.target.adjust(&old.now.path, &job.entry).await.at(tree, path)?;
            match self.link(&old.now.path, Some(old.now.stat), &mut job.names).await {
                // The file was moved over a border of volumes or mounts in the target.
                Err(error)
                    if error.kind() == io::ErrorKind::CrossesDevices
                        && job.entry.stat.links == 1 => {}
                linked => return linked.at(tree, path),
            }
        }
        if let (None, Some(found)) = (&old, job.names[0].found) {
            let now = Entry::bare(path.clone(), found);
            old = self.target.index.get(path)?.map(|record| Old { now, record });
        }
        let temporary = &job.names[0].temporary.insert(self.target.temporary(path)).clone();
        let new = match job.entry.stat.kind {
            FileKind::Regular => None,
            FileKind::Symlink => Some(New::Symlink(job.entry.target.clone())),
            kind => Some(New::Node(kind, job.entry.stat.rdev)),
        };
        match new {
            Some(new) => self.target.tree.create(temporary, new).await.at(tree, path)?,
            None => self.build(temporary, &mut job.entry, reading.as_ref(), old).await?,
        }
        job.adjusted = self.target.adjust(temporary, &job.entry).await.at(tree, path)?;
        self.link(temporary, None, &mut job.names[1..]).await.at(tree, path)
    }

    /// Finds the newest copy of the same inode, under any name. That covers renames and hard links.
    async fn old_copy(&self, entry: &Entry) -> Result<Option<Old>> {
        for copy in self.target.index.copies(entry.stat.id) {
            let (path, record) = copy?;
            if (self.target.has_links || path == entry.path || entry.stat.links == 1)
                && let Some(stat) = self.target.tree.stat(&path).await?
                && (stat.id, stat.kind) == (record.copy.id, entry.stat.kind)
            {
                return Ok(Some(Old { now: Entry::bare(path, stat), record }));
            }
        }
        Ok(None)
    }

    /// A rename changes only `ctime`, but so does a write whose `mtime` is set back. So such a side is read again.
    async fn has_content(
        &self,
        old: &Old,
        entry: &Entry,
        reading: Option<&Reading<'_>>,
    ) -> Result<bool> {
        let (Old { now, record }, stat) = (old, &entry.stat);
        if (now.stat.size, now.stat.rdev, record.source.mtime) != (stat.size, stat.rdev, stat.mtime)
        {
            return Ok(false);
        }
        if self.checksum || now.stat != record.copy || stat.kind == FileKind::Symlink {
            // A copy that cannot be read is replaced.
            let Ok(copy) = Reading::begin(self.target.tree, now, self.tally).await else {
                return Ok(false);
            };
            let hashes = copy.hashes().await.ok();
            if copy.entry.target != entry.target || hashes.as_ref() != Some(&record.blocks) {
                return Ok(false);
            }
        }
        Ok(match reading {
            None => entry.blocks == record.blocks,
            Some(_) if !self.checksum && record.source == *stat => true,
            Some(reading) => reading.hashes().await? == record.blocks,
        })
    }

    /// Links the names to `from`, except for those that have this `copy` already.
    async fn link(&self, from: &Path, copy: Option<Stat>, names: &mut [Name]) -> io::Result<()> {
        for name in names {
            if name.found.zip(copy).is_none_or(|(found, copy)| found.id != copy.id) {
                let temporary = name.temporary.insert(self.target.temporary(&name.path));
                self.target.tree.link(from, temporary).await?;
            }
        }
        Ok(())
    }

    async fn build(
        &self,
        temporary: &Path,
        entry: &mut Entry,
        reading: Option<&Reading<'_>>,
        old: Option<Old>,
    ) -> Result<()> {
        let (tree, path, tally) = (self.target.tree.name(), &entry.path, self.tally);
        let file = self.target.tree.open(temporary, Open::Create).await.at(tree, path)?;
        let mut new = NewFile { file, size: entry.stat.size, end: 0, basis: None, tally };
        if let Some(old) = old.filter(|old| !self.checksum && old.now.stat == old.record.copy) {
            let file = self.target.tree.open(&old.now.path, Open::Read).await;
            new.basis = file.ok().map(|file| (file, old.record.blocks));
        }
        if let Some(reading) = reading {
            entry.blocks.clear();
            let mut next = reading.next_block(&entry.blocks).await?;
            while let Some(block) = next {
                entry.blocks.insert(block.number, block.hash);
                let write = async {
                    if new.reuse(block.number, &block.hash).await? {
                        Ok(())
                    } else {
                        new.write(block).await
                    }
                };
                let (read, written) = futures::join!(reading.next_block(&entry.blocks), write);
                written.at(tree, path)?;
                next = read?;
            }
            reading.confirm(&entry.blocks).await?;
        } else {
            let mut fetcher = Fetcher::new(self.source, entry);
            for (number, hash) in &entry.blocks {
                if !new.reuse(*number, hash).await.at(tree, path)? {
                    new.write(fetcher.fetch(*number, tally).await?).await.at(tree, path)?;
                }
            }
        }
        new.finish().await.at(tree, path)
    }
}

/// A file that is written block by block.
struct NewFile<'a> {
    file: Box<dyn File>,
    size: u64,
    end: u64,
    /// The version before, with its hashes.
    basis: Option<(Box<dyn File>, Blocks)>,
    tally: &'a Tally,
}

impl NewFile<'_> {
    /// Takes a block from the version before, if that has it.
    async fn reuse(&mut self, number: u64, hash: &Hash) -> io::Result<bool> {
        let basis = self.basis.as_ref().filter(|(_, blocks)| blocks.get(&number) == Some(hash));
        let Some((basis, _)) = basis else { return Ok(false) };
        for extent in extents(&**basis, block_range(number, self.size)).await? {
            self.tally.reused(extent.end - extent.start);
            self.end = extent.end;
            self.file.copy(&**basis, extent).await?;
        }
        Ok(true)
    }

    async fn write(&mut self, block: Block) -> io::Result<()> {
        for (offset, data) in block.extents {
            self.tally.sent(data.len() as u64);
            self.end = offset + data.len() as u64;
            self.file.write(offset, data).await?;
        }
        Ok(())
    }

    async fn finish(self) -> io::Result<()> {
        if self.end < self.size {
            self.file.resize(self.size).await?;
        }
        self.file.flush().await
    }
}
