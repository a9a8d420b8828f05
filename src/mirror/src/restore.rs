//! Makes a path of a cluster equal to one in a snapshot of the same cluster.
//!
//! It needs no index, unlike a mirror: an object that has not changed has the same number and `ctime` on both sides.
//!
//! # Invariants
//!
//! A file is replaced by a rename, when its copy is durable. So a restore can be dropped at any time, and repeated.

mod files;
mod rights;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_types::Caller;
use parking_lot::Mutex;

use crate::copy::content::Buffers;
use crate::entry::{Entry, Id, Stat};
use crate::error::{Locate, Result};
use crate::manifest::Difference;
use crate::mirror::settings;
use crate::path_list::PathList;
use crate::state_files::ensure_directory;
use crate::tally::Tally;
use crate::trees::{New, Setting, Tree};

/// The files that share a sync.
const BATCH_FILES: usize = 256;
const BATCH_BYTES: u64 = 64 << 20;

/// A restore, or its preview.
pub struct Restore<'a> {
    source: &'a dyn Tree,
    target: &'a dyn Tree,
    tally: &'a Tally,
    /// The user in whose name it changes the target. `None`: root, who may set owners.
    pub user: Option<&'a Caller>,
    /// If set, the objects other than directories that it replaces or removes move to their places below this path.
    pub kept_at: Option<&'a Path>,
    /// If set, this gets the paths of the target that would change, and nothing does.
    pub preview: Option<&'a (dyn Fn(Difference<'_>) + Sync)>,
    /// Gets each directory of the source: its path in the target, and its inode number.
    pub on_directory: &'a (dyn Fn(&Path, u64) + Sync),
    /// The path in the target that is restored.
    top: PathBuf,
    has_discarded: AtomicBool,
    buffers: Buffers,
    /// The first restored path of each file with several names.
    links: Mutex<BTreeMap<Id, PathBuf>>,
}

/// An object of the source, and its place in the target.
struct Pair {
    wanted: Entry,
    to: PathBuf,
    found: Option<Stat>,
}

impl<'a> Restore<'a> {
    /// `tally` gets the progress, and the paths that fail.
    pub fn new(source: &'a dyn Tree, target: &'a dyn Tree, tally: &'a Tally) -> Restore<'a> {
        Restore {
            source,
            target,
            tally,
            user: None,
            kept_at: None,
            top: PathBuf::new(),
            has_discarded: false.into(),
            preview: None,
            on_directory: &|_, _| {},
            buffers: Buffers::new(),
            links: Mutex::default(),
        }
    }

    /// Makes `to` in the target equal to `from` in the source, durably. Brings back the directories above it too. Returns
    /// whether more of the earlier state is gone than times.
    pub async fn run(mut self, from: &Path, to: &Path) -> Result<bool> {
        to.clone_into(&mut self.top);
        let mut missing = Vec::new();
        let pair = self.pair(from.to_owned(), to.to_owned()).await?;
        for (from, to) in from.ancestors().zip(to.ancestors()).skip(1) {
            missing.extend(
                Some(self.pair(from.to_owned(), to.to_owned()).await?)
                    .filter(|of| of.found.is_none()),
            );
        }
        for above in missing.iter().rev() {
            self.create_directory(&above.to).await?;
        }
        if pair.wanted.stat.is_directory() {
            self.directory(pair).await?
        } else {
            self.files(vec![pair]).await?
        }
        for above in &missing {
            self.finish(above).await?;
        }
        self.target.sync(&[]).await.at(self.target.name(), to)?;
        Ok(self.has_discarded.into_inner())
    }

    async fn pair(&self, from: PathBuf, to: PathBuf) -> Result<Pair> {
        let stat =
            self.source.stat(&from).await?.ok_or(std::io::Error::from_raw_os_error(libc::ENOENT));
        let wanted = Entry::bare(from.clone(), stat.at(self.source.name(), &from)?);
        Ok(Pair { wanted, found: self.target.stat(&to).await?, to })
    }

    /// Counts a change. Returns whether it is to be made.
    fn announce(&self, path: &Path, change: &'static str, fields: &[&'static str]) -> bool {
        self.has_discarded
            .fetch_or(change == "removed" || fields == ["content"], Ordering::Relaxed);
        self.tally
            .with(|of| *if change == "removed" { &mut of.removed } else { &mut of.updated } += 1);
        self.preview.inspect(|report| report(Difference { path, change, fields })).is_none()
    }

    async fn create_directory(&self, path: &Path) -> Result<()> {
        if self.announce(path, "added", &[]) {
            self.target.create(path, New::Directory).await.at(self.target.name(), path)?;
        }
        Ok(())
    }

    fn directory(&self, mut pair: Pair) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let (from, to) = (&pair.wanted.path, &pair.to);
            let mut names = self.source.list(from).await.at(self.source.name(), from)?;
            if pair.found.take_if(|found| !found.is_directory()).is_some() {
                self.remove(to.clone()).await?;
            }
            match pair.found {
                None => self.create_directory(to).await?,
                // First, because a quota may lack the room otherwise.
                Some(_) => self.remove_surplus(to, &names).await?,
            }
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while let Some(name) = names.pop() {
                let Some(child) =
                    self.tally.noted(self.pair(from.join(name), to.join(name)).await)?
                else {
                    continue;
                };
                let stat = child.wanted.stat;
                if stat.is_directory() {
                    self.tally.noted(self.directory(child).await)?;
                    continue;
                }
                // A further name of a file waits until the first is restored.
                if batch.len() == BATCH_FILES
                    || bytes >= BATCH_BYTES
                    || batch.iter().any(|of: &Pair| of.wanted.stat.id == stat.id)
                {
                    self.files(std::mem::take(&mut batch)).await?;
                    bytes = 0;
                }
                bytes += stat.size;
                batch.push(child);
            }
            self.files(batch).await?;
            self.finish(&pair).await
        })
    }

    /// Gives a directory its attributes.
    async fn finish(&self, pair: &Pair) -> Result<()> {
        self.tally.with(|of| of.entries += 1);
        (self.on_directory)(&pair.to, pair.wanted.stat.id.inode);
        let is_unmade = pair.found.is_none() && self.preview.is_some();
        if is_unmade || self.target.stat(&pair.to).await? == Some(pair.wanted.stat) {
            return Ok(());
        }
        let wanted = self
            .source
            .describe(&pair.wanted.path)
            .await
            .at(self.source.name(), &pair.wanted.path)?;
        self.adjust(&pair.to, &wanted, pair.found.is_none()).await
    }

    async fn adjust(&self, path: &Path, wanted: &Entry, is_new: bool) -> Result<()> {
        let found = self.target.describe(path).await.at(self.target.name(), path)?;
        let settings = match self.user {
            Some(user) => rights::settings_of_user(user, &found, wanted, is_new),
            None => settings(&found, wanted, true),
        };
        // Said before anything changes, so that a preview agrees, and a repetition keeps no further copy.
        if self.user.is_some_and(|user| !is_new && !rights::may_set(user, &found, &settings)) {
            let refusal = std::io::Error::other("only its owner can restore its permissions");
            return self.tally.noted(Err::<(), _>(refusal).at(self.target.name(), path)).map(drop);
        }
        let discards = !is_new && settings.iter().any(|of| !matches!(of, Setting::Mtime(_)));
        self.has_discarded.fetch_or(discards, Ordering::Relaxed);
        if !settings.is_empty() && (is_new || self.announce(path, "changed", &["attributes"])) {
            self.target.set(path, settings).await.at(self.target.name(), path)?;
        }
        Ok(())
    }

    async fn remove_surplus(&self, directory: &Path, wanted: &PathList) -> Result<()> {
        let (mut present, mut at) =
            (self.target.list(directory).await.at(self.target.name(), directory)?, 0);
        while let Some(name) = present.pop() {
            while wanted.get(at).is_some_and(|next| next < name) {
                at += 1;
            }
            if wanted.get(at) != Some(name) {
                self.tally.noted(self.remove(directory.join(name)).await)?;
            }
        }
        Ok(())
    }

    /// Moves an object to [`Restore::kept_at`]. Returns `false` if it need not move.
    async fn set_aside(&self, path: &Path) -> Result<bool> {
        let Some((kept, below)) = self.kept_at.zip(path.strip_prefix(&self.top).ok()) else {
            return Ok(false);
        };
        let mut place = kept.to_owned();
        for name in below {
            ensure_directory(self.target, &place).await?;
            place.push(name);
        }
        match self.target.rename(path, &place).await {
            // It cannot leave its volume, and has a copy.
            Err(error)
                if error.kind() == ErrorKind::CrossesDevices
                    && self.target.stat(&place).await?.is_some() =>
            {
                Ok(false)
            }
            renamed => renamed.map(|()| true).at(self.target.name(), path),
        }
    }

    fn remove(&self, path: PathBuf) -> BoxFuture<'_, Result<()>> {
        async move {
            let Some(found) = self.target.stat(&path).await? else { return Ok(()) };
            if found.is_directory() {
                self.remove_surplus(&path, &PathList::default()).await?;
            }
            if self.announce(&path, "removed", &[])
                && (found.is_directory() || !self.set_aside(&path).await?)
            {
                self.target.remove(&path).await.at(self.target.name(), &path)?;
            }
            Ok(())
        }
        .boxed()
    }
}
