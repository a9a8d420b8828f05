//! Decides what to read before a program asks for it.
//!
//! Each open file has its own state, because several programs can read one file at different places. If a
//! program reads in order, [`crate::read`] fetches the next bytes into [`crate::data_cache`]. The window grows with the bytes
//! that were read, and slides with each read. So storage works while the program does.
//!
//! # Invariants
//!
//! An open file fetches at most [`PIECES_MAX`] pieces at a time. A piece consists of whole blocks, and does not cross a
//! multiple of a frame. So it is one request, and an aligned read of the program needs no copy.

use std::ops::Range;

use ministry_types::limits::DATA_FRAME_BYTES_MAX;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use crate::data_cache::CACHE_BLOCK;

/// How far the pieces reach beyond the last read: at first, and at most.
const WINDOW_MIN: u64 = 256 << 10;
const WINDOW_MAX: u64 = 4 << 20;
/// Maximum number of pieces under way, including those that the program has left behind with a seek.
const PIECES_MAX: usize = 8;

/// The reads through one open file.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    inner: Mutex<Inner>,
    progress: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    /// The bytes that the program has last read in order.
    run: Range<u64>,
    /// How far the pieces reach; 0 at the start of a run.
    window: u64,
    /// End of the last piece.
    fetched: u64,
    under_way: Vec<Range<u64>>,
}

impl ReadAhead {
    /// Records a read of a file of this size. Returns the pieces to fetch now. The caller must call [`ReadAhead::end`] for
    /// each of them.
    pub fn next(&self, read: &Range<u64>, size: u64) -> Vec<Range<u64>> {
        let mut inner = self.inner.lock();
        if read.start != inner.run.end || read.start == 0 || read.is_empty() {
            (inner.run, inner.window, inner.fetched) = (read.clone(), 0, 0);
            return Vec::new();
        }
        inner.run.end = read.end;
        // Neither a few large reads nor many small ones make it large: the program may soon stop.
        if inner.window <= read.end - inner.run.start {
            inner.window = (2 * inner.window).clamp(WINDOW_MIN, WINDOW_MAX);
        }
        let window = inner.window;
        let piece_bytes = (window / 2).min(DATA_FRAME_BYTES_MAX as u64);
        let cached = read.end.next_multiple_of(CACHE_BLOCK);
        let earlier = inner.under_way.len();
        // If storage is ahead of a program with small reads, it gets several pieces at a time, and wakes less often.
        let reserve = (window / 4).max(4 * (read.end - read.start));
        if earlier == 0 && inner.fetched > cached + reserve {
            return Vec::new();
        }
        while inner.under_way.len() < PIECES_MAX {
            let from = inner.fetched.max(cached);
            let to = (from + 1).next_multiple_of(piece_bytes);
            if from >= size || to > cached + window {
                break;
            }
            inner.fetched = to.min(size.next_multiple_of(CACHE_BLOCK));
            inner.under_way.push(from..to.min(size));
        }
        inner.under_way[earlier..].to_vec()
    }

    /// Returns whether a read continues the last one.
    pub fn is_in_order(&self, offset: u64) -> bool {
        offset > 0 && self.inner.lock().run.end == offset
    }

    /// Returns whether some of these bytes are being fetched.
    pub fn is_fetching(&self, bytes: &Range<u64>) -> bool {
        let overlaps = |piece: &Range<u64>| piece.start < bytes.end && bytes.start < piece.end;
        self.inner.lock().under_way.iter().any(overlaps)
    }

    /// Ends the fetch of a piece, also if it has failed.
    pub fn end(&self, piece: &Range<u64>) {
        self.inner.lock().under_way.extract_if(.., |other| other == piece).next();
        self.progress.notify_waiters();
    }

    /// Waits until a fetch ends. Must be enabled before [`ReadAhead::is_fetching`].
    pub fn progress(&self) -> Notified<'_> {
        self.progress.notified()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_program_that_reads_in_order_gets_each_byte_once_and_in_advance() {
        for call in [4096, 10_000, MIB] {
            let (ahead, size) = (ReadAhead::default(), 20 * MIB + 5);
            let mut fetched = 0;
            for start in (0..size).step_by(call as usize) {
                let end = size.min(start + call);
                assert!(end <= fetched || start < 4 * call);
                fetched = fetched.max(size.min(end.next_multiple_of(CACHE_BLOCK)));
                for piece in ahead.next(&(start..end), size) {
                    assert_eq!(piece.start, fetched);
                    assert_eq!(piece.start / MIB, (piece.end - 1) / MIB);
                    assert!(ahead.is_fetching(&piece));
                    ahead.end(&piece);
                    assert!(!ahead.is_fetching(&piece));
                    fetched = piece.end;
                }
                assert!(fetched <= end + WINDOW_MAX.min(WINDOW_MIN + 2 * end) + CACHE_BLOCK);
                assert!(end < 2 * WINDOW_MAX || fetched >= size.min(end + MIB.max(3 * call)));
            }
            assert_eq!(fetched, size);
        }
    }

    #[test]
    fn nothing_is_fetched_for_reads_at_random() {
        let ahead = ReadAhead::default();
        for start in [0, MIB, 0] {
            assert_eq!(ahead.next(&(start..start + 4096), 8 * MIB), []);
        }
        assert!(ahead.is_in_order(4096) && !ahead.is_in_order(0));
        assert_ne!(ahead.next(&(4096..8192), 8 * MIB), [], "in order again");
    }

    #[test]
    fn two_large_reads_fetch_little() {
        let ahead = ReadAhead::default();
        ahead.next(&(0..MIB), 8 * MIB);
        assert_eq!(ahead.next(&(MIB..2 * MIB), 8 * MIB).last().unwrap().end, 2 * MIB + WINDOW_MIN);
    }

    #[test]
    fn slow_storage_does_not_get_more_and_more_requests() {
        let ahead = ReadAhead::default();
        let starts = (0..100).flat_map(|seek| [seek * MIB, seek * MIB + 1]);
        let pieces = starts.flat_map(|start| ahead.next(&(start..start + 1), 200 * MIB));
        assert_eq!(pieces.count(), PIECES_MAX);
    }
}
