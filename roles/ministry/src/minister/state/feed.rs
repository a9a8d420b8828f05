//! What a minister remembers of its outbox and of the change feed.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use ministry_types::InodeId;
use ministry_types::feed::FeedEntry;
use parking_lot::Mutex;
use tokio::sync::watch;

/// Segments that stay decoded.
const SEGMENTS_KEPT: usize = 16;

/// Consecutive entries of the feed, decoded once for all watches.
pub struct Segment {
    pub positions: Range<u64>,
    pub entries: Vec<FeedEntry>,
    /// All inodes that they name. `None`: one is a gap.
    inodes: Option<BTreeSet<InodeId>>,
}

impl Segment {
    pub fn new(first: u64, entries: Vec<FeedEntry>) -> Segment {
        let inodes = entries.iter().try_fold(BTreeSet::new(), |mut inodes, entry| {
            match entry {
                FeedEntry::Change(change) | FeedEntry::Authored(change, _) => {
                    inodes.extend(change.path.iter().map(|of| of.directory).chain([change.inode]));
                }
                FeedEntry::Gone(directory, _) => inodes.extend([*directory]),
                FeedEntry::Gap(..) => return None,
            }
            Some(inodes)
        });
        Segment { positions: first..first + entries.len() as u64, entries, inodes }
    }

    /// Returns whether a watch on a directory has to look at the entries.
    pub fn concerns(&self, directory: InodeId) -> bool {
        self.inodes.as_ref().is_none_or(|inodes| inodes.contains(&directory))
    }
}

#[derive(Default)]
pub struct FeedState {
    /// The feed has the outbox up to this offset.
    pub published: watch::Sender<u64>,
    /// The frozen batch waits for the outbox. It is not exported yet, so its records are current.
    pub holds_batch: AtomicBool,
    /// Held while a segment is read, so that the watches which one page wakes read it once.
    pub reading: tokio::sync::Mutex<()>,
    segments: Mutex<VecDeque<Arc<Segment>>>,
}

impl FeedState {
    /// Returns a segment with this position, if one is kept.
    pub fn segment(&self, position: u64) -> Option<Arc<Segment>> {
        self.segments.lock().iter().find(|of| of.positions.contains(&position)).cloned()
    }

    pub fn keep(&self, segment: &Arc<Segment>) {
        let mut segments = self.segments.lock();
        segments.truncate(SEGMENTS_KEPT - 1);
        segments.push_front(Arc::clone(segment));
    }
}
