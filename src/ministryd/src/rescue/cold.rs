//! Reads the pieces of cold data from their buckets, and from the fragments in the data folders.

use std::collections::BTreeMap;
use std::fs::File;
use std::future::ready;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ministry_roles::cold::{
    BoxFuture, Bytes, Candidate, Holders, NoHolders, Pieces, ShelfCall, ShelfError, Shelves,
    is_intact,
};
use ministry_storage::fragments::fragment_path;
use ministry_types::cold::{Fragment, Segment, SegmentId};
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::tiers::{TierId, Tiers};
use ministry_types::{InodeId, NodeId};
use tokio::runtime::Runtime;
use tokio::time::timeout;

const BLOCK: u64 = BLOCK_BYTES as u64;
const READ_TIMEOUT: Duration = Duration::from_mins(2);
/// A bucket that fails so often in a row is not asked again.
const FAILURES_MAX: u32 = 10;
const ATTEMPTS: u32 = 3;

/// The chunk stores of the data folders. A folder can have another identity than the one that the records name.
struct Folders(Vec<PathBuf>);

impl Folders {
    fn read(&self, name: (SegmentId, u32), bytes: Range<u64>) -> Option<Bytes> {
        self.0.iter().find_map(|folder| {
            let (mut file, mut stored) =
                (File::open(folder.join(fragment_path(name.0, name.1))).ok()?, Vec::new());
            file.seek(SeekFrom::Start(bytes.start)).ok()?;
            file.take(bytes.end - bytes.start).read_to_end(&mut stored).ok()?;
            is_intact(name, &bytes, &stored).then(|| stored.into())
        })
    }
}

impl Holders for Folders {
    fn get(&self, id: SegmentId, fragment: Fragment, bytes: Range<u64>) -> ShelfCall<'_, Bytes> {
        Box::pin(ready(self.read((id, fragment.serial), bytes).ok_or(ShelfError::Missing)))
    }

    // A rescue only reads.
    fn put(&self, id: SegmentId, fragment: Fragment, bytes: Bytes) -> ShelfCall<'_, ()> {
        NoHolders.put(id, fragment, bytes)
    }

    fn verify(&self, id: SegmentId, fragment: Fragment, bytes: Range<u64>) -> ShelfCall<'_, ()> {
        NoHolders.verify(id, fragment, bytes)
    }

    fn delete(&self, id: SegmentId, fragment: Fragment) -> ShelfCall<'_, ()> {
        NoHolders.delete(id, fragment)
    }

    fn candidates(&self) -> BoxFuture<'_, Vec<Candidate>> {
        NoHolders.candidates()
    }

    fn domain(&self, _: NodeId) -> Option<String> {
        None
    }
}

/// See the module.
pub struct ColdReader {
    runtime: Runtime,
    pieces: Pieces,
    tiers: Arc<Tiers>,
    /// The failures of each bucket since its last success, and the last of them.
    failures: BTreeMap<TierId, (u32, String)>,
}

impl ColdReader {
    /// `chunks`: the folders of the chunk stores.
    pub fn new(
        tiers: Arc<Tiers>,
        shelves: Shelves,
        chunks: Vec<PathBuf>,
    ) -> io::Result<ColdReader> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let pieces = Pieces { holders: Arc::new(Folders(chunks)), ..Pieces::of_buckets(shelves) };
        Ok(ColdReader { runtime, pieces, tiers, failures: Default::default() })
    }

    /// Returns the blocks of a piece, or why they cannot be read.
    pub fn fetch(&mut self, inode: InodeId, segment: &Segment) -> Result<Bytes, String> {
        let tier = self.tiers.get(segment.tier).ok_or("in a tier that no folder knows")?;
        let (count, last) = self.failures.entry(segment.tier).or_default();
        for _ in 0..ATTEMPTS.min(FAILURES_MAX - *count) {
            let read = self.pieces.open(tier, (inode, segment), 0..segment.content.count());
            *last = match self.runtime.block_on(async { timeout(READ_TIMEOUT, read).await }) {
                Ok(Ok(blocks)) => {
                    *count = 0;
                    return Ok(blocks);
                }
                Ok(Err(error @ ShelfError::Missing)) => {
                    return Err(format!("in the tier {}: {error}", tier.name));
                }
                Ok(Err(error)) => error.to_string(),
                Err(_) => "it does not answer".to_owned(),
            };
            *count += 1;
        }
        Err(format!("in the tier {}: {last}", tier.name))
    }
}

/// Gives a file of this size the bytes of a segment, as a reader with this truncate sequence sees them. They replace whatever the
/// replicas have given.
pub fn overlay(
    file: &File,
    (size, sequence): (u64, u64),
    segment: &Segment,
    blocks: &[u8],
) -> io::Result<()> {
    let (end, mut found) = (segment.end(sequence), [0; BLOCK_BYTES]);
    let mut blocks = blocks.chunks(BLOCK_BYTES);
    for at in (segment.bytes.start..segment.bytes.end.min(size)).step_by(BLOCK_BYTES) {
        let (mut wanted, length) = ([0; BLOCK_BYTES], BLOCK.min(size - at) as usize);
        if segment.has_data(at, sequence) {
            let kept = BLOCK.min(end - at) as usize;
            wanted[..kept]
                .copy_from_slice(&blocks.next().ok_or(io::ErrorKind::UnexpectedEof)?[..kept]);
        }
        // So that holes stay holes.
        file.read_exact_at(&mut found[..length], at)?;
        if found[..length] != wanted[..length] {
            file.write_all_at(&wanted[..length], at)?;
        }
    }
    Ok(())
}
