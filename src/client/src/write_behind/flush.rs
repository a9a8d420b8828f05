//! Writes the kept extents of one file to storage.
//!
//! A request costs the nodes much more than a page does. So small extents of one chunk go in one request, a *list
//! write*. This follows the list I/O of PVFS. See `docs/decisions/0037-list-writes.md`.
//!
//! # Invariants
//!
//! A list does not extend its file. The client has the right to write each of its extents, but needs none for the gaps.
//!
//! # Failure modes
//!
//! If a list fails, its extents are written again as ordinary writes. So a damaged block or a full disk costs only the
//! extents that it concerns.

use std::ops::Range;

use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt, stream};
use ministry_types::limits::LIST_EXTENTS_MAX;
use ministry_types::operations::Outcome;
use ministry_types::{Attributes, FsError, Layout, Timestamp, mutant};
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::{Term, WRITES_AT_ONCE};
use crate::calls::ClientInner;
use crate::data_path::{DataFailure, WRITE_PIECE_BYTES};
use crate::file_data::{Place, as_fs_error};
use crate::locks::LockScope;
use crate::open_files::FileHandle;
use crate::reports::Report;
use crate::write::Write;

/// Number of extents of one file that are written at the same time. A new master compares each of them.
const EXTENTS_AT_ONCE: usize = 4 * LIST_EXTENTS_MAX;

/// Data with its offset in the file.
type Part = (u64, Bytes);

/// One attempt to write kept data.
pub(super) struct Flush<'a> {
    pub core: &'a ClientInner,
    pub handle: &'a FileHandle,
    /// Nothing is written after this term.
    pub term: Term,
    /// Updated with each reply.
    pub ctime: &'a Mutex<Timestamp>,
    pub deadline: Instant,
}

impl Flush<'_> {
    /// Writes ascending parts, at least one. Returns the attributes after one of them, with the final size.
    pub async fn write(&self, parts: &[Part]) -> Result<Attributes, FsError> {
        // The last one first: it extends the file once for all.
        let (last, parts) = parts.split_last().expect("there is something to write");
        let attributes = self.write_one(last).await?;
        let chunk_bytes = match attributes.layout {
            Layout::Chunked { chunk_bytes, .. } => chunk_bytes,
            Layout::Inline | Layout::None => u64::MAX,
        };
        let room = Semaphore::new(EXTENTS_AT_ONCE);
        let write = async |list: Range<usize>| {
            let _room = room.acquire_many(list.len() as u32).await.expect("it stays open");
            self.write_some(&parts[list]).await
        };
        let lists = stream::iter(lists(parts, chunk_bytes));
        let mut results = lists.map(write).buffer_unordered(WRITES_AT_ONCE);
        let mut written = Ok(attributes);
        // All of them, so that `ctime` is the newest one of this client.
        while let Some(result) = results.next().await {
            written = written.and(result);
        }
        written
    }

    /// Writes the parts of a list, together if possible.
    async fn write_some(&self, list: &[Part]) -> Result<Attributes, FsError> {
        if list.len() > 1
            && let Some(written) = self.write_list(list).await
        {
            return written;
        }
        // Concurrently, because one of them may wait for a damaged block.
        let written = join_all(list.iter().map(|part| self.write_one(part))).await;
        written.into_iter().reduce(Result::and).expect("a list is not empty")
    }

    async fn write_one(&self, (offset, data): &Part) -> Result<Attributes, FsError> {
        let write = Write {
            file: self.handle.file(),
            caller: &self.handle.caller,
            offset: Some(*offset),
            data: data.clone(),
            within: false,
            locks: self.locks(),
            term: Some(self.term),
            deadline: self.deadline,
        };
        let attributes = self.core.write(write).await?;
        self.core.note_own_change(self.term, &attributes, self.ctime);
        Ok(attributes)
    }

    /// Writes and reports a list. `None`: its extents must be written separately. Storage may have any of them.
    async fn write_list(&self, list: &[Part]) -> Option<Result<Attributes, FsError>> {
        let &Flush { core, handle, term, ctime, deadline } = self;
        let (file, inode) = (handle.file(), handle.inode());
        let bytes = list.first()?.0..range(list.last()?).end;
        let known = file.known().filter(|known| bytes.end <= known.size)?;
        let truncate_sequence = known.layout.truncate_sequence();
        let Layout::Chunked { chunk_bytes, truncates } = known.layout else { return None };
        let place = Place { inode, chunk_bytes, truncates, deadline };
        let is_in_term = || (core.newest_term(inode) == Some(term)).then_some(());
        is_in_term()?;
        let ranges = list.iter().map(range).collect();
        let changes = core.begin_data_changes(inode, ranges).await.ok()??;
        let change = changes.first()?;
        is_in_term().filter(|()| !change.is_outdated(truncate_sequence))?;
        // From before storage answers, so that it includes every concurrent write.
        let reports = file.reports();
        let attempt = change.attempt(self.locks(), || core.data.write_list(&place, list));
        let allocated = match attempt.await {
            Ok(allocated) => allocated.into_iter().collect(),
            // A further request would meet the deadline, which closes a connection that other files use.
            Err(failure @ DataFailure::TimedOut(_)) => return as_fs_error(failure).map(Err),
            Err(failure) if mutant!("failed-list-loses-its-rest") => {
                return as_fs_error(failure).map(Err);
            }
            Err(_) => return None,
        };
        let caller = handle.caller.clone();
        let report = Report { caller, truncate_sequence, bytes, allocated, turn: 0 };
        let told =
            reports.tell(report, |report| core.change(&handle.caller, report.operation(inode)));
        let Ok(Outcome::Written { attributes, .. }) = told.await else { return None };
        for (mut change, (offset, data)) in changes.into_iter().zip(list) {
            change.written(truncate_sequence, *offset, data);
        }
        metrics::counter!("ministry_client_listed_extents_total").increment(list.len() as u64);
        let attributes = core.learned(attributes);
        core.note_own_change(term, &attributes, ctime);
        Some(Ok(attributes))
    }

    /// Kept data relies on the locks of all open files.
    fn locks(&self) -> LockScope {
        LockScope { inode: self.handle.inode(), handle: None }
    }
}

/// Returns the bytes of the file that a part replaces.
pub(super) fn range((offset, data): &Part) -> Range<u64> {
    *offset..offset + data.len() as u64
}

/// Groups ascending parts into lists, and returns their indices. A part stays alone if it is large or crosses a chunk.
fn lists(parts: &[Part], chunk_bytes: u64) -> Vec<Range<usize>> {
    let mut lists: Vec<Range<usize>> = Vec::new();
    let (mut chunk, mut size) = (0, 0);
    for (index, Range { start, end }) in parts.iter().map(range).enumerate() {
        size += end - start;
        let fits = size <= WRITE_PIECE_BYTES && (end - 1) / chunk_bytes == chunk;
        match lists.last_mut().filter(|list| fits && list.len() < LIST_EXTENTS_MAX) {
            Some(list) => list.end += 1,
            None => {
                lists.push(index..index + 1);
                (chunk, size) = (start / chunk_bytes, end - start);
            }
        }
    }
    lists
}

#[cfg(test)]
mod tests {
    use super::*;

    const CHUNK: u64 = 1 << 20;

    fn lengths(extents: impl IntoIterator<Item = (u64, u64)>) -> Vec<usize> {
        let part = |(offset, length)| (offset, Bytes::from(vec![0; length as usize]));
        let parts: Vec<Part> = extents.into_iter().map(part).collect();
        lists(&parts, CHUNK).iter().map(Range::len).collect()
    }

    #[test]
    fn a_list_is_limited_and_lies_in_one_chunk() {
        let most = LIST_EXTENTS_MAX;
        assert_eq!(lengths((0..=most as u64).map(|number| (2 * number, 1))), [most, 1]);
        assert_eq!(lengths([(0, 1), (CHUNK - 1, 1), (CHUNK, 1), (CHUNK + 5, 1)]), [2, 2]);
        assert_eq!(lengths([(0, 1), (CHUNK - 1, 2), (CHUNK + 5, 1)]), [1, 1, 1]);
        assert_eq!(lengths([(0, 1), (5, WRITE_PIECE_BYTES), (CHUNK - 1, 1)]), [1, 1, 1]);
    }
}
