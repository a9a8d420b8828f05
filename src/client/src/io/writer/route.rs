//! The routes that a write can take. The functions here are pure, and only propose one. The
//! journal, the table of kept data or the minister confirms it; else the write takes the next one.

use ministry_types::limits::{INLINE_BYTES_MAX, STAGED_FILE_BYTES_MAX};
use ministry_types::{Attributes, FileKind, FsError, Layout};

use crate::pending::write_behind::Sending;
use crate::pending::young_files::YOUNG_SIZES;

/// Number of times that others may extend a file during a write, before that takes a turn. The first time may only
/// show that the cached size was old.
const OVERTAKEN_MAX: u32 = 2;

/// Maximum size of data that is synced with its write. For more, a separate sync costs little in comparison.
const SYNCED_BYTES_MAX: usize = 256 << 10;

/// Number of writes of one file at the same time.
pub(super) const WRITES_AT_ONCE: usize = 16;

/// The route of a write of a program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// A new file in an own directory outgrows its inode. It goes to storage with the journal.
    Staged,
    /// The client has the bytes for itself. It keeps them, and takes a [`FlushRoute`] later.
    Kept,
    /// The program waits while the write takes a [`DirectRoute`].
    Direct,
}

/// The route of one attempt of a direct write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DirectRoute {
    /// Into the inode: through the journal in an own directory, else at the minister.
    Inline,
    /// The same, at this offset of a young file.
    Young(u64),
    /// The file outgrows its inode, and moves to a chunk first.
    MoveOut,
    /// To storage, with a report to the minister.
    Chunks,
    /// The same, in a turn to append.
    AppendTurn,
}

/// The route of the kept data of one file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FlushRoute {
    /// One extent, as a direct write.
    Single,
    /// Small extents of a chunk share a request.
    Lists,
    /// An `fsync` waits for a few extents. If they are overwrites, they carry their sync.
    WithSync,
}

impl Route {
    /// `known` returns the cached attributes. `offset`: `None` appends. `within`: the file must not grow.
    pub fn propose(
        known: impl FnOnce() -> Option<Attributes>,
        offset: Option<u64>,
        length: u64,
        within: bool,
    ) -> Route {
        let outgrows_inode = |known: Attributes| {
            let size = known.size.max(offset.unwrap_or(known.size) + length);
            let sizes = INLINE_BYTES_MAX as u64 + 1..=STAGED_FILE_BYTES_MAX as u64;
            known.layout == Layout::Inline && sizes.contains(&size)
        };
        if within {
            Route::Direct
        } else if known().is_some_and(outgrows_inode) {
            Route::Staged
        } else {
            Route::Kept
        }
    }
}

impl DirectRoute {
    /// `overtaken`: how many times others have extended the file during this write.
    pub fn propose(
        known: &Attributes,
        offset: Option<u64>,
        length: u64,
        overtaken: u32,
        is_young: impl FnOnce() -> bool,
    ) -> Result<DirectRoute, FsError> {
        let end = offset.unwrap_or(known.size).saturating_add(length);
        let needs_turn = offset.is_none() || (overtaken >= OVERTAKEN_MAX && end > known.size);
        let fits_young =
            known.layout == Layout::Inline && YOUNG_SIZES.contains(&end.max(known.size));
        if let Some(offset) = offset.filter(|_| fits_young && is_young()) {
            return Ok(DirectRoute::Young(offset));
        }
        match known.layout {
            Layout::Inline if end > INLINE_BYTES_MAX as u64 => Ok(DirectRoute::MoveOut),
            Layout::Inline => Ok(DirectRoute::Inline),
            Layout::Chunked { .. } if needs_turn => Ok(DirectRoute::AppendTurn),
            Layout::Chunked { .. } => Ok(DirectRoute::Chunks),
            Layout::None if known.kind == FileKind::Directory => Err(FsError::IsDirectory),
            Layout::None => Err(FsError::Invalid),
        }
    }
}

impl FlushRoute {
    pub fn propose(sending: &Sending) -> FlushRoute {
        let is_small = sending.bytes <= SYNCED_BYTES_MAX && sending.data.len() <= WRITES_AT_ONCE;
        if sending.is_for_sync && is_small {
            FlushRoute::WithSync
        } else if sending.data.len() == 1 {
            FlushRoute::Single
        } else {
            FlushRoute::Lists
        }
    }
}
