//! Writes only the changed bytes of mapped pages, so that what other clients have written between them stays.
//!
//! A page of small integers has a thousand runs of changed bytes: too many to send one by one. So runs are joined
//! into *spans*, whose gaps are filled with what storage has at that moment.
//!
//! # Invariants
//!
//! No other merge comes between the read of a span and its write. Either this client has the file for itself, and its
//! recalls wait for [`OpenFile::merging`], or it holds the file's append turn.
//!
//! # Failure modes
//!
//! An ordinary write takes no turn. If another client makes one into a filled gap at that moment, it is lost.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::future::join_all;
use ministry_types::limits::LIST_EXTENTS_MAX;
use ministry_types::operations::{Operation, Outcome, WriteAt};
use ministry_types::{Attributes, Caller, FsError};
use ministry_wire::minister::AppendTurn;
use tokio::time::Instant;

use super::chunk_change::{Allocated, ChunkChange, Chunks, Growth, Reported};
use super::direct::TRIES_WITHOUT_WAIT;
use super::flush::lists;
use super::move_out::Mover;
use super::route::WRITES_AT_ONCE;
use crate::cluster::retry::Backoff;
use crate::files::lock_book::LockScope;
use crate::files::open_files::OpenFile;
use crate::metadata::{Metadata, unexpected};
use crate::pending::write_rights::WHOLE_FILE;
use crate::storage::data_path::DataFailure;
use crate::storage::file_data::{FileData, Place, as_fs_error};

/// Longest gap that is filled in a file that others may write.
const SHARED_GAP_BYTES_MAX: usize = 255;
/// Number of spans that are written in one turn, which has a time limit.
const SPANS_PER_TURN: usize = WRITES_AT_ONCE * LIST_EXTENTS_MAX;

/// Pages with their changed bytes.
pub(super) struct Patch<'a> {
    pub file: &'a OpenFile,
    pub caller: &'a Caller,
    pub offset: u64,
    pub pages: Bytes,
    /// The ascending ranges of `pages` that are still to be written.
    pub runs: Vec<Range<usize>>,
    pub locks: LockScope,
    pub deadline: Instant,
}

impl Patch<'_> {
    /// Drops the changes behind the end of the file.
    fn cut_to(&mut self, size: u64) {
        let end = usize::try_from(size.saturating_sub(self.offset)).unwrap_or(usize::MAX);
        self.runs.retain_mut(|run| {
            run.end = run.end.min(end);
            run.start < run.end
        });
    }

    /// Returns the bytes of the file from the first to the last of some runs, at least one.
    fn extent(&self, runs: &[Range<usize>]) -> Range<u64> {
        self.offset + runs[0].start as u64..self.offset + runs[runs.len() - 1].end as u64
    }
}

/// Writes patches.
pub(super) struct Merger {
    pub metadata: Arc<Metadata>,
    pub chunks: Arc<Chunks>,
    pub mover: Arc<Mover>,
    pub data: Arc<dyn FileData>,
}

impl Merger {
    /// Writes all runs. Each step below returns how many it has written: 0 after a conflict.
    pub async fn write(&self, mut patch: Patch<'_>) -> Result<(), FsError> {
        let (mut backoff, mut conflicts) = (Backoff::new(), 0);
        while !patch.runs.is_empty() {
            let found = self.metadata.attributes(patch.caller, patch.file.inode).await?;
            patch.cut_to(found.size);
            let written = if patch.runs.is_empty() {
                break;
            } else if !found.layout.is_chunked() {
                self.write_inline(&patch).await?
            } else if let Some(written) = self.write_alone(&patch, found).await? {
                written
            } else {
                self.write_in_turn(&patch).await?
            };
            patch.runs.drain(..written);
            if written == 0 {
                self.metadata.forget_cached(patch.file.inode);
                conflicts += 1;
                if conflicts >= TRIES_WITHOUT_WAIT {
                    self.metadata.wait(&mut backoff).await;
                }
            }
        }
        Ok(())
    }

    /// An inline file has no turns, so each run takes a message. With many runs, the file is moved out instead.
    async fn write_inline(&self, patch: &Patch<'_>) -> Result<usize, FsError> {
        let &Patch { file: &OpenFile { inode, .. }, caller, deadline, .. } = patch;
        let _locked = patch.file.write_lock.whole().await;
        let few = if patch.runs.len() <= LIST_EXTENTS_MAX { &patch.runs[..] } else { &[] };
        let mut written = 0;
        for run in few {
            let at = WriteAt::Within(patch.offset + run.start as u64);
            let write = Operation::WriteInline { inode, at, data: patch.pages.slice(run.clone()) };
            match self.metadata.change(caller, write).await? {
                Outcome::Written { attributes, .. } => self.metadata.learned(attributes),
                Outcome::NotInline { .. } => break,
                other => return Err(unexpected("write_inline", &other)),
            };
            written += 1;
        }
        if written < patch.runs.len() {
            self.mover.move_out(caller, inode, None, deadline).await?;
        }
        Ok(written)
    }

    /// Writes one span. `None`: the client does not have the file for itself.
    async fn write_alone(
        &self,
        patch: &Patch<'_>,
        found: Attributes,
    ) -> Result<Option<usize>, FsError> {
        let (sessions, file) = (&self.metadata.sessions, patch.file);
        let bytes = patch.extent(&patch.runs);
        let _locked = file.write_lock.range(bytes.clone()).await;
        // The change removes the bytes from the cache. They stay valid if nobody else could write in between.
        let before = sessions.alone_since(file.inode, &WHOLE_FILE);
        let sequence = found.layout.truncate_sequence();
        let is_leased = sessions.open_session_of(file.inode).is_some_and(|session| {
            !sessions.lease_left(&session, file.inode).is_zero()
                && sessions.data_cache.allows_in(session.ministry, file.inode)
        });
        let cached =
            is_leased.then(|| sessions.data_cache.read(file.inode, sequence, bytes)).flatten();
        let Some(change) = self.begin(patch, found).await? else { return Ok(Some(0)) };
        let merging = file.merging.read().await;
        let alone = sessions.alone_since(file.inode, &WHOLE_FILE);
        file.begins_write(alone);
        let session = sessions.open_session_of(file.inode);
        if alone.is_none() && !session.is_some_and(|session| session.journal.owns(file.inode)) {
            return Ok(None);
        }
        let cached = cached.filter(|_| alone == before);
        let stored = self.store(patch, &change, &[&patch.runs], cached).await;
        // The report can wait for a recall.
        drop(merging);
        self.report(patch, change, stored, Growth::None).await.map(Some)
    }

    async fn write_in_turn(&self, patch: &Patch<'_>) -> Result<usize, FsError> {
        let _locked = patch.file.write_lock.whole().await;
        let AppendTurn { turn, reign, attributes } =
            self.metadata.append_turn(patch.file.inode).await?;
        let write = async {
            let change = self.begin(patch, self.metadata.learned(attributes)).await?;
            let Some(change) = change.filter(|change| change.uses_turn(reign)) else {
                return Ok(0);
            };
            let stored = self.store(patch, &change, &shared_spans(&patch.runs), None).await;
            self.report(patch, change, stored, Growth::InTurn(turn)).await
        };
        let written = write.await;
        if !matches!(written, Ok(1..)) {
            self.metadata.end_turn(patch.file.inode, turn).await;
        }
        written
    }

    async fn begin(
        &self,
        patch: &Patch<'_>,
        found: Attributes,
    ) -> Result<Option<ChunkChange<'_>>, FsError> {
        let bytes = patch.extent(&patch.runs);
        match Place::of(found.inode, found.layout, patch.deadline) {
            Some(place) if bytes.end <= found.size => {
                self.chunks.begin(place, patch.locks, bytes).await
            }
            _ => Ok(None),
        }
    }

    /// Writes the first spans of a patch to storage. `cached`: the present bytes of their extent.
    async fn store(
        &self,
        patch: &Patch<'_>,
        change: &ChunkChange<'_>,
        spans: &[&[Range<usize>]],
        cached: Option<Bytes>,
    ) -> Result<Stored, DataFailure> {
        let runs = &patch.runs[..spans.iter().map(|span| span.len()).sum()];
        let (Range { start, end }, first) = (patch.extent(runs), runs[0].start);
        let mut merged = patch.pages.slice(first..);
        if spans.len() < runs.len() {
            let mut present = BytesMut::from(match cached {
                Some(cached) => cached,
                None => self.data.read(change.place(), start, end - start).await?,
            });
            present.resize((end - start) as usize, 0);
            for run in runs {
                present[run.start - first..run.end - first]
                    .copy_from_slice(&patch.pages[run.clone()]);
            }
            merged = present.freeze();
        }
        let parts: Vec<(u64, Bytes)> = spans
            .iter()
            .map(|span| patch.extent(span))
            .map(|at| {
                (at.start, merged.slice((at.start - start) as usize..(at.end - start) as usize))
            })
            .collect();
        let write = async |list: Range<usize>| match &parts[list] {
            [(offset, data)] => change.write(*offset, data).await,
            list => change.write_list(list).await,
        };
        let lists = lists(&parts, change.place().chunk_bytes);
        let mut allocated = Allocated::new();
        for result in join_all(lists.into_iter().map(write)).await {
            allocated.extend(result?);
        }
        // The report keeps the last number of each chunk.
        allocated.sort_unstable();
        Ok(Stored { runs: runs.len(), parts, allocated })
    }

    async fn report(
        &self,
        patch: &Patch<'_>,
        change: ChunkChange<'_>,
        stored: Result<Stored, DataFailure>,
        growth: Growth,
    ) -> Result<usize, FsError> {
        let Stored { runs, parts, allocated } = match stored {
            Ok(stored) => stored,
            Err(failure) => return as_fs_error(failure).map_or(Ok(0), Err),
        };
        let (batch, bytes) = (patch.file.reports(), patch.extent(&patch.runs[..runs]));
        let reported = change.report_with(&batch, patch.caller, bytes, allocated, growth).await?;
        let Reported::Accepted(_) = reported else { return Ok(0) };
        if let [(offset, data)] = &parts[..] {
            change.finish([(*offset, data)]);
        }
        Ok(runs)
    }
}

/// Spans that storage has.
struct Stored {
    /// Number of runs in them.
    runs: usize,
    parts: Vec<(u64, Bytes)>,
    allocated: Allocated,
}

/// Groups the first runs into the spans of one turn.
fn shared_spans(runs: &[Range<usize>]) -> Vec<&[Range<usize>]> {
    let gap = if runs.len() <= LIST_EXTENTS_MAX { 0 } else { SHARED_GAP_BYTES_MAX };
    runs.chunk_by(|one, next| next.start - one.end <= gap).take(SPANS_PER_TURN).collect()
}
