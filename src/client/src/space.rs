//! Space of files: `fallocate`, holes and data, copies between files.
//!
//! The minister changes an inline file in one step, because such a file has no space except its
//! bytes. For a chunked file, the storage nodes allocate and free space, find data, and copy bytes
//! among themselves. The client then reports the change to the minister, as after a write.
//!
//! # Invariants
//!
//! Changes here run alone among the writes of this client to the same file. A change that conflicts
//! with a truncation or another change of the layout is repeated as a whole. Storage treats all
//! bytes beyond the end of a file as truncated, and keeps no space there. So a file that is to grow
//! is extended first.
//!
//! # Failure modes
//!
//! If there is not enough space, the size does not change. [`FsError::TimedOut`] may leave a change
//! done in part, but no part of it takes effect later.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering;

use ministry_types::limits::{CHUNK_BYTES, FILE_BYTES_MAX, INLINE_BYTES_MAX};
use ministry_types::operations::{Operation, Outcome};
use ministry_types::{
    Attributes, Caller, ChunkNumber, FileKind, FsError, Layout, SpaceChange, mutant,
};
use ministry_wire::data::CopySource;
use tokio::time::Instant;

use crate::Client;
use crate::calls::{ClientInner, unexpected};
use crate::data_path::{DataFailure, all};
use crate::file_data::{Place, as_fs_error};
use crate::locks::LockScope;
use crate::open_files::FileHandle;
use crate::retry::Backoff;
use crate::write_rights::DataChange;

/// Maximum number of chunks in one report to the minister. Larger changes need several.
const REPORT_CHUNKS_MAX: u64 = 256;
/// The same for punched holes. After each report, the client searches for the next data.
const PUNCH_CHUNKS_MAX: u64 = 32;
/// Number of attempts without a wait: for moving out, extending, and a conflicting truncation.
const TRIES_WITHOUT_WAIT: u32 = 4;
/// Ranges of at least this size are first compared with the available space. Smaller ones fail soon
/// enough if they do not fit.
const ROOM_ASKED_FROM_BYTES: u64 = 1 << 30;
/// Maximum size of one copy, which certainly completes within an operation. The caller continues.
const COPY_BYTES_MAX: u64 = 256 << 20;
/// Up to this size, the client copies the bytes itself, because that also takes one round trip.
const SMALL_COPY_BYTES: u64 = INLINE_BYTES_MAX as u64;
/// Maximum number of data extents in one copy, if the source has holes.
const COPY_EXTENTS_MAX: usize = 1024;
/// Number of extents or holes that are processed at the same time.
const EXTENTS_AT_ONCE: usize = 4;
/// The minister's reply to an extension while too many truncations wait for storage.
const TOO_MANY_CUTS: FsError = FsError::Overloaded;

/// Allocated bytes per chunk, as reported by storage.
type Allocated = Vec<(ChunkNumber, u64)>;

/// A change of the space of a file.
struct Change<'a> {
    caller: &'a Caller,
    bytes: Range<u64>,
    change: SpaceChange,
    keep_size: bool,
    locks: LockScope,
    deadline: Instant,
}

/// Outcome of one attempt.
enum Step<T> {
    Done(T),
    /// Retry with these attributes.
    Again(Attributes),
    /// Another change came first: retry with new attributes.
    Conflict,
}

impl Client {
    /// Changes the space of a range, like `fallocate(2)`: allocates it, fills it with zeros, or
    /// punches a hole. The file grows to the end of the range unless `keep_size` is set. Punching a
    /// hole requires `keep_size`.
    pub async fn fallocate(
        &self,
        handle: &FileHandle,
        offset: u64,
        length: u64,
        change: SpaceChange,
        keep_size: bool,
    ) -> Result<(), FsError> {
        let writes = handle.flags.write || handle.flags.append;
        if !writes || length == 0 || (change == SpaceChange::Punch && !keep_size) {
            return Err(FsError::Invalid);
        }
        let end = offset.checked_add(length).filter(|end| *end <= FILE_BYTES_MAX);
        let bytes = offset..end.ok_or(FsError::FileTooLarge)?;
        let (core, caller, locks) = (&self.core, &handle.caller, handle.locks());
        let work = async |deadline| {
            let _turn = handle.file().write_lock.whole().await;
            let change = Change { caller, bytes, change, keep_size, locks, deadline };
            core.fallocate(handle, &change).await
        };
        let _pause = core.behind.pause(handle.inode()).await;
        let work = |deadline| core.locks.guard(locks, work(deadline));
        core.operation("fallocate", work).await
    }

    /// Finds the first data, or the first hole, from `offset` on. The end of the file counts as a
    /// hole. Returns `None` if there is none, or if the offset is not within the file (`ENXIO`).
    pub async fn seek(
        &self,
        handle: &FileHandle,
        offset: u64,
        hole: bool,
    ) -> Result<Option<u64>, FsError> {
        let core = &self.core;
        core.behind.settle(handle.inode()).await;
        core.operation("seek", |deadline| core.seek(handle, offset, hole, deadline)).await
    }

    /// Copies bytes from one open file to another, or within one file if the ranges do not overlap.
    /// The storage nodes copy the data of chunked files among themselves, and holes stay holes.
    /// Returns the number of copied bytes. It is smaller than `length` if the source ends or the
    /// range is long.
    pub async fn copy_range(
        &self,
        (source, from): (&FileHandle, u64),
        (target, to): (&FileHandle, u64),
        length: u64,
    ) -> Result<u64, FsError> {
        if !source.flags.read || !target.flags.write || target.flags.append {
            // The kernel refuses such calls itself, with EBADF.
            return Err(FsError::Invalid);
        }
        let length = length.min(FILE_BYTES_MAX.saturating_sub(from));
        if length > 0 && to >= FILE_BYTES_MAX {
            return Err(FsError::FileTooLarge);
        }
        let length = length.min(FILE_BYTES_MAX - to.min(FILE_BYTES_MAX));
        let overlap = from < to.saturating_add(length) && to < from.saturating_add(length);
        if source.inode() == target.inode() && overlap {
            return Err(FsError::Invalid);
        }
        let locks = &self.core.locks;
        let copy = |deadline| {
            let copy = self.copy((source, from), (target, to), length, deadline);
            locks.guard(source.locks(), locks.guard(target.locks(), copy))
        };
        let copied = self.core.operation("copy_range", copy).await?;
        metrics::counter!("ministry_client_bytes_total", "direction" => "copy").increment(copied);
        Ok(copied)
    }

    async fn copy(
        &self,
        (source, from): (&FileHandle, u64),
        (target, to): (&FileHandle, u64),
        length: u64,
        deadline: Instant,
    ) -> Result<u64, FsError> {
        let core = &self.core;
        let mut backoff = Backoff::new();
        loop {
            core.behind.settle(source.inode()).await;
            let access = core.access_rules.lock().files;
            let (found, inline) = core.content(&source.caller, source.inode(), access).await?;
            let length = length.min(found.size.saturating_sub(from)).min(COPY_BYTES_MAX);
            if length == 0 {
                return Ok(0);
            }
            if inline.is_some() || length <= SMALL_COPY_BYTES {
                let bytes = self.read(source, from, length as usize).await?;
                return self.write_at(target, to, bytes).await;
            }
            let _pause = core.behind.pause(target.inode()).await;
            let _turn = target.file().write_lock.whole().await;
            let Some(origin) = origin(source, from, &found, deadline) else { continue };
            match core.copy_chunks(&origin, target, to, length).await? {
                Step::Done(copied) => return Ok(copied),
                Step::Again(_) | Step::Conflict => {
                    core.forget_cached(source.inode());
                    core.forget_cached(target.inode());
                    core.wait(&mut backoff).await;
                }
            }
        }
    }
}

/// Source of a copy.
struct Origin {
    place: Place,
    offset: u64,
}

/// Returns `None` if the file is not chunked, which is possible only with outdated attributes.
fn origin(source: &FileHandle, offset: u64, of: &Attributes, deadline: Instant) -> Option<Origin> {
    let inode = source.inode();
    match of.layout.clone() {
        Layout::Chunked { chunk_bytes, truncates } => {
            Some(Origin { place: Place { inode, chunk_bytes, truncates, deadline }, offset })
        }
        Layout::None | Layout::Inline => None,
    }
}

impl ClientInner {
    async fn fallocate(&self, handle: &FileHandle, change: &Change<'_>) -> Result<(), FsError> {
        let inode = handle.inode();
        let mut backoff = Backoff::new();
        // The range would be cut at this size. Nothing would notice that others have appended since.
        let ends_early = |known: &Attributes| change.keep_size && change.bytes.end > known.size;
        let ends_early =
            |known: &Attributes| ends_early(known) && !mutant!("hole-ends-at-an-old-size");
        let mut known = handle.file().known().filter(|known| !ends_early(known));
        let mut tries = 0;
        loop {
            tries += 1;
            if tries > TRIES_WITHOUT_WAIT {
                self.wait(&mut backoff).await;
            }
            let attributes = match known.take() {
                Some(attributes) => attributes,
                None => self.attributes(change.caller, inode).await?,
            };
            let step = match attributes.layout {
                Layout::Inline => self.space_inline(change, &attributes).await?,
                Layout::Chunked { .. } => self.space_chunked(change, &attributes).await?,
                Layout::None if attributes.kind == FileKind::Directory => {
                    return Err(FsError::IsDirectory);
                }
                Layout::None => return Err(FsError::Invalid),
            };
            match step {
                Step::Done(()) => return Ok(()),
                Step::Again(attributes) => known = Some(self.learned(attributes)),
                Step::Conflict => self.forget_cached(inode),
            }
        }
    }

    async fn space_inline(
        &self,
        change: &Change<'_>,
        known: &Attributes,
    ) -> Result<Step<()>, FsError> {
        let inode = known.inode;
        let operation = Operation::SpaceInline {
            inode,
            offset: change.bytes.start,
            length: change.bytes.end - change.bytes.start,
            change: change.change,
            keep_size: change.keep_size,
        };
        match self.change(change.caller, operation).await? {
            Outcome::Written { attributes, .. } => {
                self.learned(attributes);
                Ok(Step::Done(()))
            }
            Outcome::NotInline { attributes } if attributes.layout == Layout::Inline => {
                Ok(Step::Again(self.move_out(change.caller, inode, None, change.deadline).await?))
            }
            Outcome::NotInline { attributes } => Ok(Step::Again(attributes)),
            other => Err(unexpected("space_inline", &other)),
        }
    }

    async fn space_chunked(
        &self,
        change: &Change<'_>,
        attributes: &Attributes,
    ) -> Result<Step<()>, FsError> {
        let size = attributes.size;
        let end = change.bytes.end;
        let bytes = change.bytes.start..if change.keep_size { end.min(size) } else { end };
        if bytes.is_empty() {
            // Beyond the end, and the size is kept: the minister only updates the times.
            return self.space_inline(change, attributes).await;
        }
        if change.change != SpaceChange::Punch {
            self.check_room(&bytes, attributes).await?;
        }
        let changing = self.begin_data_change(attributes.inode, bytes.clone()).await?;
        if bytes.end > size {
            // Allocates first, so that a full disk leaves the size unchanged. The extension frees
            // the space beyond the old end, and the next attempt allocates it again.
            let reserved = self.reserve(change, &changing, attributes, bytes.clone()).await;
            if let Err(failure) = reserved {
                return as_fs_error(failure).map_or(Ok(Step::Conflict), Err);
            }
            return self.extend(change.caller, attributes, bytes.end).await;
        }
        let mut at = bytes.start;
        while at < bytes.end {
            let changed = self.change_window(change, &changing, attributes, at..bytes.end).await;
            let (window, allocated) = match changed {
                Ok(changed) => changed,
                Err(failure) => return as_fs_error(failure).map_or(Ok(Step::Conflict), Err),
            };
            at = window.end;
            match self.report(change.caller, attributes, window, allocated).await? {
                Step::Done(()) => {}
                other => return Ok(other),
            }
        }
        Ok(Step::Done(()))
    }

    /// Fails if a range certainly does not fit, before the attempt fills up the cluster.
    async fn check_room(&self, bytes: &Range<u64>, attributes: &Attributes) -> Result<(), FsError> {
        let length = bytes.end - bytes.start;
        if length < ROOM_ASKED_FROM_BYTES {
            return Ok(());
        }
        let wanted = length.saturating_sub(attributes.allocated_bytes);
        let usage = self.usage().await?;
        // The available space shrinks a little while nodes write logs: storage decides.
        let offered = usage.available_bytes.saturating_add(CHUNK_BYTES);
        if wanted > offered { Err(FsError::NoSpace) } else { Ok(()) }
    }

    /// Changes the beginning of a range, as much as one report covers. Returns the completed range.
    async fn change_window(
        &self,
        change: &Change<'_>,
        changing: &DataChange<'_>,
        attributes: &Attributes,
        bytes: Range<u64>,
    ) -> Result<(Range<u64>, Allocated), DataFailure> {
        let Some(place) = place(attributes, change.deadline) else {
            return Err(DataFailure::StaleTruncate { current: 0 });
        };
        let mut from = bytes.start;
        let mut chunks_max = REPORT_CHUNKS_MAX;
        if change.change == SpaceChange::Punch {
            chunks_max = PUNCH_CHUNKS_MAX;
            // Skips existing holes, so that their size does not matter.
            match self.data.seek(&place, bytes.clone(), false).await? {
                Some(data) => from = data,
                None => return Ok((bytes, Vec::new())),
            }
        }
        let last = (from / place.chunk_bytes).saturating_add(chunks_max);
        let end = bytes.end.min(last.saturating_mul(place.chunk_bytes));
        let attempt = || self.data.space(&place, from..end, change.change);
        let allocated = changing.attempt(change.locks, attempt).await?;
        // Begins with the first data: chunks before it did not change, and are not reported.
        Ok((from..end, allocated))
    }

    /// Allocates space for a range.
    async fn reserve(
        &self,
        change: &Change<'_>,
        changing: &DataChange<'_>,
        attributes: &Attributes,
        bytes: Range<u64>,
    ) -> Result<(), DataFailure> {
        let Some(place) = place(attributes, change.deadline) else {
            return Err(DataFailure::StaleTruncate { current: 0 });
        };
        let attempt = || self.data.space(&place, bytes.clone(), SpaceChange::Allocate);
        changing.attempt(change.locks, attempt).await.map(drop)
    }

    async fn extend(
        &self,
        caller: &Caller,
        attributes: &Attributes,
        size: u64,
    ) -> Result<Step<()>, FsError> {
        let inode = attributes.inode;
        match self.change(caller, Operation::Extend { inode, size }).await {
            Ok(Outcome::Attributes(attributes) | Outcome::NotInline { attributes }) => {
                Ok(Step::Again(attributes))
            }
            Ok(Outcome::Conflict { .. }) | Err(TOO_MANY_CUTS) => Ok(Step::Conflict),
            Ok(other) => Err(unexpected("extend", &other)),
            Err(error) => Err(error),
        }
    }

    /// Reports a change that every in-sync replica has to the minister.
    async fn report(
        &self,
        caller: &Caller,
        attributes: &Attributes,
        bytes: Range<u64>,
        allocated: Allocated,
    ) -> Result<Step<()>, FsError> {
        let report = Operation::ReportWrite {
            inode: attributes.inode,
            truncate_sequence: attributes.layout.truncate_sequence(),
            offset: bytes.start,
            end: bytes.end,
            allocated,
            turn: 0,
        };
        match self.change(caller, report).await? {
            Outcome::Written { attributes, .. } => {
                self.learned(attributes);
                Ok(Step::Done(()))
            }
            Outcome::Conflict { attributes } => Ok(Step::Again(attributes)),
            other => Err(unexpected("report_write", &other)),
        }
    }

    /// Queries storage with the cached attributes, and the minister for current ones, at the same
    /// time.
    async fn seek(
        &self,
        handle: &FileHandle,
        offset: u64,
        hole: bool,
        deadline: Instant,
    ) -> Result<Option<u64>, FsError> {
        let mut backoff = Backoff::new();
        let mut guess = handle.file().known();
        loop {
            let late_data = self.late_data.load(Ordering::Relaxed);
            let asked = self.attributes(&handle.caller, handle.inode());
            let (attributes, found) = match &guess {
                Some(known) => tokio::join!(asked, self.search(known, offset, hole, deadline)),
                None => (asked.await, Err(None)),
            };
            let attributes = attributes?;
            let same = |known: &Attributes| {
                (known.size, &known.layout) == (attributes.size, &attributes.layout)
            };
            let is_early = self.late_data.load(Ordering::Relaxed) != late_data;
            if is_early || guess.as_ref().is_some_and(same) {
                let found = match is_early {
                    // Now storage has the data for which the minister has waited.
                    true => self.search(&attributes, offset, hole, deadline).await,
                    false => found,
                };
                match found {
                    Ok(found) => return Ok(found),
                    Err(Some(error)) => return Err(error),
                    Err(None) => {
                        self.forget_cached(handle.inode());
                        self.wait(&mut backoff).await;
                    }
                }
            }
            guess = Some(attributes);
        }
    }

    /// Finds data or a hole in a file as `known`. `None` in the error: see [`as_fs_error`].
    async fn search(
        &self,
        known: &Attributes,
        offset: u64,
        hole: bool,
        deadline: Instant,
    ) -> Result<Option<u64>, Option<FsError>> {
        let size = known.size;
        if offset >= size {
            return Ok(None);
        }
        let Some(place) = place(known, deadline) else {
            // An inline file has no holes.
            return Ok(Some(if hole { size } else { offset }));
        };
        let found = self.data.seek(&place, offset..size, hole).await.map_err(as_fs_error)?;
        Ok(found.or(hole.then_some(size)))
    }

    /// Copies data from chunks into a file that is chunked, or is moved out here.
    async fn copy_chunks(
        &self,
        origin: &Origin,
        target: &FileHandle,
        to: u64,
        length: u64,
    ) -> Result<Step<u64>, FsError> {
        let (caller, deadline) = (&target.caller, origin.place.deadline);
        let mut attributes = self.attributes(caller, target.inode()).await?;
        if attributes.layout == Layout::Inline {
            attributes = self.move_out(caller, target.inode(), None, deadline).await?;
        }
        if to > attributes.size {
            match self.extend(caller, &attributes, to).await? {
                Step::Again(extended) => attributes = self.learned(extended),
                Step::Done(()) | Step::Conflict => return Ok(Step::Conflict),
            }
        }
        let Some(place) = place(&attributes, deadline) else { return Ok(Step::Conflict) };
        let changing = self.begin_data_change(target.inode(), to..to + length).await?;
        let copied = self.copy_extents(origin, (&place, &changing, target.locks()), to, length);
        let copied = copied.await;
        let (copied, allocated) = match copied {
            Ok(copied) => copied,
            Err(failure) => return as_fs_error(failure).map_or(Ok(Step::Conflict), Err),
        };
        match self.report(caller, &attributes, to..to + copied, allocated).await? {
            Step::Done(()) => Ok(Step::Done(copied)),
            Step::Again(attributes) => Ok(Step::Again(attributes)),
            Step::Conflict => Ok(Step::Conflict),
        }
    }

    /// Copies data and punches holes. Returns the number of copied bytes, and the allocated bytes
    /// of the chunks.
    async fn copy_extents(
        &self,
        origin: &Origin,
        (place, changing, locks): (&Place, &DataChange<'_>, LockScope),
        to: u64,
        length: u64,
    ) -> Result<(u64, Allocated), DataFailure> {
        let wanted = origin.offset..origin.offset + length;
        let (extents, end) = self.extents(&origin.place, wanted).await?;
        let moved = |offset: u64| offset - origin.offset + to;
        let mut allocated = BTreeMap::new();
        // Holes first: for a chunk with both, the replies to the copies count.
        let holes = gaps(&extents, origin.offset..end);
        let punch = |hole: Range<u64>| {
            let hole = moved(hole.start)..moved(hole.end);
            let punch = move || self.data.space(place, hole.clone(), SpaceChange::Punch);
            changing.attempt(locks, punch)
        };
        let count = |told: Allocated| {
            for (chunk, bytes) in told {
                let least = allocated.entry(chunk).or_insert(bytes);
                *least = bytes.min(*least);
            }
        };
        all(holes.into_iter().map(punch), EXTENTS_AT_ONCE, count).await?;
        let copy = |extent: Range<u64>| {
            let source = CopySource {
                inode: origin.place.inode,
                offset: extent.start,
                chunk_bytes: origin.place.chunk_bytes,
                truncates: origin.place.truncates.clone(),
            };
            let extent = moved(extent.start)..moved(extent.end);
            let copy = move || self.data.copy(place, extent.clone(), source.clone());
            changing.attempt(locks, copy)
        };
        let mut written = BTreeMap::new();
        let count = |told: Allocated| {
            for (chunk, bytes) in told {
                let most = written.entry(chunk).or_insert(bytes);
                *most = bytes.max(*most);
            }
        };
        all(extents.into_iter().map(copy), EXTENTS_AT_ONCE, count).await?;
        allocated.extend(written);
        Ok((end - origin.offset, allocated.into_iter().collect()))
    }

    /// Returns the data extents of a range, and the end of the searched part. If there are many
    /// extents, that is not the end of the range.
    async fn extents(
        &self,
        place: &Place,
        bytes: Range<u64>,
    ) -> Result<(Vec<Range<u64>>, u64), DataFailure> {
        let mut extents = Vec::new();
        let mut at = bytes.start;
        while let Some(data) = self.data.seek(place, at..bytes.end, false).await? {
            let hole = self.data.seek(place, data..bytes.end, true).await?;
            at = hole.unwrap_or(bytes.end);
            extents.push(data..at);
            if extents.len() >= COPY_EXTENTS_MAX {
                return Ok((extents, at));
            }
            if at >= bytes.end {
                break;
            }
        }
        Ok((extents, bytes.end))
    }
}

/// Returns the parameters for data calls, or `None` if the file is not chunked.
fn place(attributes: &Attributes, deadline: Instant) -> Option<Place> {
    let inode = attributes.inode;
    match attributes.layout.clone() {
        Layout::Chunked { chunk_bytes, truncates } => {
            Some(Place { inode, chunk_bytes, truncates, deadline })
        }
        Layout::None | Layout::Inline => None,
    }
}

/// Returns the gaps between the extents of a range.
fn gaps(extents: &[Range<u64>], bytes: Range<u64>) -> Vec<Range<u64>> {
    let mut gaps = Vec::new();
    let mut at = bytes.start;
    for extent in extents {
        gaps.push(at..extent.start);
        at = extent.end;
    }
    gaps.push(at..bytes.end);
    gaps.retain(|gap| !gap.is_empty());
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_no_data_is_a_gap() {
        let all = 5..9;
        assert_eq!(gaps(&[], all.clone()), std::slice::from_ref(&all));
        assert_eq!(gaps(std::slice::from_ref(&all), all.clone()), []);
        assert_eq!(gaps(&[6..7, 8..9], 5..12), [5..6, 7..8, 9..12]);
    }
}
