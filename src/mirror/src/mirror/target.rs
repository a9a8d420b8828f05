//! A target that this run has claimed, with the files in its state folder.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use ministry_types::mutant;

use super::attributes::{describe, settings, unsafe_bits};
use super::index::Index;
use super::options::Options;
use super::source::Source;
use crate::entry::{BLOCK_BYTES, Entry, STATE_FOLDER, Stat, as_bytes, as_path, parent, top};
use crate::error::{Error, Locate, Result, is_absent, located};
use crate::trees::{File, New, Open, Setting, Tree};

/// Names the source, and carries the lock.
const MARKER: &str = ".ministry-mirror/source";
/// The marker's first line, with the format of the state.
const FORMAT: &str = "ministry mirror 1\n";
const INDEX: &str = ".ministry-mirror/index";
const NEW_INDEX: &str = ".ministry-mirror/index.new";
/// Names a local source and, after a zero byte, the mount point of its file system.
const MOUNT: &str = ".ministry-mirror/mount";
const NEW_MOUNT: &str = ".ministry-mirror/mount.new";
/// Each run creates it anew.
const PROBE: &str = ".ministry-mirror/run";
/// Shows whether the target ignores case.
const PROBE_IN_CAPITALS: &str = ".ministry-mirror/RUN";
/// Shows whether it has hard links.
const PROBE_LINK: &str = ".ministry-mirror/link";
const TEMPORARY: &str = ".ministry-mirror-";

/// Creates the directory for a new mirror in `parent`, unless that lies in the source.
pub async fn create_target(source: &Source, parent: &dyn Tree, name: &Path) -> Result<()> {
    source.ensure_outside(parent)?;
    ensure_directory(parent, name).await
}

async fn ensure_directory(tree: &dyn Tree, path: &Path) -> Result<()> {
    match tree.create(path, New::Directory).await {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other.at(tree.name(), path),
    }
}

async fn open_or_create(tree: &dyn Tree, path: &str) -> io::Result<Box<dyn File>> {
    match tree.open(path.as_ref(), Open::Create).await {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            tree.open(path.as_ref(), Open::Write).await
        }
        other => other,
    }
}

async fn recreate(tree: &dyn Tree, path: &str) -> io::Result<Box<dyn File>> {
    match tree.remove(path.as_ref()).await {
        Err(error) if !is_absent(&error) => Err(error),
        _ => tree.open(path.as_ref(), Open::Create).await,
    }
}

/// Explains a failure within the state folder.
fn state_error(tree: &dyn Tree) -> impl Fn(io::Error) -> Error + Copy {
    move |error| match is_absent(&error) {
        true => foreign_state(tree),
        false => Error::Io(tree.name().to_owned(), STATE_FOLDER.into(), error),
    }
}

fn foreign_state(tree: &dyn Tree) -> Error {
    Error::ForeignState(located(tree.name(), STATE_FOLDER.as_ref()))
}

/// Returns whether a path may be in a target although the source lacks it.
pub fn is_reserved(path: &Path) -> bool {
    path == Path::new(STATE_FOLDER) || path == Path::new("lost+found")
}

pub fn is_temporary(path: &Path) -> bool {
    path.file_name().is_some_and(|name| as_bytes(name.as_ref()).starts_with(TEMPORARY.as_bytes()))
}

/// Fails if a target overlaps the source, or has content that no mirror has put there.
async fn ensure_usable(source: &Source, tree: &dyn Tree, adopt: bool) -> Result<()> {
    let name = tree.name();
    if source.trees().iter().any(|other| other.contains(tree) || tree.contains(&**other)) {
        return Err(Error::Overlap);
    }
    if !adopt && tree.stat(MARKER.as_ref()).await?.is_none_or(|marker| marker.size == 0) {
        let mut names = tree.list(top()).await.at(name, top())?;
        while let Some(found) = names.pop() {
            if !is_reserved(found) {
                return Err(Error::Foreign(format!("{name} is neither empty nor a mirror")));
            }
        }
    }
    Ok(())
}

/// Checks a target as a run would, and returns its index. Neither writes nor locks.
pub async fn inspect(source: &Source, tree: &dyn Tree, options: &Options) -> Result<Index> {
    ensure_usable(source, tree, options.adopt).await?;
    let failed = state_error(tree);
    if tree.stat(MARKER.as_ref()).await?.is_some() {
        let marker = tree.open(MARKER.as_ref(), Open::Read).await.map_err(failed)?;
        is_marked(tree, &*marker, source.origin(), options.adopt).await?;
        check_mount(source, tree, options).await?;
    }
    if tree.stat(INDEX.as_ref()).await?.is_none() {
        return Index::new();
    }
    let stored = tree.open(INDEX.as_ref(), Open::Read).await.map_err(failed)?;
    Ok(load_index(tree, &*stored).await?.0)
}

/// Also returns the size of the file, which may end with a damaged record.
async fn load_index(tree: &dyn Tree, stored: &dyn File) -> Result<(Index, u64)> {
    let (failed, mut index) = (state_error(tree), Index::new()?);
    let size = stored.stat().await.map_err(failed)?.size;
    while index.end() < size {
        let part = index.end()..size.min(index.end() + BLOCK_BYTES);
        index.append(&stored.read(part).await.map_err(failed)?)?;
    }
    index.replay().await?;
    Ok((index, size))
}

/// Locks a target, and returns its marker. Creates nothing in a foreign one.
pub async fn lock(source: &Source, tree: &dyn Tree, adopt: bool) -> Result<Box<dyn File>> {
    let (name, failed) = (tree.name(), state_error(tree));
    ensure_usable(source, tree, adopt).await?;
    ensure_directory(tree, STATE_FOLDER.as_ref()).await?;
    let marker = open_or_create(tree, MARKER).await.map_err(failed)?;
    match marker.try_lock().await.map_err(failed)? {
        true => Ok(marker),
        false => Err(Error::Busy(name.to_owned())),
    }
}

/// Returns `false` only if the target certainly has no hard links.
async fn probe_links(tree: &dyn Tree) -> bool {
    let linked = tree.link(PROBE.as_ref(), PROBE_LINK.as_ref()).await;
    let _or_by_the_next_run = tree.remove(PROBE_LINK.as_ref()).await;
    !linked.is_err_and(|error| {
        matches!(error.raw_os_error(), Some(libc::EPERM | libc::EOPNOTSUPP | libc::ENOSYS))
    })
}

/// What has become of the attributes of an object.
#[derive(Debug, Default)]
pub struct Adjusted {
    /// Any of them differed.
    pub has_changed: bool,
    /// The first one that the target has refused, and why.
    pub refused: Option<String>,
}

/// What a target has, for the decisions that a run shares with its preview.
#[derive(Clone, Copy)]
pub struct Contents<'a> {
    pub tree: &'a dyn Tree,
    pub index: &'a Index,
}

impl Contents<'_> {
    /// Fails if another mirror has this directory as its target. A marker that came from the source has a record.
    pub async fn refuse_other_mirror(self, directory: &Path) -> Result<()> {
        let marker = directory.join(MARKER);
        // The state of another user cannot be entered.
        let is_other = directory != top()
            && matches!(self.tree.stat(parent(&marker)).await, Ok(Some(_)))
            && !matches!(self.tree.stat(&marker).await, Ok(None))
            && self.index.get(&marker)?.is_none()
            && !mutant!("mirror-removes-other-mirrors");
        if is_other { Err(Error::Nested(directory.to_owned())) } else { Ok(()) }
    }

    /// Returns whether an entry, and what was `found` at its path, are as they were after the last copy.
    pub fn is_current(self, source: &Source, entry: &Entry, found: Option<Stat>) -> Result<bool> {
        let Some(mut record) = self.index.get(&entry.path)? else { return Ok(false) };
        if mutant!("mirror-ignores-ctime") {
            record.source.ctime = entry.stat.ctime;
        }
        let has_blocks = source.manifest.is_none() || record.blocks == entry.blocks;
        Ok(has_blocks && (record.source, Some(record.copy)) == (entry.stat, found))
    }
}

pub struct Target<'a> {
    pub tree: &'a dyn Tree,
    pub index: Index,
    /// Its owner is the user that this run has in the target. Its time makes temporary names unique.
    pub probe: Stat,
    pub ignores_case: bool,
    pub has_links: bool,
    marker: &'a dyn File,
    stored: Box<dyn File>,
    stored_bytes: u64,
    temporaries: AtomicU64,
}

impl<'a> Target<'a> {
    /// Checks that a locked target belongs to the source, and loads its index.
    pub async fn open(
        source: &Source,
        tree: &'a dyn Tree,
        marker: &'a dyn File,
        options: &Options,
    ) -> Result<Target<'a>> {
        let failed = state_error(tree);
        let probe = recreate(tree, PROBE).await.map_err(failed)?;
        let has_links = probe_links(tree).await || mutant!("mirror-assumes-hard-links");
        let ignores_case = tree.stat(PROBE_IN_CAPITALS.as_ref()).await?.is_some()
            && !mutant!("mirror-assumes-that-case-counts");
        let probe = probe.stat().await.map_err(failed)?;
        // The owner of the top could have put a folder of their own there.
        if tree.stat(STATE_FOLDER.as_ref()).await?.is_none_or(|folder| folder.uid != probe.uid) {
            return Err(foreign_state(tree));
        }
        mark(tree, marker, source.origin(), options.adopt).await?;
        if let Some(record) = check_mount(source, tree, options).await? {
            record_mount(tree, record).await.map_err(failed)?;
        }
        let stored = open_or_create(tree, INDEX).await.map_err(failed)?;
        let (index, size) = load_index(tree, &*stored).await?;
        let stored_bytes = index.end();
        if stored_bytes < size {
            stored.resize(stored_bytes).await.map_err(failed)?;
        }
        Ok(Target {
            tree,
            index,
            probe,
            ignores_case,
            has_links,
            marker,
            stored,
            stored_bytes,
            temporaries: 0.into(),
        })
    }

    pub fn contents(&self) -> Contents<'_> {
        Contents { tree: self.tree, index: &self.index }
    }

    /// Returns whether this run may set owners, and write to any directory.
    pub fn is_root(&self) -> bool {
        self.probe.uid == 0
    }

    /// Returns an unused name beside `path`. Another directory could lie in another volume or ministry.
    pub fn temporary(&self, path: &Path) -> PathBuf {
        let number = self.temporaries.fetch_add(1, Ordering::Relaxed);
        parent(path).join(format!("{TEMPORARY}{:x}-{number}", self.probe.ctime.0))
    }

    /// Gives an object the attributes of `wanted`, as far as the target takes them.
    pub async fn adjust(&self, path: &Path, wanted: &Entry) -> io::Result<Adjusted> {
        let settings = settings(&self.tree.describe(path).await?, wanted, self.is_root());
        let mut adjusted = Adjusted { has_changed: !settings.is_empty(), refused: None };
        let is_final = |error: &io::Error| {
            is_absent(error)
                || matches!(
                    error.kind(),
                    io::ErrorKind::TimedOut | io::ErrorKind::ReadOnlyFilesystem
                )
        };
        if settings.is_empty() {
            return Ok(adjusted);
        }
        match self.tree.set(path, settings.clone()).await {
            Err(error) if !is_final(&error) && !mutant!("mirror-needs-all-attributes") => {}
            result => return result.map(|()| adjusted),
        }
        let mut withheld = 0;
        for mut setting in settings {
            if let Setting::Mode(mode) = &mut setting {
                *mode &= !withheld;
            }
            match self.tree.set(path, vec![setting.clone()]).await {
                Err(error) if !is_final(&error) => {
                    withheld |= unsafe_bits(&setting);
                    adjusted.refused.get_or_insert(format!("{}: {error}", describe(&setting)));
                }
                result => result?,
            }
        }
        Ok(adjusted)
    }

    /// Fails if another run may have begun.
    pub async fn check_lock(&self) -> Result<()> {
        self.marker.read(0..1).await.map(drop).map_err(Error::LockLost)
    }

    pub async fn sync(&self, paths: &[PathBuf]) -> Result<()> {
        let synced = self.tree.sync(paths).await;
        // An expired session explains lost writes, and a new run can repeat them.
        self.check_lock().await?;
        synced.at(self.tree.name(), top())
    }

    /// Stores the new records, and syncs them with the objects that they describe.
    pub async fn save(&mut self, mut changed: Vec<PathBuf>) -> Result<()> {
        if self.stored_bytes == self.index.end() {
            return Ok(());
        }
        self.check_lock().await?;
        let (failed, is_new) = (state_error(self.tree), self.index.compact().await?);
        if is_new {
            self.stored = recreate(self.tree, NEW_INDEX).await.map_err(failed)?;
            self.stored_bytes = 0;
        }
        while self.stored_bytes < self.index.end() {
            let end = self.index.end().min(self.stored_bytes + BLOCK_BYTES);
            let part = self.index.read(self.stored_bytes..end)?;
            self.stored.write(self.stored_bytes, part.into()).await.map_err(failed)?;
            self.stored_bytes = end;
        }
        changed.push(if is_new { NEW_INDEX } else { INDEX }.into());
        self.sync(&changed).await?;
        if is_new {
            self.tree.rename(NEW_INDEX.as_ref(), INDEX.as_ref()).await.map_err(failed)?;
        }
        Ok(())
    }
}

/// Fails if the source lay on a file system that is no longer mounted. Returns the new record, if it differs.
async fn check_mount(
    source: &Source,
    tree: &dyn Tree,
    options: &Options,
) -> Result<Option<Vec<u8>>> {
    let Some(now) = source.live().and_then(|live| live.identity().mount_point.as_deref()) else {
        return Ok(None);
    };
    let (failed, origin) = (state_error(tree), format!("{}\0", source.origin()));
    if let Some(Stat { size, .. }) = tree.stat(MOUNT.as_ref()).await? {
        let file = tree.open(MOUNT.as_ref(), Open::Read).await.map_err(failed)?;
        let found = file.read(0..size.min(BLOCK_BYTES)).await.map_err(failed)?;
        let is_guarded = !options.forgets_unmounted && !mutant!("mirror-forgets-its-own-mount");
        match found.strip_prefix(origin.as_bytes()).map(as_path) {
            Some(before) if before == now => return Ok(None),
            Some(before) if is_guarded && before.starts_with(now) => {
                return Err(Error::Unmounted(before.to_owned()));
            }
            _ => {}
        }
    }
    Ok(Some([origin.as_bytes(), as_bytes(now)].concat()))
}

async fn record_mount(tree: &dyn Tree, record: Vec<u8>) -> io::Result<()> {
    let file = recreate(tree, NEW_MOUNT).await?;
    file.write(0, record.into()).await?;
    file.flush().await?;
    tree.sync(&[NEW_MOUNT.into()]).await?;
    tree.rename(NEW_MOUNT.as_ref(), MOUNT.as_ref()).await?;
    tree.sync(&[STATE_FOLDER.into()]).await
}

fn marker_text(origin: &str) -> String {
    format!("{FORMAT}{origin}\n")
}

/// Returns whether the marker names this source. Fails if it may not be changed to do so.
async fn is_marked(tree: &dyn Tree, marker: &dyn File, origin: &str, adopt: bool) -> Result<bool> {
    let failed = state_error(tree);
    let size = marker.stat().await.map_err(failed)?.size;
    let found = marker.read(0..size.min(BLOCK_BYTES)).await.map_err(failed)?;
    match String::from_utf8_lossy(&found).strip_prefix(FORMAT) {
        _ if found == marker_text(origin) => Ok(true),
        None if size > 0 => Err(foreign_state(tree)),
        Some(other) if !adopt => {
            Err(Error::Foreign(format!("{} is a mirror of {}", tree.name(), other.trim_end())))
        }
        _ => Ok(false),
    }
}

/// Writes the source into the marker, unless that names another one.
async fn mark(tree: &dyn Tree, marker: &dyn File, origin: &str, adopt: bool) -> Result<()> {
    if is_marked(tree, marker, origin, adopt).await? {
        return Ok(());
    }
    let (failed, wanted) = (state_error(tree), marker_text(origin));
    marker.resize(0).await.map_err(failed)?;
    marker.write(0, wanted.into()).await.map_err(failed)?;
    tree.sync(&[MARKER, STATE_FOLDER, ""].map(PathBuf::from)).await.map_err(failed)
}
