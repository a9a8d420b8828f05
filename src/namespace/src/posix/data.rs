//! File content: inline data, sizes, truncations, and reports of writes to chunks.
//!
//! `apply` calls this for writes, and `attributes` for a new size. Permissions were checked at
//! `open`.
//!
//! # Invariants
//!
//! The content record of an inline file has the size of the file. Only [`crate::sessions::staging`] and [`WriteAt::Young`] make it
//! larger than the limit; such a file is moved to chunks before any other write. Each change of a chunked file's
//! size adds a truncate mark. The mark is at the new end if the file shrinks, and at the old end if
//! it grows: data behind the old end that was never reported must not appear. A file with
//! unconfirmed truncate marks has an entry in an index. `allocated_bytes` is the sum of the file's
//! allocation records.

use std::ops::{ControlFlow, Range};

use ministry_types::format::FeatureLevel;
use ministry_types::kv::KvError;
use ministry_types::limits::{
    BLOCK_BYTES, CHUNK_BYTES, FILE_BYTES_MAX, INLINE_BYTES_MAX, TRUNCATE_MARKS_MAX,
    YOUNG_FILE_BYTES_MAX,
};
use ministry_types::operations::{Outcome, WriteAt, move_out_mark};
use ministry_types::shadows::{NOTICE_SIZE, Shadow};
use ministry_types::{
    Attributes, ChunkNumber, FileKind, FsError, InodeId, Layout, SpaceChange, Timestamp,
    TruncateMark,
};

use crate::posix::permissions;
use crate::state::records::{Fault, InodeRecord, Ruled, Work, read_value};

/// Up to this number, records are deleted one by one. More are deleted as a range.
const SINGLE_DELETES_MAX: usize = 16;

/// The result of a change of size.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resized {
    /// The record has the new size.
    Done,
    /// The client must first move the content to chunks. Nothing has changed.
    NotInline,
}

/// The origin of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteOrigin {
    /// A client makes the write now. The reply may ask it to retry in another way.
    Client,
    /// An earlier minister acknowledged the write.
    EarlierMinister,
}

/// A client's report of a write to chunks.
pub(crate) struct Report<'a> {
    pub(crate) truncate_sequence: u64,
    pub(crate) offset: u64,
    pub(crate) end: u64,
    pub(crate) allocated: &'a [(ChunkNumber, u64)],
    pub(crate) origin: WriteOrigin,
}

/// A client's report that it has moved the content of an inline file to a chunk.
pub(crate) struct MovedOut {
    pub(crate) mtime: Timestamp,
    pub(crate) ctime: Timestamp,
    pub(crate) chunk_bytes: u64,
    pub(crate) allocated_bytes: u64,
}

/// Checks that the inode is a regular file.
pub(crate) fn check_has_bytes(of: &Attributes) -> Result<(), FsError> {
    match of.kind {
        FileKind::Regular => Ok(()),
        FileKind::Directory => Err(FsError::IsDirectory),
        _ => Err(FsError::Invalid),
    }
}

impl Work<'_> {
    /// Changes the size of a regular file. The caller writes the record.
    pub(crate) fn resize(&mut self, record: &mut InodeRecord, size: u64) -> Ruled<Resized> {
        if record.attributes.layout == Layout::Inline {
            return self.resize_inline(record, size);
        }
        let old = record.attributes.size;
        if size != old {
            self.begin_shadow(record)?;
            if size < old {
                self.announce_cut(record, size)?;
            }
            self.add_mark(record, size.min(old))?;
        }
        if size < old {
            self.cut_allocations(record, size)?;
        }
        record.attributes.size = size;
        record.data_end = record.data_end.max(size);
        Ok(Resized::Done)
    }

    /// Adds a notice if a cut removes bytes that a snapshot can need. It takes no place that the cut needs in the list.
    fn announce_cut(&mut self, record: &mut InodeRecord, size: u64) -> Ruled<()> {
        let marks = record.attributes.layout.marks();
        if Shadow::current(marks).is_some_and(|shadow| size < shadow.end)
            && marks.len() < TRUNCATE_MARKS_MAX / 2
            && self.records().level()? >= FeatureLevel::FREEING_CUTS
        {
            self.add_mark(record, NOTICE_SIZE)?;
        }
        Ok(())
    }

    fn resize_inline(&mut self, record: &mut InodeRecord, size: u64) -> Ruled<Resized> {
        if let Ok(length) = usize::try_from(size)
            && length <= INLINE_BYTES_MAX
        {
            let mut content = self.inline_content(record)?;
            content.resize(length, 0);
            self.set_inline_content(record, content);
            return Ok(Resized::Done);
        }
        if record.attributes.size > 0 {
            return Ok(Resized::NotInline);
        }
        // There is no content to move. But an earlier move that was given up may have left data in
        // chunks, under a mark from a `ctime` that was lost with its minister. The first mark uses
        // the present time, so it removes all such data.
        let newest = self.rules.first_mark_time(record.attributes.ctime, self.time);
        let sequence = next_sequence(move_out_mark(newest).sequence)?;
        self.lay_out(record, CHUNK_BYTES, TruncateMark { sequence, size: 0 });
        record.attributes.size = size;
        record.attributes.allocated_bytes = 0;
        record.data_end = size;
        Ok(Resized::Done)
    }

    pub(crate) fn inline_content(&self, record: &InodeRecord) -> Ruled<Vec<u8>> {
        let inode = record.attributes.inode;
        let content = self.records().content(inode)?;
        if content.len() as u64 != record.attributes.size {
            let damage = format!("inode {inode} has inline content of the wrong size");
            return Err(Fault::Kv(KvError(damage)));
        }
        Ok(content)
    }

    fn set_inline_content(&mut self, record: &mut InodeRecord, content: Vec<u8>) {
        assert!(content.len() <= YOUNG_FILE_BYTES_MAX, "the caller checks the limit");
        record.attributes.size = content.len() as u64;
        record.attributes.allocated_bytes = record.attributes.size;
        self.write_content(record.attributes.inode, content);
    }

    fn lay_out(&mut self, record: &mut InodeRecord, chunk_bytes: u64, mark: TruncateMark) {
        record.attributes.layout = Layout::Chunked { chunk_bytes, truncates: vec![mark] };
        record.cuts_confirmed = 0;
        self.state.put(self.keys.truncated(record.attributes.inode), Vec::new());
    }

    /// Adds a truncate mark.
    pub(crate) fn add_mark(&mut self, record: &mut InodeRecord, size: u64) -> Ruled<()> {
        let confirmed = record.cuts_confirmed;
        let newest = record.attributes.layout.truncate_sequence();
        let Layout::Chunked { truncates, .. } = &mut record.attributes.layout else {
            return Err(FsError::Invalid.into());
        };
        drop_confirmed(truncates, confirmed);
        if truncates.len() >= TRUNCATE_MARKS_MAX {
            return Err(FsError::Overloaded.into());
        }
        truncates.push(TruncateMark { sequence: next_sequence(newest)?, size });
        self.state.put(self.keys.truncated(record.attributes.inode), Vec::new());
        Ok(())
    }

    /// Records that storage has applied the truncate marks up to `sequence`.
    pub(crate) fn confirm_cuts(&mut self, inode: InodeId, sequence: u64) -> Ruled<()> {
        let Some(mut record) = self.records().inode_here(inode)? else {
            return Ok(());
        };
        let newest = record.attributes.layout.truncate_sequence();
        let Layout::Chunked { truncates, .. } = &mut record.attributes.layout else {
            return Ok(());
        };
        record.cuts_confirmed = record.cuts_confirmed.max(sequence.min(newest));
        let confirmed = record.cuts_confirmed;
        let last = truncates.last().copied();
        drop_confirmed(truncates, confirmed);
        if truncates.last().copied() != last {
            truncates.extend(last);
        }
        if confirmed == newest {
            self.state.delete(self.keys.truncated(inode));
        }
        self.write_inode(&record);
        Ok(())
    }

    /// Adds a truncate mark, so that storage rejects earlier requests. It cuts at the present end, unless the holder of a lock may
    /// still report writes behind that.
    pub(crate) fn fence(&mut self, inode: InodeId) -> Ruled<()> {
        let Some(mut record) = self.records().inode_here(inode)? else { return Ok(()) };
        if !record.attributes.layout.is_chunked() {
            return Ok(());
        }
        let (records, mut size) = (self.records(), record.attributes.size);
        if records.level()? >= FeatureLevel::OUTAGES {
            for lock in records.locks(inode)?.held {
                size = if records.is_late(lock.holder.session)? { FILE_BYTES_MAX } else { size };
            }
        }
        self.add_mark(&mut record, size)?;
        self.write_inode(&record);
        Ok(())
    }

    /// Gives the fence that a file has just got a higher sequence.
    pub(crate) fn renumber_fence(
        &mut self,
        inode: InodeId,
        raise: impl FnOnce(u64) -> u64,
    ) -> Ruled<()> {
        let Some(mut record) = self.records().inode_here(inode)? else { return Ok(()) };
        if let Layout::Chunked { truncates, .. } = &mut record.attributes.layout
            && let Some(fence) = truncates.last_mut()
        {
            fence.sequence = raise(fence.sequence);
            self.write_inode(&record);
        }
        Ok(())
    }

    /// Returns whether a truncation may have removed the bytes of a report.
    fn is_cut_since(&self, layout: &Layout, report: &Report<'_>) -> Result<bool, KvError> {
        let spares = |last: &TruncateMark| {
            last.size == FILE_BYTES_MAX
                && last.sequence.checked_sub(1) == Some(report.truncate_sequence)
        };
        let is_spared = report.origin == WriteOrigin::EarlierMinister
            && matches!(layout, Layout::Chunked { truncates, .. } if truncates.last().is_some_and(spares))
            && self.records().level()? >= FeatureLevel::OUTAGES;
        Ok(report.truncate_sequence != layout.truncate_sequence() && !is_spared)
    }

    /// Removes the allocation records behind a truncation.
    fn cut_allocations(&mut self, record: &mut InodeRecord, size: u64) -> Ruled<()> {
        let Layout::Chunked { chunk_bytes, .. } = record.attributes.layout else {
            return Ok(());
        };
        let inode = record.attributes.inode;
        let gone = self.allocations_from(inode, size.div_ceil(chunk_bytes));
        let freed = self.remove_allocations(&gone)?;
        let total = &mut record.attributes.allocated_bytes;
        *total = total.saturating_sub(freed);
        let rest = size % chunk_bytes;
        if rest > 0 {
            let key = self.keys.allocation(inode, size / chunk_bytes);
            let before = self.records().read::<u64>(&key)?.unwrap_or(0);
            let after = before.min(rest.next_multiple_of(BLOCK_BYTES as u64));
            if after < before {
                self.write(key, &after);
                *total = total.saturating_sub(before - after);
            }
        }
        Ok(())
    }

    fn allocations_from(&self, inode: InodeId, chunk: ChunkNumber) -> (Vec<u8>, Vec<u8>) {
        (self.keys.allocation(inode, chunk), self.keys.allocation(inode, u64::MAX))
    }

    /// Removes all allocation records of a file.
    pub(crate) fn clear_allocations(&mut self, inode: InodeId) -> Ruled<()> {
        let all = self.allocations_from(inode, 0);
        self.remove_allocations(&all)?;
        Ok(())
    }

    /// Removes allocation records and returns the sum of their bytes.
    fn remove_allocations(&mut self, range: &(Vec<u8>, Vec<u8>)) -> Ruled<u64> {
        let mut freed = 0u64;
        let mut keys = Vec::new();
        self.records().each(range, |key, value| {
            freed = freed.saturating_add(read_value::<u64>(key, value)?);
            if keys.len() <= SINGLE_DELETES_MAX {
                keys.push(key.to_vec());
            }
            Ok(ControlFlow::Continue(()))
        })?;
        // A range deletion slows down later reads of neighbouring keys. Use it only for many
        // records.
        if keys.len() > SINGLE_DELETES_MAX {
            self.state.delete_range(&range.0, &range.1);
        } else {
            keys.into_iter().for_each(|key| self.state.delete(key));
        }
        Ok(freed)
    }

    /// Writes into an inline file.
    pub(crate) fn write_inline(
        &mut self,
        inode: InodeId,
        at: WriteAt,
        data: &[u8],
    ) -> Ruled<Outcome> {
        let mut record = self.records().inode(inode)?;
        check_has_bytes(&record.attributes)?;
        let size = record.attributes.size;
        let (offset, data) = match at {
            WriteAt::Offset(offset) | WriteAt::Young(offset) => (offset, data),
            WriteAt::End => (size, data),
            WriteAt::Within(offset) => {
                let room = usize::try_from(size.saturating_sub(offset)).unwrap_or(usize::MAX);
                (offset, &data[..data.len().min(room)])
            }
        };
        let end = offset.checked_add(data.len() as u64).filter(|end| *end <= FILE_BYTES_MAX);
        let end = end.ok_or(FsError::FileTooLarge)?;
        if record.attributes.layout != Layout::Inline {
            return Ok(Outcome::NotInline { attributes: record.attributes });
        }
        if data.is_empty() {
            return Ok(Outcome::Written { offset, attributes: record.attributes });
        }
        let (Ok(from), Ok(to)) = (usize::try_from(offset), usize::try_from(end)) else {
            return Err(FsError::FileTooLarge.into());
        };
        let is_young = matches!(at, WriteAt::Young(_));
        let limit = if is_young { YOUNG_FILE_BYTES_MAX } else { INLINE_BYTES_MAX };
        if end.max(size) > limit as u64 {
            return Ok(Outcome::NotInline { attributes: record.attributes });
        }
        let mut content = self.inline_content(&record)?;
        content.resize(content.len().max(to), 0);
        content[from..to].copy_from_slice(data);
        self.set_inline_content(&mut record, content);
        self.after_write(&mut record)?;
        Ok(Outcome::Written { offset, attributes: record.attributes })
    }

    /// Changes the space of an inline file. No space is reserved behind its end.
    pub(crate) fn space_inline(
        &mut self,
        inode: InodeId,
        range: Range<u64>,
        change: SpaceChange,
        keep_size: bool,
    ) -> Ruled<Outcome> {
        let mut record = self.records().inode(inode)?;
        check_has_bytes(&record.attributes)?;
        if range.is_empty() || (change == SpaceChange::Punch && !keep_size) {
            return Err(FsError::Invalid.into());
        }
        if range.end > FILE_BYTES_MAX {
            return Err(FsError::FileTooLarge.into());
        }
        let size = record.attributes.size;
        let new_size = if keep_size { size } else { size.max(range.end) };
        let fits = usize::try_from(new_size).is_ok_and(|size| size <= INLINE_BYTES_MAX);
        if keep_size && range.start >= size && record.attributes.layout != Layout::Inline {
            // Nothing is reserved behind the end, but the request still changes the times.
            self.after_write(&mut record)?;
            return Ok(Outcome::Written { offset: range.start, attributes: record.attributes });
        }
        if record.attributes.layout != Layout::Inline || !fits {
            return Ok(Outcome::NotInline { attributes: record.attributes });
        }
        let mut content = self.inline_content(&record)?;
        content.resize(new_size as usize, 0);
        if change != SpaceChange::Allocate {
            let from = range.start.min(new_size) as usize;
            let to = range.end.min(new_size) as usize;
            content[from..to].fill(0);
        }
        self.set_inline_content(&mut record, content);
        self.after_write(&mut record)?;
        Ok(Outcome::Written { offset: range.start, attributes: record.attributes })
    }

    /// Updates times and permission bits after a write, and writes the record.
    pub(crate) fn after_write(&mut self, record: &mut InodeRecord) -> Ruled<()> {
        if permissions::strip_after_write(self.caller, record) {
            self.drop_capability(record)?;
        }
        self.touch_content(record)?;
        self.note_change(record);
        self.write_inode(record);
        Ok(())
    }

    /// Advances only `ctime`, so that the next move to chunks gets a newer mark.
    pub(crate) fn renew_mark(&mut self, inode: InodeId) -> Ruled<Outcome> {
        let mut record = self.records().inode(inode)?;
        check_has_bytes(&record.attributes)?;
        if record.attributes.layout == Layout::Inline {
            record.touch(self.time);
            self.write_inode(&record);
        }
        Ok(Outcome::Attributes(record.attributes))
    }

    /// Records that storage may get a copy of an inline file's content.
    pub(crate) fn announce_move(&mut self, inode: InodeId) -> Ruled<Outcome> {
        let mut record = self.records().inode(inode)?;
        check_has_bytes(&record.attributes)?;
        if record.attributes.layout == Layout::Inline {
            record.data_end = record.data_end.max(INLINE_BYTES_MAX as u64);
            self.write_inode(&record);
        }
        Ok(Outcome::Attributes(record.attributes))
    }

    /// Turns an inline file into a chunked one, after storage has its content. The times stay,
    /// because the content does.
    pub(crate) fn move_out(&mut self, inode: InodeId, moved: &MovedOut) -> Ruled<Outcome> {
        let mut record = self.records().inode(inode)?;
        let of = &record.attributes;
        check_has_bytes(of)?;
        let unchanged = (of.mtime, of.ctime) == (moved.mtime, moved.ctime);
        if of.layout != Layout::Inline || !unchanged {
            return Ok(Outcome::Conflict { attributes: record.attributes });
        }
        let holds_content = moved.chunk_bytes >= of.size.max(INLINE_BYTES_MAX as u64);
        if !moved.chunk_bytes.is_power_of_two() || !holds_content {
            return Err(FsError::Invalid.into());
        }
        let size = of.size;
        // Above the marks of this move and of every move that was lost: see `resize_inline`.
        let newest = self.rules.first_mark_time(of.ctime, self.time);
        let sequence = next_sequence(move_out_mark(newest).sequence)?;
        let allocated = moved.allocated_bytes.min(size.next_multiple_of(BLOCK_BYTES as u64));
        self.lay_out(&mut record, moved.chunk_bytes, TruncateMark { sequence, size });
        self.state.delete(self.keys.content(inode));
        if allocated > 0 {
            self.write(self.keys.allocation(inode, 0), &allocated);
        }
        record.attributes.allocated_bytes = allocated;
        record.data_end = size;
        self.write_inode(&record);
        Ok(Outcome::Attributes(record.attributes))
    }

    /// Applies a client's report of a write that every in-sync replica has.
    pub(crate) fn report_write(&mut self, inode: InodeId, report: &Report<'_>) -> Ruled<Outcome> {
        let mut record = self.records().inode(inode)?;
        check_has_bytes(&record.attributes)?;
        if report.end < report.offset {
            return Err(FsError::Invalid.into());
        }
        if report.end > FILE_BYTES_MAX {
            return Err(FsError::FileTooLarge.into());
        }
        let cut_since = self.is_cut_since(&record.attributes.layout, report)?;
        let Layout::Chunked { chunk_bytes, .. } = record.attributes.layout else {
            return Ok(Outcome::Conflict { attributes: record.attributes });
        };
        // An earlier minister acknowledged the write that fills the gap, and its client is gone.
        // The bytes are in storage and belong to the file.
        let may_leave_gap = report.origin == WriteOrigin::EarlierMinister;
        if cut_since || (report.offset > record.attributes.size && !may_leave_gap) {
            return Ok(Outcome::Conflict { attributes: record.attributes });
        }
        if report.end == report.offset {
            let attributes = record.attributes;
            return Ok(Outcome::Written { offset: report.offset, attributes });
        }
        let written = report.offset / chunk_bytes..=(report.end - 1) / chunk_bytes;
        if !report.allocated.iter().all(|(chunk, _)| written.contains(chunk)) {
            return Err(FsError::Invalid.into());
        }
        for (chunk, bytes) in report.allocated {
            self.set_allocation(&mut record, *chunk, (*bytes).min(chunk_bytes))?;
        }
        record.attributes.size = record.attributes.size.max(report.end);
        record.data_end = record.data_end.max(report.end);
        self.after_write(&mut record)?;
        Ok(Outcome::Written { offset: report.offset, attributes: record.attributes })
    }

    fn set_allocation(
        &mut self,
        record: &mut InodeRecord,
        chunk: ChunkNumber,
        bytes: u64,
    ) -> Ruled<()> {
        let key = self.keys.allocation(record.attributes.inode, chunk);
        let before = self.records().read::<u64>(&key)?.unwrap_or(0);
        if bytes != before {
            self.write(key, &bytes);
            let total = record.attributes.allocated_bytes.saturating_sub(before);
            record.attributes.allocated_bytes = total.saturating_add(bytes);
        }
        Ok(())
    }

    /// Extends a file to `size`. A file that is at least that long does not change.
    pub(crate) fn extend(&mut self, inode: InodeId, size: u64) -> Ruled<Outcome> {
        let mut record = self.records().inode(inode)?;
        check_has_bytes(&record.attributes)?;
        if size > FILE_BYTES_MAX {
            return Err(FsError::FileTooLarge.into());
        }
        if size <= record.attributes.size {
            return Ok(Outcome::Attributes(record.attributes));
        }
        if self.resize(&mut record, size)? == Resized::NotInline {
            return Ok(Outcome::NotInline { attributes: record.attributes });
        }
        self.after_write(&mut record)?;
        Ok(Outcome::Attributes(record.attributes))
    }
}

/// Returns whether a file is inline although it exceeds the limit for that.
pub(crate) fn is_large_inline(of: &Attributes) -> bool {
    of.layout == Layout::Inline && of.size > INLINE_BYTES_MAX as u64
}

/// Removes confirmed marks, except for that of the shadow into which the next ones save.
fn drop_confirmed(marks: &mut Vec<TruncateMark>, confirmed: u64) {
    let done = marks.partition_point(|mark| mark.sequence <= confirmed);
    let shadow = Shadow::current(&marks[..done]);
    marks.splice(..done, shadow.map(Shadow::mark));
}

/// Returns the sequence of the next truncate mark.
fn next_sequence(sequence: u64) -> Result<u64, FsError> {
    sequence.checked_add(1).ok_or(FsError::Overloaded)
}
