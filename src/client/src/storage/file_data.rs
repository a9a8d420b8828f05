//! Interface between the file calls and the data path.
//!
//! [`crate::storage::data_path::DataPath`] is the production implementation: streams to the masters of the
//! placement groups. Tests implement the trait with data in memory.
//!
//! # Invariants
//!
//! Data that `write` acknowledged is at every in-sync replica. Data that `sync` acknowledged is on
//! their disks. Every call ends at its deadline, which progress extends for `sync`.

use std::ops::Range;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_types::cold::is_marked;
use ministry_types::{ChunkNumber, FsError, InodeId, Layout, SpaceChange, TruncateMark};
use ministry_wire::data::CopySource;
use tokio::time::Instant;

use crate::cluster::progress::Progress;
use crate::storage::data_path::{DataFailure, DataPath};

/// The file that a data call accesses, with its layout and the deadline.
#[derive(Debug, Clone)]
pub struct Place {
    /// The file.
    pub inode: InodeId,
    /// Size of its chunks.
    pub chunk_bytes: u64,
    /// Truncations that the caller knows and storage has not confirmed.
    pub truncates: Vec<TruncateMark>,
    /// Deadline of the call.
    pub deadline: Instant,
}

impl Place {
    /// Returns `None` if the file is not chunked.
    pub(crate) fn of(inode: InodeId, layout: Layout, deadline: Instant) -> Option<Place> {
        let Layout::Chunked { chunk_bytes, truncates } = layout else { return None };
        Some(Place { inode, chunk_bytes, truncates, deadline })
    }

    /// As [`Layout::truncate_sequence`].
    pub(crate) fn truncate_sequence(&self) -> u64 {
        self.truncates.last().map_or(0, |mark| mark.sequence)
    }
}

/// Reads and writes the chunks of files.
pub trait FileData: Send + Sync + 'static {
    /// Writes data. Returns the allocated bytes of each chunk that was written to.
    fn write<'a>(
        &'a self,
        place: &'a Place,
        offset: u64,
        data: Bytes,
    ) -> BoxFuture<'a, Result<Vec<(ChunkNumber, u64)>, DataFailure>>;

    /// Writes ascending extents of one chunk in one request. Returns as `write`.
    fn write_list<'a>(
        &'a self,
        place: &'a Place,
        list: &'a [(u64, Bytes)],
    ) -> BoxFuture<'a, Result<Vec<(ChunkNumber, u64)>, DataFailure>>;

    /// Writes data, and syncs its chunks unless a disk is slow. Returns whether they are synced.
    fn write_and_sync<'a>(
        &'a self,
        place: &'a Place,
        offset: u64,
        data: Bytes,
    ) -> BoxFuture<'a, Result<bool, DataFailure>>;

    /// Reads exactly `length` bytes. Holes are zeros.
    fn read<'a>(
        &'a self,
        place: &'a Place,
        offset: u64,
        length: u64,
    ) -> BoxFuture<'a, Result<Bytes, DataFailure>>;

    /// As `read`, from any replica. The result counts only if nobody has written meanwhile.
    fn read_any<'a>(
        &'a self,
        place: &'a Place,
        offset: u64,
        length: u64,
    ) -> BoxFuture<'a, Result<Bytes, DataFailure>> {
        self.read(place, offset, length)
    }

    /// Makes everything acknowledged in these chunks durable.
    fn sync<'a>(
        &'a self,
        place: &'a Place,
        chunks: Range<ChunkNumber>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<(), DataFailure>>;

    /// Makes all acknowledged changes of this client durable.
    fn sync_all<'a>(
        &'a self,
        _deadline: Instant,
        _progress: &'a Progress,
    ) -> BoxFuture<'a, Result<(), DataFailure>> {
        async { Err(DataFailure::Invalid("this data path cannot sync all files".to_owned())) }
            .boxed()
    }

    /// Returns the production data path, if this is one. Only that knows what is unsynced, and syncs in the background.
    #[doc(hidden)]
    fn as_path(&self) -> Option<&DataPath> {
        None
    }

    /// Changes the space of a range. Returns as `write`.
    fn space<'a>(
        &'a self,
        place: &'a Place,
        bytes: Range<u64>,
        change: SpaceChange,
    ) -> BoxFuture<'a, Result<Vec<(ChunkNumber, u64)>, DataFailure>>;

    /// Finds the first data, or the first hole, in a range. Returns `None` if there is none.
    fn seek<'a>(
        &'a self,
        place: &'a Place,
        bytes: Range<u64>,
        hole: bool,
    ) -> BoxFuture<'a, Result<Option<u64>, DataFailure>>;

    /// Copies data of a chunked file without reading it into this process. Returns as `write`.
    fn copy<'a>(
        &'a self,
        place: &'a Place,
        bytes: Range<u64>,
        source: CopySource,
    ) -> BoxFuture<'a, Result<Vec<(ChunkNumber, u64)>, DataFailure>>;
}

impl FileData for DataPath {
    fn write<'a>(
        &'a self,
        place: &'a Place,
        offset: u64,
        data: Bytes,
    ) -> BoxFuture<'a, Result<Vec<(ChunkNumber, u64)>, DataFailure>> {
        let Place { inode, chunk_bytes, truncates, deadline } = place;
        DataPath::write(self, *inode, offset, data, *chunk_bytes, truncates, *deadline).boxed()
    }

    fn write_list<'a>(
        &'a self,
        place: &'a Place,
        list: &'a [(u64, Bytes)],
    ) -> BoxFuture<'a, Result<Vec<(ChunkNumber, u64)>, DataFailure>> {
        let Place { inode, chunk_bytes, truncates, deadline } = place;
        DataPath::write_list(self, *inode, list, *chunk_bytes, truncates, *deadline).boxed()
    }

    fn write_and_sync<'a>(
        &'a self,
        place: &'a Place,
        offset: u64,
        data: Bytes,
    ) -> BoxFuture<'a, Result<bool, DataFailure>> {
        let Place { inode, chunk_bytes, truncates, deadline } = place;
        DataPath::write_and_sync(self, *inode, offset, data, *chunk_bytes, truncates, *deadline)
            .boxed()
    }

    fn read<'a>(
        &'a self,
        place: &'a Place,
        offset: u64,
        length: u64,
    ) -> BoxFuture<'a, Result<Bytes, DataFailure>> {
        let Place { inode, chunk_bytes, truncates, deadline } = place;
        DataPath::read(self, *inode, offset, length, *chunk_bytes, truncates, *deadline).boxed()
    }

    fn read_any<'a>(
        &'a self,
        place: &'a Place,
        offset: u64,
        length: u64,
    ) -> BoxFuture<'a, Result<Bytes, DataFailure>> {
        // Slaves refuse a file that can have cold data, and would count as slow for that.
        if is_marked(place.truncate_sequence()) {
            return FileData::read(self, place, offset, length);
        }
        let Place { inode, chunk_bytes, truncates, deadline } = place;
        DataPath::read_any(self, *inode, offset, length, *chunk_bytes, truncates, *deadline).boxed()
    }

    fn sync<'a>(
        &'a self,
        place: &'a Place,
        chunks: Range<ChunkNumber>,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<(), DataFailure>> {
        let Place { inode, truncates, deadline, .. } = place;
        DataPath::sync(self, *inode, chunks, truncates, *deadline, progress).boxed()
    }

    fn sync_all<'a>(
        &'a self,
        deadline: Instant,
        progress: &'a Progress,
    ) -> BoxFuture<'a, Result<(), DataFailure>> {
        self.sync_all_quietly(deadline, progress).boxed()
    }

    fn as_path(&self) -> Option<&DataPath> {
        Some(self)
    }

    fn space<'a>(
        &'a self,
        place: &'a Place,
        bytes: Range<u64>,
        change: SpaceChange,
    ) -> BoxFuture<'a, Result<Vec<(ChunkNumber, u64)>, DataFailure>> {
        let Place { inode, chunk_bytes, truncates, deadline } = place;
        DataPath::space(self, *inode, bytes, change, *chunk_bytes, truncates, *deadline).boxed()
    }

    fn seek<'a>(
        &'a self,
        place: &'a Place,
        bytes: Range<u64>,
        hole: bool,
    ) -> BoxFuture<'a, Result<Option<u64>, DataFailure>> {
        let Place { inode, chunk_bytes, truncates, deadline } = place;
        DataPath::seek(self, *inode, bytes, hole, *chunk_bytes, truncates, *deadline).boxed()
    }

    fn copy<'a>(
        &'a self,
        place: &'a Place,
        bytes: Range<u64>,
        source: CopySource,
    ) -> BoxFuture<'a, Result<Vec<(ChunkNumber, u64)>, DataFailure>> {
        let Place { inode, chunk_bytes, truncates, deadline } = place;
        let copy = async move {
            DataPath::copy(self, *inode, bytes, &source, *chunk_bytes, truncates, *deadline).await
        };
        copy.boxed()
    }
}

/// Converts a failure into the error for the program. Returns `None` if the file was truncated
/// meanwhile: the caller must then retry with new attributes.
pub(crate) fn as_fs_error(failure: DataFailure) -> Option<FsError> {
    match failure {
        DataFailure::StaleTruncate { .. } => None,
        // Not logged: the program gets the error, and the state of the cluster shows full disks.
        failure @ DataFailure::NoSpace => Some(failure.fs_error()),
        failure => {
            tracing::warn!(%failure, "access to file data failed");
            Some(failure.fs_error())
        }
    }
}
