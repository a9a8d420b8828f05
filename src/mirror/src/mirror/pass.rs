//! One pass over entries of the source, in the order of their paths.
//!
//! Directories are created at once. Files are collected into batches, which share their syncs. A directory gets its
//! final attributes with the batch of its last file.

use std::collections::BTreeMap;
use std::mem::take;
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};

use super::case::Claims;
use super::copy::{Copier, Job, Name};
use super::mounts;
use super::other_disks::DiskGuard;
use super::removal::{Remover, refuse_source};
use super::source::Source;
use super::target::{Adjusted, Target, is_reserved, is_temporary};
use crate::copy::content::{FILES_AT_ONCE, Reading};
use crate::entry::{Entry, Id, Stat, parent, top};
use crate::error::{Error, Locate, Result};
use crate::index::Record;
use crate::path_list::PathList;
use crate::scope::Scope;
use crate::tally::Tally;
use crate::trees::{New, Tree};
use crate::walk::Walk;

/// The size of a batch, which is the work that an interruption loses.
const BATCH_ENTRIES: usize = if cfg!(test) { 8 } else { 512 };
const BATCH_BYTES: u64 = 256 << 20;

/// What passes leave to do.
#[derive(Default)]
pub struct Leftovers {
    /// Subtrees of the target that the source lacked.
    pub surplus: PathList,
    /// What changed while it was read.
    pub changed: Scope,
    /// What has failed. The surplus may have the only good copy of it, so that must stay.
    pub failed: Scope,
    /// Names that change between file and directory. They may have the only copy of what was moved.
    pub occupied: Scope,
}

/// A directory whose entries are coming.
struct Level {
    entry: Entry,
    /// The names in the target that the source has not reached yet.
    unmatched: PathList,
    /// Only for a target that ignores case.
    claims: Option<Claims>,
}

#[derive(Default)]
struct Batch {
    files: Vec<Entry>,
    directories: Vec<Entry>,
    versions: BTreeMap<Id, Stat>,
    bytes: u64,
}

pub struct Pass<'p, 'a> {
    source: &'a Source,
    tally: &'a Tally,
    target: &'p mut Target<'a>,
    remover: &'p mut Remover<'a>,
    left: &'p mut Leftovers,
    levels: Vec<Level>,
    batch: Batch,
    /// Equal attributes do not count as equal content.
    pub checksum: bool,
    /// What changes during this pass is reported, because no other one follows.
    pub is_last: bool,
    /// An attribute that the target refuses is no problem.
    pub is_lenient: bool,
    /// A name changes between file and directory at once.
    pub may_replace: bool,
}

impl<'p, 'a> Pass<'p, 'a> {
    pub fn new(
        target: &'p mut Target<'a>,
        remover: &'p mut Remover<'a>,
        left: &'p mut Leftovers,
    ) -> Self {
        let (source, tally, levels, batch) =
            (remover.source, remover.tally, Vec::new(), Batch::default());
        Pass {
            source,
            tally,
            target,
            remover,
            left,
            levels,
            batch,
            checksum: false,
            is_last: false,
            is_lenient: false,
            may_replace: false,
        }
    }

    /// Boxed, so that it is compiled with this crate, and not with each program.
    pub fn run(mut self, scope: Scope) -> BoxFuture<'p, Result<()>> {
        Box::pin(async move {
            if let Some(live) = self.source.live() {
                self.scan(live, scope).await?;
            } else if let Some(manifest) = &self.source.manifest {
                let mut reader = manifest.read()?;
                while let Some(entry) = reader.next_entry()? {
                    self.visit(entry, true).await?;
                }
            }
            self.leave_until(None).await?;
            self.flush().await
        })
    }

    async fn scan(&mut self, live: &dyn Tree, scope: Scope) -> Result<()> {
        let mut covered = None;
        for (path, is_deep) in scope.into_paths() {
            if covered.as_ref().is_some_and(|above| path.starts_with(above)) {
                continue;
            }
            match live.stat(&path).await {
                Ok(None) if path == top() => return Err(Error::Gone(live.name().to_owned())),
                // Otherwise the removal or the move of this directory has its own event.
                Ok(None) if is_deep => self.left.surplus.push(&path),
                Ok(None) => {}
                Ok(Some(stat)) if !stat.is_directory() || self.remover.stops_at(&stat) => {
                    self.visit(Entry::bare(path.clone(), stat), false).await?;
                }
                Ok(Some(stat)) if !is_deep && self.has_directory(&path, &stat).await? => {
                    self.visit(Entry::bare(path, stat), false).await?;
                    continue;
                }
                Ok(Some(_)) => {
                    let mut walk = Walk::new(live, &path);
                    walk.one_file_system = self.remover.one_file_system;
                    while let Some(entry) = walk.next().await.transpose() {
                        match entry {
                            Ok(entry) => self.visit(entry, true).await?,
                            Err(error) => self.fail(error)?,
                        }
                    }
                }
                Err(error) => self.fail(error)?,
            }
            covered = Some(path);
        }
        Ok(())
    }

    /// Returns whether the target has a copy of this very directory at the path.
    async fn has_directory(&self, path: &Path, stat: &Stat) -> Result<bool> {
        let both = self.target.index.get(path)?.zip(self.target.tree.stat(path).await?);
        Ok(both
            .is_some_and(|(record, copy)| (record.source.id, record.copy.id) == (stat.id, copy.id)))
    }

    /// `is_listed`: all entries of this directory follow.
    async fn visit(&mut self, entry: Entry, is_listed: bool) -> Result<()> {
        let stat = entry.stat;
        if stat.is_alias_of(&self.target.probe) {
            return Err(Error::Overlap);
        }
        self.leave_until(Some(&entry.path)).await?;
        if self.levels.last().map(|level| &*level.entry.path) != entry.path.parent() {
            // Its directory has failed, or comes later.
            return Ok(());
        }
        self.match_name(entry.path.file_name().map(Path::new)).await?;
        self.tally.with(|summary| summary.entries += 1);
        if let Some(claims) = self.levels.last_mut().and_then(|level| level.claims.as_mut())
            && let Err(collision) = claims.claim(&entry.path)
        {
            return self.tally.note(collision);
        }
        let Batch { files, directories, versions, bytes } = &self.batch;
        let is_full = files.len() + directories.len() >= BATCH_ENTRIES || *bytes >= BATCH_BYTES;
        // Inode numbers are reused, so only equal attributes show that two names are one file.
        if is_full || versions.get(&stat.id).is_some_and(|other| *other != stat) {
            self.flush().await?;
        }
        if stat.is_directory() {
            return self.enter(entry, is_listed).await.or_else(|error| self.fail(error));
        }
        self.batch.versions.insert(stat.id, stat);
        self.batch.bytes += stat.size;
        self.batch.files.push(entry);
        Ok(())
    }

    async fn enter(&mut self, entry: Entry, is_listed: bool) -> Result<()> {
        let (tree, path, mut unmatched) = (self.target.tree, &entry.path, PathList::default());
        self.accept_disk(&entry).await?;
        match tree.stat(path).await? {
            Some(found) if found.is_directory() => {
                refuse_source(self.source, &found).await?;
                // Rights that the source has taken away must go before new files arrive.
                let needed = if self.target.is_root() { 0 } else { 0o700 };
                if found.mode & needed != needed || !self.is_current(&entry, Some(found))? {
                    let mut wanted = self.describe(&entry).await?;
                    (wanted.stat.mode, wanted.stat.mtime) =
                        (wanted.stat.mode | needed, found.mtime);
                    let _reported_at_the_end = self.target.adjust(path, &wanted).await;
                }
                if is_listed && !self.remover.stops_at(&entry.stat) {
                    unmatched = tree.list(path).await.at(tree.name(), path)?;
                }
            }
            _ if path == top() => return Err(Error::Gone(tree.name().to_owned())),
            Some(_) if !self.may_replace => {
                self.left.occupied.add(path, true);
                return Ok(());
            }
            other => {
                if other.is_some() {
                    self.remover.make_room(self.target, path).await?;
                }
                tree.create(path, New::Directory).await.at(tree.name(), path)?;
            }
        }
        // At once, because this pass may be interrupted after the first files.
        if entry.stat.is_mount_root() && !mounts::was_mounted(&self.target.index, path)? {
            self.record(path, &entry, tree.stat(path).await?.map(unfinished))?;
        }
        let claims = match self.target.ignores_case {
            true => Some(Claims::of(self.source, path).await?),
            false => None,
        };
        self.levels.push(Level { entry, unmatched, claims });
        Ok(())
    }

    /// Fails if a disk of the source is missing at this directory, and remembers one that is there.
    async fn accept_disk(&mut self, Entry { path, stat, .. }: &Entry) -> Result<()> {
        let is_disk =
            self.levels.last().is_some_and(|above| mounts::is_mount_point(stat, &above.entry.stat));
        // First, so that a disk that arrives after the check stays unknown.
        let fingerprint = match self.source.live().filter(|_| is_disk) {
            Some(live) => live.fingerprint(path).await.unwrap_or(None),
            None => None,
        };
        self.remover.ensure_mounted(self.target.contents(), path).await?;
        self.remover.known.accept_disk(path, fingerprint);
        Ok(())
    }

    /// Leaves the directories that do not contain `path`.
    async fn leave_until(&mut self, path: Option<&Path>) -> Result<()> {
        while let Some(level) = self.levels.last()
            && path.is_none_or(|path| !path.starts_with(&level.entry.path))
        {
            self.match_name(None).await?;
            self.batch.directories.extend(self.levels.pop().map(|level| level.entry));
        }
        Ok(())
    }

    /// Passes the target's names up to this one, or to the end. The source lacks those before it.
    async fn match_name(&mut self, name: Option<&Path>) -> Result<()> {
        let Some(Level { entry, unmatched, .. }) = self.levels.last_mut() else { return Ok(()) };
        while unmatched.get(0).is_some_and(|next| name.is_none_or(|name| next <= name))
            && let Some(next) = unmatched.pop().filter(|next| Some(*next) != name)
        {
            let path = entry.path.join(next);
            // What an interrupted run has left goes at once, because this one needs the space.
            let is_scrap = is_temporary(&path) && self.target.index.get(&path)?.is_none();
            let is_removed = is_scrap && self.target.tree.remove(&path).await.is_ok();
            if !is_removed && !is_reserved(&path) {
                self.left.surplus.push(&path);
            }
        }
        Ok(())
    }

    fn is_current(&self, entry: &Entry, found: Option<Stat>) -> Result<bool> {
        Ok(!self.checksum && self.target.contents().is_current(self.source, entry, found)?)
    }

    async fn describe(&self, directory: &Entry) -> Result<Entry> {
        match self.source.live() {
            Some(live) => Ok(Reading::begin(live, directory, self.tally).await?.entry),
            None => Ok(directory.clone()),
        }
    }

    async fn flush(&mut self) -> Result<()> {
        let Batch { files, directories, .. } = take(&mut self.batch);
        let jobs = self.plan(files).boxed().await?;
        let jobs = self.prepare(jobs).boxed().await?;
        let (repeats, jobs) = jobs.into_iter().partition(|job| job.is_repeat);
        let mut changed = self.publish(jobs).boxed().await?;
        let repeats = self.prepare(repeats).boxed().await?;
        changed.extend(self.publish(repeats).boxed().await?);
        for directory in directories {
            match self.finish(&directory).boxed().await {
                Ok(has_changed) => changed.extend(has_changed.then_some(directory.path)),
                Err(error) => self.fail(error)?,
            }
        }
        changed.sort();
        changed.dedup();
        self.target.save(changed).boxed().await
    }

    /// Returns a job for each object that may differ.
    async fn plan(&mut self, files: Vec<Entry>) -> Result<Vec<Job>> {
        let (tree, paths) =
            (self.target.tree, Vec::from_iter(files.iter().map(|of| of.path.clone())));
        let found = tree.stat_all(&paths).await.at(tree.name(), top())?;
        let (mut jobs, mut positions) = (Vec::new(), BTreeMap::new());
        let mut guard = DiskGuard::new(self.source, self.tally);
        for ((entry, path), found) in files.into_iter().zip(paths).zip(found) {
            let mut found = found.at(tree.name(), &path);
            if matches!(found, Ok(Some(found)) if found.is_directory()) {
                if !self.may_replace {
                    self.left.occupied.add(&path, true);
                    continue;
                }
                found = self.remover.make_room(self.target, &path).await.map(|()| None);
            }
            match found {
                Ok(found) if self.is_current(&entry, found)? => {}
                Ok(found) => {
                    if let Some(old) = found
                        && let Err(error) =
                            guard.check(self.target.contents(), &path, old, Some(&entry)).await
                    {
                        self.fail(error)?;
                        continue;
                    }
                    if !self.target.has_links {
                        positions.clear();
                    }
                    let position = *positions.entry(entry.stat.id).or_insert_with(|| {
                        jobs.push(Job {
                            entry,
                            names: Vec::new(),
                            adjusted: Adjusted::default(),
                            is_repeat: false,
                        });
                        jobs.len() - 1
                    });
                    jobs[position].names.push(Name { path, found, temporary: None });
                }
                Err(error) => self.fail(error)?,
            }
        }
        Ok(jobs)
    }

    /// Returns the jobs that have succeeded.
    async fn prepare(&mut self, jobs: Vec<Job>) -> Result<Vec<Job>> {
        let Pass { source, tally, checksum, .. } = *self;
        let copier = &Copier::new(source, self.target, tally, checksum);
        let prepare = |mut job: Job| async move { (copier.prepare(&mut job).await, job) }.boxed();
        let mut results = stream::iter(jobs).map(prepare).buffer_unordered(FILES_AT_ONCE).boxed();
        let (mut prepared, mut failures) = (Vec::new(), Vec::new());
        while let Some((result, job)) = results.next().await {
            match result {
                Ok(()) => prepared.push(job),
                Err(error) if error.path().is_none() => return Err(error),
                Err(error) => failures.push((job, error)),
            }
        }
        drop(results);
        for (job, error) in failures {
            let has_copy = self.target.index.copies(job.entry.stat.id).next().is_some();
            for Name { path, found, .. } in &job.names {
                let is_moved = self.is_last && has_copy && found.is_none();
                match error {
                    Error::Changed(_) if !is_moved => self.left.changed.add(path, true),
                    _ => self.left.failed.add(path, true),
                }
            }
            self.fail(error)?;
        }
        Ok(prepared)
    }

    /// Gives the prepared copies their names, and records them. Returns what must be synced.
    async fn publish(&mut self, jobs: Vec<Job>) -> Result<Vec<PathBuf>> {
        let (tree, mut changed, mut published) = (self.target.tree, Vec::new(), Vec::new());
        let temporaries =
            Vec::from_iter(jobs.iter().filter_map(|job| job.names[0].temporary.clone()));
        if !temporaries.is_empty() {
            self.target.sync(&temporaries).await?;
        }
        for job in &jobs {
            for Name { path, temporary, .. } in &job.names {
                if let Some(temporary) = temporary {
                    if let Err(error) = tree.rename(temporary, path).await.at(tree.name(), path) {
                        self.fail(error)?;
                        let _or_by_the_next_run = tree.remove(temporary).await;
                        continue;
                    }
                    changed.push(parent(path).to_owned());
                } else if job.adjusted.has_changed {
                    changed.push(path.clone());
                }
                published.push((path.clone(), job));
            }
        }
        self.tally.with(|summary| summary.updated += changed.len() as u64);
        // Only now, because each rename changes `ctime`.
        let (paths, jobs): (Vec<_>, Vec<_>) = published.into_iter().unzip();
        let copies = tree.stat_all(&paths).await.at(tree.name(), top())?;
        for ((path, job), copy) in paths.iter().zip(jobs).zip(copies) {
            self.record_adjusted(path, &job.entry, copy.at(tree.name(), path)?, &job.adjusted)?;
        }
        Ok(changed)
    }

    /// Gives a directory its attributes. Returns `false` if it is as recorded.
    async fn finish(&mut self, directory: &Entry) -> Result<bool> {
        let (tree, path) = (self.target.tree, &directory.path);
        let found = tree.stat(path).await?;
        if self.is_current(directory, found)? {
            return Ok(false);
        }
        let wanted = self.describe(directory).await?;
        let adjusted = self.target.adjust(path, &wanted).await.at(tree.name(), path);
        match adjusted {
            Ok(adjusted) => self
                .record_adjusted(path, &wanted, tree.stat(path).await?, &adjusted)
                .map(|()| true),
            // Events need the record even after a failure.
            Err(error) => self.record(path, &wanted, found.map(unfinished)).and(Err(error)),
        }
    }

    /// Reports a refused attribute, also in later runs. It delays no removal, because the content is there.
    fn record_adjusted(
        &mut self,
        path: &Path,
        entry: &Entry,
        mut copy: Option<Stat>,
        adjusted: &Adjusted,
    ) -> Result<()> {
        if let Some(refused) = adjusted.refused.clone().filter(|_| !self.is_lenient) {
            self.tally.note(Error::Refused(path.to_owned(), refused))?;
            copy = copy.map(unfinished);
        }
        self.record(path, entry, copy)
    }

    fn record(&mut self, path: &Path, entry: &Entry, copy: Option<Stat>) -> Result<()> {
        let record =
            copy.map(|copy| Record { source: entry.stat, copy, blocks: entry.blocks.clone() });
        self.target.index.set(path, record)
    }

    /// Goes on after the problem of one path. Returns any other error.
    fn fail(&mut self, error: Error) -> Result<()> {
        let has_changed = matches!(error, Error::Changed(_));
        let scope = if has_changed { &mut self.left.changed } else { &mut self.left.failed };
        error.path().inspect(|path| scope.add(path, true));
        if has_changed && !self.is_last { Ok(()) } else { self.tally.note(error) }
    }
}

/// Returns attributes for the record of a copy that must be looked at again. Without links, they equal those of no object.
fn unfinished(copy: Stat) -> Stat {
    Stat { links: 0, ..copy }
}
