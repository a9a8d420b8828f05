//! Copies a file or a tree once, as `cp` does. Unlike a mirror, it keeps no state and removes nothing.
//!
//! # Invariants
//!
//! A file gets its name by a rename, when its copy is durable. So the name has the old or the whole new content at any time.

mod rights;

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::path::{Path, PathBuf};

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use ministry_types::FileKind;
use parking_lot::Mutex;

use crate::copy::content::{ATTEMPTS, Buffers, FILES_AT_ONCE};
use crate::copy::draft::Transfer;
use crate::entry::{Entry, Stat, parent, top};
use crate::error::{Error, Locate, Result};
use crate::tally::Tally;
use crate::trees::{New, Open, Setting, Tree};
use crate::walk::{Walk, vanished};

/// The objects that share a sync.
const BATCH_OBJECTS: usize = 256;
const BATCH_BYTES: u64 = 64 << 20;

/// Makes copies in one tree.
pub struct Copier<'a> {
    target: &'a dyn Tree,
    tally: &'a Tally,
    /// The permissions that new objects do not get.
    pub umask: u32,
    /// A name that is not created in the target.
    pub reserved: Option<&'a str>,
    buffers: Buffers,
    /// The temporary names that may exist.
    drafts: Mutex<BTreeSet<PathBuf>>,
}

/// A directory that this copy has created, with what it gets when it is filled.
struct NewDirectory {
    path: PathBuf,
    settings: Vec<Setting>,
}

#[derive(Default)]
struct Batch {
    /// Each file and symbolic link, with its path in the target.
    files: Vec<(Entry, PathBuf)>,
    bytes: u64,
    /// The directories that get no later file, the deepest first.
    complete: Vec<NewDirectory>,
}

fn refusal<T>(why: String, tree: &dyn Tree, path: &Path) -> Result<T> {
    Err(io::Error::other(why)).at(tree.name(), path)
}

impl<'a> Copier<'a> {
    /// `tally` gets the progress, and the paths that fail.
    pub fn new(target: &'a dyn Tree, tally: &'a Tally) -> Copier<'a> {
        let (buffers, drafts) = (Buffers::new(), Mutex::default());
        Copier { target, tally, umask: 0o022, reserved: None, buffers, drafts }
    }

    /// Copies `from` with everything below it to `to`, durably. An empty path is the top of its tree.
    pub fn run<'b>(
        &'b self,
        source: &'b dyn Tree,
        from: &'b Path,
        to: &'b Path,
    ) -> BoxFuture<'b, Result<()>> {
        Box::pin(async move {
            if from == top() && source.contains(self.target) {
                return Err(Error::Overlap);
            }
            self.walk(source, from, to).await
        })
    }

    /// Removes the temporary files of a run that has failed or was dropped.
    pub async fn clean_up(&self) {
        let drafts = std::mem::take(&mut *self.drafts.lock());
        for draft in drafts {
            let _unless_it_has_no_name_yet = self.target.remove(&draft).await;
        }
    }

    async fn walk(&self, source: &dyn Tree, from: &Path, to: &Path) -> Result<()> {
        let (mut walk, mut batch) = (Walk::new(source, from), Batch::default());
        walk.is_strict = true;
        let mut open = Vec::<NewDirectory>::new();
        while let Some(next) = walk.next().await.transpose() {
            let Some(entry) = self.tally.noted(next)? else { continue };
            let below = entry.path.strip_prefix(from).expect("a walk stays below its start");
            let path = PathBuf::from_iter(to.iter().chain(below));
            while let Some(left) = open.pop_if(|last| !path.starts_with(&last.path)) {
                batch.complete.push(left);
            }
            if entry.stat.is_directory() {
                match self.tally.noted(self.enter(source, &entry, path, to).await)? {
                    Some(new) => open.extend(new),
                    None => walk.skip_below(&entry.path),
                }
            } else {
                batch.bytes += entry.stat.size;
                batch.files.push((entry, path));
            }
            if batch.files.len() + batch.complete.len() >= BATCH_OBJECTS
                || batch.bytes >= BATCH_BYTES
            {
                self.finish(source, std::mem::take(&mut batch)).await?;
            }
        }
        batch.complete.extend(open.into_iter().rev());
        self.finish(source, batch).await
    }

    /// Makes sure that the target has a directory at `path`. `start`: where the whole copy begins there.
    async fn enter(
        &self,
        source: &dyn Tree,
        entry: &Entry,
        path: PathBuf,
        start: &Path,
    ) -> Result<Option<NewDirectory>> {
        self.tally.with(|of| of.entries += 1);
        // A mount below the source can show the target.
        if let Some(copy) = self.target.stat(start).await?
            && copy.id.inode == entry.stat.id.inode
            && source.stat(&entry.path).await?.is_some_and(|now| now.is_alias_of(&copy))
        {
            return refusal("it is the target of this copy".to_owned(), source, &entry.path);
        }
        source.access(&entry.path, libc::R_OK as u32).await.at(source.name(), &entry.path)?;
        let mut mode = None;
        if self.target.stat(&path).await?.is_none() {
            let wanted = self.first_mode(source, &entry.path, &path).await?;
            match self.target.create(&path, New::DirectoryWith(wanted | 0o700)).await {
                // Another copy has just made it.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                made => mode = made.map(|()| Some(wanted)).at(self.target.name(), &path)?,
            }
        }
        let Some(found) = self.target.stat(&path).await? else {
            return vanished(self.target, &path);
        };
        if !found.is_directory() {
            return self.is_in_the_way(found, &path);
        }
        Ok(mode.map(|mode| {
            let mut settings = vec![Setting::Mtime(entry.stat.mtime)];
            let lent = 0o700 & !mode;
            settings.extend((lent != 0).then_some(Setting::Mode(found.mode & !lent)));
            NewDirectory { path, settings }
        }))
    }

    /// Returns the mode of a copy that replaces nothing. Fails if it may not have this path.
    async fn first_mode(&self, source: &dyn Tree, origin: &Path, path: &Path) -> Result<u32> {
        if self.reserved.is_some_and(|name| path.ends_with(name)) {
            return refusal("that name is reserved".to_owned(), self.target, path);
        }
        let allowed = rights::default_mode(self.target, parent(path)).await?.unwrap_or(!self.umask);
        Ok(rights::plain_mode(source, origin).await? & allowed)
    }

    fn is_in_the_way<T>(&self, found: Stat, path: &Path) -> Result<T> {
        refusal(format!("it is a {}, and is not replaced", found.kind), self.target, path)
    }

    async fn finish(&self, source: &dyn Tree, Batch { files, complete, .. }: Batch) -> Result<()> {
        let (target, name) = (self.target, self.target.name());
        let published = self.publish(source, &files).await?;
        // Each replaced file makes room for the next.
        for file in files[published..].chunks(1) {
            self.publish(source, file).await?;
        }
        let mut changed = BTreeSet::from_iter(files.iter().map(|(_, to)| parent(to).to_owned()));
        for NewDirectory { path, settings } in complete {
            self.tally.noted(target.set(&path, settings).await.at(name, &path))?;
            changed.insert(parent(&path).to_owned());
        }
        target.sync(&Vec::from_iter(changed)).await.at(name, top())
    }

    /// Copies files with one sync, as far as the target has room for them at once. Returns how many it has dealt with.
    async fn publish(&self, source: &dyn Tree, files: &[(Entry, PathBuf)]) -> Result<usize> {
        let (target, name) = (self.target, self.target.name());
        let calls: Vec<BoxFuture<'_, Result<PathBuf>>> =
            files.iter().map(|(entry, to)| self.prepare(source, entry, to).boxed()).collect();
        let (mut drafts, mut ready) =
            (stream::iter(calls).buffered(FILES_AT_ONCE).boxed(), Vec::new());
        let mut is_full = false;
        while let Some(draft) = drafts.next().await {
            is_full |= files.len() > 1 && draft.as_ref().is_err_and(Error::is_full);
            if !is_full {
                ready.push(self.tally.noted(draft)?);
            }
        }
        let temporaries = Vec::from_iter(ready.iter().flatten().cloned());
        target.sync(&temporaries).await.at(name, top())?;
        for (draft, (_, to)) in ready.iter().zip(files) {
            let Some(draft) = draft else { continue };
            if self.tally.noted(target.rename(draft, to).await.at(name, to))?.is_some() {
                self.drafts.lock().remove(draft);
                self.tally.with(|of| of.updated += 1);
            }
        }
        self.clean_up().await;
        Ok(ready.len())
    }

    /// Copies one version of a file or a symbolic link. Returns the temporary name of the copy.
    async fn prepare(&self, source: &dyn Tree, entry: &Entry, to: &Path) -> Result<PathBuf> {
        let _buffer = self.buffers.reserve(entry.stat.size).await;
        self.tally.with(|of| of.entries += 1);
        let mut seen = entry.stat;
        for _ in 0..ATTEMPTS {
            match self.draft(source, &entry.path, seen, to).await {
                Err(Error::Changed(_)) => match source.stat(&entry.path).await? {
                    Some(now) => seen = now,
                    None => return vanished(source, &entry.path),
                },
                drafted => return drafted,
            }
        }
        Err(Error::Changed(entry.path.clone()))
    }

    async fn draft(
        &self,
        from: &dyn Tree,
        origin: &Path,
        seen: Stat,
        path: &Path,
    ) -> Result<PathBuf> {
        let Copier { target: to, tally, .. } = *self;
        if !matches!(seen.kind, FileKind::Regular | FileKind::Symlink) {
            return refusal(
                format!("it is a {}, which only 'mirror' copies", seen.kind),
                from,
                origin,
            );
        }
        if (seen.kind, seen.size) == (FileKind::Regular, 0) {
            let file = from.open(origin, Open::Read).await.at_live(from.name(), origin)?;
            if file.read(0..1).await.is_ok() && file.stat().await.is_ok_and(|now| now.size == 0) {
                return refusal(
                    "it has content but no size, as in /proc: copy it with 'cp' first".to_owned(),
                    from,
                    origin,
                );
            }
        }
        let mode = match to.stat(path).await? {
            Some(old) if old.kind != seen.kind => return self.is_in_the_way(old, path),
            Some(old) if old.kind == FileKind::Regular => {
                // A rename would also replace a file that is write-protected.
                to.access(path, libc::W_OK as u32).await.at_live(to.name(), path)?;
                None
            }
            _ => Some(self.first_mode(from, origin, path).await?),
        };
        let temporary =
            parent(path).join(format!(".ministry-copy-{:016x}", RandomState::new().hash_one(path)));
        self.drafts.lock().insert(temporary.clone());
        let transfer = Transfer {
            from,
            to,
            origin,
            path,
            seen,
            old: None,
            model: None,
            mode: 0o600,
            temporary,
            tally,
        };
        let temporary = transfer.run().await?.temporary;
        let opened = match mode {
            _ if seen.kind == FileKind::Symlink => Ok(()),
            Some(mode) => to.set(&temporary, vec![Setting::Mode(mode)]).await,
            None => rights::inherit(to, path, &temporary).await,
        };
        opened.at_live(to.name(), path)?;
        Ok(temporary)
    }
}
