//! Reads the pieces of cold data from their buckets, and from the fragments in the data folders.

use std::collections::BTreeMap;
use std::fs::File;
use std::future::ready;
use std::io::{self, Read, Seek, SeekFrom};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread::sleep;
use std::time::{Duration, Instant};

use ministry_roles_node::cold::{
    BoxFuture, Bytes, Candidate, Holders, NoHolders, PIECE_TIMEOUT, Piece, Pieces, ShelfCall,
    ShelfError, Shelves, UNIT_BLOCKS, is_intact,
};
use ministry_storage::fragments::fragment_path;
use ministry_types::cold::{Fragment, Segment, SegmentId};
use ministry_types::limits::BLOCK_BYTES;
use ministry_types::tiers::{TierId, Tiers};
use ministry_types::{InodeId, NodeId};
use tokio::runtime::Runtime;
use tokio::time::timeout;

const BLOCK: u64 = BLOCK_BYTES as u64;
/// Time for which a bucket that fails is waited for. After that, it gets one attempt in each such time.
const PATIENCE: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_secs(1);

/// The chunk stores of the data folders. A folder can have another identity than the one that the records name.
struct Folders(Vec<PathBuf>);

impl Folders {
    fn read(&self, name: (SegmentId, u32), bytes: Range<u64>) -> Option<Bytes> {
        let read = |folder: &PathBuf| {
            let (mut file, mut stored) =
                (File::open(folder.join(fragment_path(name.0, name.1))).ok()?, Vec::new());
            file.seek(SeekFrom::Start(bytes.start)).ok()?;
            // The blocks before a bad sector count.
            let _all_or_some = file.take(bytes.end - bytes.start).read_to_end(&mut stored);
            Some(stored)
        };
        self.0
            .iter()
            .filter_map(read)
            .max_by_key(|stored| is_intact(name, &bytes, stored))
            .map(Bytes::from)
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
    /// The last failure of each bucket that has not worked since.
    failures: BTreeMap<TierId, (Instant, ShelfError)>,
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

    fn open(
        &mut self,
        piece: (InodeId, &Segment),
        blocks: Range<u64>,
    ) -> Result<Bytes, ShelfError> {
        let (id, began) = (piece.1.tier, Instant::now());
        let tier = self.tiers.get(id).ok_or(ShelfError::Missing)?;
        if let Some((_, error)) = self.failures.get(&id).filter(|(at, _)| at.elapsed() < PATIENCE) {
            return Err(error.clone());
        }
        let has_failed = self.failures.remove(&id).is_some();
        loop {
            let read = async {
                timeout(PIECE_TIMEOUT, self.pieces.open(tier, piece, blocks.clone())).await
            };
            let late = |_| Err(ShelfError::Unavailable("it does not answer".to_owned()));
            match self.runtime.block_on(read).unwrap_or_else(late) {
                Err(ShelfError::Unavailable(_)) if !has_failed && began.elapsed() < PATIENCE => {
                    sleep(PAUSE)
                }
                Err(error @ ShelfError::Unavailable(_)) => {
                    self.failures.insert(id, (Instant::now(), error.clone()));
                    return Err(error);
                }
                result => return result,
            }
        }
    }

    /// Returns each unit of a piece, or why it cannot be read. A damaged piece can have good units.
    pub fn fetch(&mut self, inode: InodeId, segment: &Segment) -> Vec<Result<Bytes, String>> {
        let (piece, name) =
            (Piece::of(inode, segment), self.tiers.get(segment.tier).map(|of| of.name.clone()));
        let whole = self.open((inode, segment), piece.blocks());
        let units = (0..piece.blocks().end.div_ceil(UNIT_BLOCKS)).map(|unit| piece.unit(unit));
        let read = |blocks: Range<u64>| match &whole {
            Ok(all) => {
                Ok(all.slice((blocks.start * BLOCK) as usize..(blocks.end * BLOCK) as usize))
            }
            Err(_) => self.open((inode, segment), blocks).map_err(|error| match &name {
                Some(name) => format!("in the tier {name}: {error}"),
                None => "in a tier that no folder knows".to_owned(),
            }),
        };
        units.map(read).collect()
    }
}

/// Gives a file of this size the bytes of a segment, as a reader with this truncate sequence sees them. They replace whatever the
/// replicas have given. Adds the bytes that are missing to their reason.
pub fn overlay(
    file: &File,
    (size, sequence): (u64, u64),
    (segment, units): (&Segment, &[Result<Bytes, String>]),
    missing: &mut BTreeMap<String, u64>,
) -> io::Result<()> {
    let (end, mut found, mut rank) = (segment.end(sequence), [0; BLOCK_BYTES], 0);
    for at in (segment.bytes.start..segment.bytes.end.min(size)).step_by(BLOCK_BYTES) {
        let (mut wanted, length) = ([0; BLOCK_BYTES], BLOCK.min(size - at) as usize);
        if segment.has_data(at, sequence) {
            let (unit, first) =
                (&units[(rank / UNIT_BLOCKS) as usize], (rank % UNIT_BLOCKS * BLOCK) as usize);
            let kept = BLOCK.min(end - at) as usize;
            rank += 1;
            match unit {
                Ok(blocks) => wanted[..kept].copy_from_slice(&blocks[first..][..kept]),
                Err(why) => {
                    *missing.entry(why.clone()).or_default() += BLOCK;
                    continue;
                }
            }
        }
        // So that holes stay holes.
        file.read_exact_at(&mut found[..length], at)?;
        if found[..length] != wanted[..length] {
            file.write_all_at(&wanted[..length], at)?;
        }
    }
    Ok(())
}
