//! The workload on large files, whose data is on the storage nodes.
//!
//! Each file has one writer. It writes pages, punches holes, truncates, syncs, and sometimes
//! replaces the file by a new one. One further file is written by all clients, mostly in regions of their own.
//! All clients read. [`crate::pages`] has the rules.
//!
//! # Invariants
//!
//! The changes of a file that are under way at the same time have no page in common. If the outcome
//! of a truncation is unknown, its file is replaced, because the minister may still truncate it
//! later.

use std::ops::Range;
use std::time::Duration;

use futures::future::join_all;
use ministry_client::{Client, FileHandle, NewObject, OpenFlags};
use ministry_types::limits::CHUNK_BYTES;
use ministry_types::operations::SetAttributes;
use ministry_types::{Attributes, FsError, InodeId, Layout, SpaceChange};
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use crate::clients::me;
use crate::history::{History, Shared};
use crate::pages::{Change, Content, PAGE_BYTES, SECTOR_BYTES};
use crate::run::CLIENTS;
use crate::trace;
use crate::world::World;

/// Number of files with one writer.
pub const FILES: usize = 12;
/// The slot of the file that all clients write.
pub const COMMON: usize = FILES;
/// Sizes of the files in pages: 64 to 512 KiB.
const PAGES: Range<usize> = 16..129;
/// Maximum number of pages in one write or hole.
const PAGES_AT_ONCE: usize = 8;
/// Maximum number of changes of a file that are under way at the same time.
const CHANGES_AT_ONCE: usize = 3;
/// Number of small writes that follow each other without a pause.
const BURST: Range<usize> = 6..24;
/// Pause of a writer between its rounds, in milliseconds.
const WRITER_PAUSE: Range<u64> = 200..700;
/// A longer one, in which the write right ends, so that the file can migrate.
const WRITER_REST: Range<u64> = 1_200..3_500;
/// Pause of a reader between two reads, in milliseconds.
const READER_PAUSE: Range<u64> = 100..300;

/// Creates the files.
pub async fn prepare(shared: &Shared, client: &Client, rng: &mut SmallRng) {
    let home = shared.with(|history| history.files.home);
    for slot in 0..=COMMON {
        let name = format!("file-{slot}");
        match create(shared, client, rng, slot, (home, &name)).await {
            Ok((file, _)) => shared.with(|history| history.slots.push(file)),
            Err(error) => trace::breach(format_args!("{name} cannot be made: {error}")),
        }
    }
}

/// Creates a file with synced content.
async fn create(
    shared: &Shared,
    client: &Client,
    rng: &mut SmallRng,
    slot: usize,
    (parent, name): (InodeId, &str),
) -> Result<(usize, FileHandle), FsError> {
    let flags = OpenFlags::READ_WRITE;
    let text = name.as_bytes();
    let (attributes, handle) =
        client.create_and_open(&me(), parent, text, 0o644, flags, true).await?;
    let inode = attributes.inode;
    let (pages, writer) = (rng.random_range(PAGES), (slot != COMMON).then_some(slot % CLIENTS));
    let start = match rng.random_range(0..4) {
        0 => (rng.random_range(1..8) * SECTOR_BYTES) as u64,
        1 => CHUNK_BYTES - (pages / 2 * PAGE_BYTES) as u64,
        _ => 0,
    };
    let objects = [0, (start + (pages * PAGE_BYTES) as u64) / CHUNK_BYTES].map(|chunk| {
        client.map().borrow().object_of(inode, chunk).expect("the cluster has storage")
    });
    let file = shared.with(|history| {
        history.files.add((parent, name.to_owned()), (inode, objects), (start, pages), writer)
    });
    let open = Open { shared, client, file, handle: &handle };
    if !open.write(0..pages).await {
        return Err(FsError::TimedOut);
    }
    open.sync(None).await?;
    Ok((file, handle))
}

/// An open file with its history.
#[derive(Clone, Copy)]
struct Open<'a> {
    shared: &'a Shared,
    client: &'a Client,
    file: usize,
    handle: &'a FileHandle,
}

impl Open<'_> {
    fn offset(&self, page: usize) -> u64 {
        self.shared.with(|history| history.files.all[self.file].offset(page))
    }

    fn ask(&self, pages: Range<usize>, content: Content) -> Change {
        self.shared.with(|history| history.files.ask(self.file, pages, content))
    }

    fn answer(&self, change: &Change, result: Result<(), FsError>) -> bool {
        self.shared.with(|history| history.files.answer(change, result))
    }

    async fn write(&self, pages: Range<usize>) -> bool {
        let offset = self.offset(pages.start);
        let change = self.ask(pages, Content::Records);
        let written = self.client.write(self.handle, offset, change.bytes()).await;
        self.answer(&change, written.map(drop))
    }

    async fn clear(&self, pages: Range<usize>, how: SpaceChange) -> bool {
        let (offset, length) = (self.offset(pages.start), pages.len() * PAGE_BYTES);
        let change = self.ask(pages, Content::Hole);
        let cleared = self.client.fallocate(self.handle, offset, length as u64, how, true).await;
        self.answer(&change, cleared)
    }

    /// Truncates the file. Extends it again to its full size if `extends` is set.
    async fn cut(&self, pages: Range<usize>, extends: bool) -> bool {
        let sizes = [pages.start, pages.end];
        let change = self.ask(pages, Content::Cut);
        let mut result = Ok(());
        for size in &sizes[..1 + usize::from(extends)] {
            let size = Some(self.offset(*size));
            let set = SetAttributes { size, size_by_handle: true, ..SetAttributes::default() };
            let done = self.client.setattr_by(&me(), self.handle, set).await;
            result = result.and(done.map(drop));
        }
        self.answer(&change, result)
    }

    /// Syncs the file. `among_others`: the number of this client, if others write to the file too.
    async fn sync(&self, among_others: Option<usize>) -> Result<(), FsError> {
        // Others could change the file while this client was stopped. With every kind of cache, its last writes are then lost
        // if the minister had not logged them, and `fsync` must say so (docs/durability.md).
        let may_have_lost = |history: &mut History| match among_others {
            Some(client) => history.was_stopped[client],
            None => history.files.was_stopped(self.file),
        };
        let had_loss = |history: &mut History| history.files.last_loss(self.file).is_some();
        let (view, forgets) = self.shared.with(|history| {
            let files = &history.files;
            (files.view(self.file, 0..files.all[self.file].pages()), files.forgets_syncs)
        });
        let data_only = trace::tick().is_multiple_of(2);
        let synced = if forgets { Ok(()) } else { self.client.fsync(self.handle, data_only).await };
        trace::note(format_args!("sync of {}: {synced:?}", self.handle.inode()));
        if synced.is_err() {
            self.shared.with(|history| history.files.sync_failed(self.file));
        }
        match synced {
            Ok(()) => self.shared.with(|history| history.files.synced(&view)),
            Err(FsError::TimedOut) => {}
            Err(FsError::Damaged)
                if self.shared.with(may_have_lost) || self.shared.with(had_loss) => {}
            Err(FsError::NoSpace)
                if self.shared.with(|history| history.files.full_until.is_some()) => {}
            Err(error) => trace::breach(format_args!("a sync was answered: {error}")),
        }
        synced
    }

    async fn read(&self, pages: Range<usize>) -> Result<(), FsError> {
        let (offset, length) = (self.offset(pages.start), pages.len() * PAGE_BYTES);
        let view = self.shared.with(|history| history.files.view(self.file, pages));
        let may_be_damaged =
            || self.shared.with(|history| history.files.all[self.file].may_be_damaged);
        let bytes = match self.client.read(self.handle, offset, length).await {
            Err(FsError::Damaged) if may_be_damaged() => return Ok(()),
            read => read?,
        };
        self.shared.with(|history| history.files.check(&view, &bytes));
        Ok(())
    }
}

/// A change of a file, or a sync.
#[derive(Debug)]
enum Step {
    Write(Range<usize>),
    Clear(Range<usize>, SpaceChange),
    Cut(Range<usize>, bool),
    Sync,
}

impl Step {
    /// Draws a change of pages from `from` on.
    fn draw(rng: &mut SmallRng, from: usize, pages: usize) -> (Step, usize) {
        let first = rng.random_range(from..pages);
        let end = pages.min(first + rng.random_range(1..=PAGES_AT_ONCE));
        match rng.random_range(0..100) {
            0..80 => (Step::Write(first..end), end),
            80..88 => (Step::Clear(first..end, SpaceChange::Punch), end),
            88..94 => (Step::Clear(first..end, SpaceChange::Zero), end),
            _ => (Step::Cut(first..pages, rng.random_bool(0.5)), pages),
        }
    }

    /// Returns `false` if the file must be replaced.
    async fn carry_out(self, open: Open<'_>) -> bool {
        match self {
            Step::Write(pages) => _ = open.write(pages).await,
            Step::Clear(pages, how) => _ = open.clear(pages, how).await,
            Step::Cut(pages, extends) => return open.cut(pages, extends).await,
            Step::Sync => _ = open.sync(None).await,
        }
        true
    }
}

/// Changes one file until the clients are stopped.
pub async fn write(slot: usize, shared: Shared, client: Client, mut rng: SmallRng) {
    let (mut file, mut handle) = open_to_write(slot, &shared, &client).await;
    while !shared.is_stopping() {
        let open = Open { shared: &shared, client: &client, file, handle: &handle };
        if rng.random_bool(0.25) {
            burst(open, &mut rng).await;
        }
        if rng.random_bool(0.1) {
            commit(open, &mut rng).await;
        }
        if rng.random_bool(0.04) || !round(open, &mut rng).await {
            match replace(slot, open, &mut rng).await {
                Some(new) => (file, handle) = new,
                None => return,
            }
        }
        let pause = if rng.random_bool(0.15) { WRITER_REST } else { WRITER_PAUSE };
        sleep(Duration::from_millis(rng.random_range(pause))).await;
    }
    client.close(handle).await.ok();
}

async fn open_to_write(slot: usize, shared: &Shared, client: &Client) -> (usize, FileHandle) {
    let (file, inode) = shared.with(|history| {
        let file = history.slots[slot];
        (file, history.files.all[file].inode)
    });
    loop {
        match client.open(&me(), inode, OpenFlags::READ_WRITE).await {
            Ok(handle) => return (file, handle),
            Err(error) => trace::note(format_args!("file {slot} does not open: {error}")),
        }
    }
}

/// Writes one part of the common file until the clients are stopped. Sometimes it uses the page that another client
/// has just written, which that client may still keep.
pub async fn write_common(
    (part, parts): (usize, usize),
    shared: Shared,
    client: Client,
    mut rng: SmallRng,
) {
    let (file, handle) = open_to_write(COMMON, &shared, &client).await;
    let open = Open { shared: &shared, client: &client, file, handle: &handle };
    let pages = shared.with(|history| history.files.all[file].pages());
    let mine = part * pages / parts..(part + 1) * pages / parts;
    let bytes = open.offset(mine.start)..open.offset(mine.end);
    let _region = rng.random_bool(0.5).then(|| client.open_region(&handle, bytes));
    while !shared.is_stopping() {
        sleep(Duration::from_millis(rng.random_range(0..40))).await;
        let newest = shared.with(|history| history.files.all[file].newest_page);
        let own = rng.random_range(mine.clone());
        let is_free =
            |pages: Range<usize>| shared.with(|history| history.files.all[file].is_at_rest(pages));
        match rng.random_range(0..200) {
            0..6 => open.read(0..pages).await.unwrap_or_else(|error| refused(&shared, file, error)),
            6..12 if is_free(newest..newest + 1) => {
                open.write(newest..newest + 1).await;
                open.read(newest..newest + 1)
                    .await
                    .unwrap_or_else(|error| refused(&shared, file, error));
            }
            12 if is_free(newest..pages) => _ = open.cut(newest..pages, false).await,
            13 => _ = open.sync(Some(part)).await,
            _ if is_free(own..own + 1) => _ = open.write(own..own + 1).await,
            _ => {}
        }
        // Mostly under a read lease on its own part, which others must take back before they write there.
        let newest = shared.with(|history| history.files.all[file].newest_page);
        let page = match rng.random_range(0..100) {
            0..2 => newest,
            2..60 if mine.contains(&newest) => newest,
            2..60 => rng.random_range(mine.clone()),
            _ => continue,
        };
        open.read(page..page + 1).await.unwrap_or_else(|error| refused(&shared, file, error));
    }
    client.close(handle).await.ok();
}

/// Writes single pages one after the other, in order or at random. A client may write them to storage later.
async fn burst(open: Open<'_>, rng: &mut SmallRng) {
    let pages = open.shared.with(|history| history.files.all[open.file].pages());
    let (first, is_in_order) = (rng.random_range(0..pages), rng.random_bool(0.5));
    for step in 0..rng.random_range(BURST) {
        let page = if is_in_order { (first + step) % pages } else { rng.random_range(0..pages) };
        if !open.write(page..page + 1).await {
            return;
        }
    }
}

/// Overwrites single pages with a sync after each, as a database does. Sometimes it fills the holes of the file first.
async fn commit(open: Open<'_>, rng: &mut SmallRng) {
    let pages = open.shared.with(|history| history.files.all[open.file].pages());
    if rng.random_bool(0.3) && !open.write(0..pages).await {
        return;
    }
    for _ in 0..rng.random_range(BURST) {
        let page = rng.random_range(0..pages);
        if !open.write(page..page + 1).await || open.sync(None).await.is_err() {
            return;
        }
    }
}

/// Makes some changes at the same time. Returns `false` if the file must be replaced.
async fn round(open: Open<'_>, rng: &mut SmallRng) -> bool {
    let pages = open.shared.with(|history| history.files.all[open.file].pages());
    let mut steps = Vec::new();
    let mut from = 0;
    for _ in 0..rng.random_range(1..=CHANGES_AT_ONCE) {
        if from < pages {
            let (step, end) = Step::draw(rng, from, pages);
            steps.push(step);
            from = end;
        }
    }
    if rng.random_bool(0.3) {
        steps.push(Step::Sync);
    }
    let results = join_all(steps.into_iter().map(|step| step.carry_out(open))).await;
    results.into_iter().all(|is_usable| is_usable)
}

/// Removes a file and creates one with the same name, often in a new directory. After an unknown outcome, the new file gets
/// another name, because the minister may still remove or create the first one later. Returns
/// `None` if the clients are stopped before.
async fn replace(slot: usize, open: Open<'_>, rng: &mut SmallRng) -> Option<(usize, FileHandle)> {
    let Open { shared, client, file, .. } = open;
    let (parent, mut name) = shared.with(|history| {
        let old = &mut history.files.all[file];
        old.is_removed = true;
        (old.parent, old.name.clone())
    });
    let mut removed = client.unlink(&me(), parent, name.as_bytes()).await;
    trace::note(format_args!("{name} is removed: {removed:?}"));
    let mut may_be_reported = false;
    while !shared.is_stopping() {
        match removed {
            Ok(()) => {}
            Err(FsError::TimedOut) => name.push('+'),
            Err(FsError::NoSpace) if shared.with(|history| history.files.full_until.is_some()) => {
                name.push('+');
            }
            Err(FsError::Damaged | FsError::NotFound | FsError::Stale)
                if shared.with(|history| history.may_have_lost(slot % CLIENTS)) =>
            {
                name.push('+');
            }
            // From the sync of the new file.
            Err(FsError::Damaged) if may_be_reported => name.push('+'),
            Err(error) => trace::breach(format_args!("{name} cannot be replaced: {error}")),
        }
        let home = shared.with(|history| history.files.home);
        let parent = match rng.random_bool(0.5) {
            true => new_directory(shared, client).await.unwrap_or(home),
            false => home,
        };
        match create(shared, client, rng, slot, (parent, &name)).await {
            Ok((new, handle)) => {
                shared.with(|history| history.slots[slot] = new);
                return Some((new, handle));
            }
            Err(error) => {
                removed = Err(error);
                may_be_reported = shared.with(|history| history.files.has_losses());
            }
        }
    }
    None
}

/// Creates a directory, which a client that writes later gets for itself.
async fn new_directory(shared: &Shared, client: &Client) -> Result<InodeId, FsError> {
    let name = format!("directory-{}", shared.with(History::serial));
    let new = NewObject::directory(0o755);
    Ok(client.create(&me(), InodeId::ROOT, name.as_bytes(), new).await?.inode)
}

/// Reads parts of all files until the clients are stopped.
pub async fn read(shared: Shared, client: Client, mut rng: SmallRng) {
    let mut handles: [Option<(usize, FileHandle)>; FILES] = [const { None }; FILES];
    while !shared.is_stopping() {
        sleep(Duration::from_millis(rng.random_range(READER_PAUSE))).await;
        let slot = rng.random_range(0..FILES);
        // Files often stay open, also after they are removed.
        let kept = handles[slot].take().filter(|_| rng.random_bool(0.9));
        let (file, handle) = match kept {
            Some(kept) => kept,
            None => {
                let (file, inode) = shared.with(|history| {
                    let file = history.slots[slot];
                    (file, history.files.all[file].inode)
                });
                match client.open(&me(), inode, OpenFlags::READ).await {
                    Ok(handle) => (file, handle),
                    Err(error) => {
                        refused(&shared, file, error);
                        continue;
                    }
                }
            }
        };
        let pages = shared.with(|history| history.files.all[file].pages());
        let first = rng.random_range(0..pages);
        let end = pages.min(first + rng.random_range(1..=2 * PAGES_AT_ONCE));
        let open = Open { shared: &shared, client: &client, file, handle: &handle };
        let read = async {
            open.read(first..end).await?;
            // A client reads ahead for this, also from slaves.
            for next in (end..pages).step_by(PAGES_AT_ONCE).filter(|_| first % 8 == 0) {
                open.read(next..pages.min(next + PAGES_AT_ONCE)).await?;
            }
            Ok(())
        };
        match read.await {
            Ok(()) => handles[slot] = Some((file, handle)),
            Err(error) => refused(&shared, file, error),
        }
    }
}

/// Checks the error of a read: only a removed file may be gone.
fn refused(shared: &Shared, file: usize, error: FsError) {
    let (name, is_removed) = shared.with(|history| {
        let file = &history.files.all[file];
        (file.name.clone(), file.is_removed)
    });
    trace::note(format_args!("{name} is not read: {error}"));
    let is_gone = is_removed && matches!(error, FsError::NotFound | FsError::Stale);
    if error != FsError::TimedOut && !is_gone {
        trace::breach(format_args!("a read of {name} was answered: {error}"));
    }
}

/// At the end, reads all files and compares them with the history.
pub async fn inspect(shared: &Shared, client: &Client) -> Result<(), FsError> {
    for file in shared.with(|history| history.slots.clone()) {
        let (parent, name, inode, pages, is_removed) = shared.with(|history| {
            let file = &history.files.all[file];
            (file.parent, file.name.clone(), file.inode, file.pages(), file.is_removed)
        });
        if is_removed {
            continue;
        }
        let attributes = client.lookup(&me(), parent, name.as_bytes()).await?;
        if attributes.inode != inode {
            trace::breach(format_args!("{name} is inode {}, not {inode}", attributes.inode));
        }
        let handle = client.open(&me(), inode, OpenFlags::READ).await?;
        Open { shared, client, file, handle: &handle }.read(0..pages).await?;
        client.close(handle).await.ok();
        if !shared.with(|history| history.files.all[file].may_be_damaged) {
            shared.with(|history| history.inspected.push(attributes));
        }
    }
    Ok(())
}

/// Compares the replicas of all files that were inspected.
pub fn compare_replicas(world: &World, files: &[Attributes]) {
    let Some(map) = world.map(0) else { return };
    for Attributes { inode, size, layout, .. } in files {
        let Layout::Chunked { truncates, .. } = layout else { continue };
        // The rest is a hole.
        let start = size.saturating_sub(((PAGES.end + 1) * PAGE_BYTES) as u64);
        for bytes in [start..CHUNK_BYTES.min(*size), start.max(CHUNK_BYTES)..*size] {
            let object = map.object_of(*inode, bytes.start / CHUNK_BYTES);
            let Some(object) = object.filter(|_| !bytes.is_empty()) else { continue };
            let pg = map.pools.group_of(object);
            let nodes = map.pgs.get(pg).into_iter().flat_map(|group| &group.members);
            let mut replicas = nodes.map(|id| {
                let node = world.number(*id).expect("the members are nodes");
                (node, world.stored(node, object, bytes.clone(), truncates))
            });
            let Some((first, expected)) = replicas.next() else { continue };
            if let Some((node, _)) = replicas.find(|(_, found)| *found != expected) {
                trace::breach(format_args!("{object} differs on nodes {first} and {node}"));
            }
        }
    }
}
