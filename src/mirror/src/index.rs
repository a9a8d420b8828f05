//! What each name of the target is a copy of.
//!
//! The records are a log in an unnamed local file, which the target stores too. Memory has only their positions.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use crc32c::crc32c;
use ministry_types::text::PathText;
use ministry_types::{Timestamp, encoding};
use serde::{Deserialize, Serialize};
use tokio::task::coop::consume_budget;

use crate::entry::{Blocks, Hash, Id, Stat, as_bytes, as_path};
use crate::error::{Error, Result};

/// Frames begin at multiples of this, so that 32 bits address 256 GiB.
const ALIGNMENT: u64 = 64;
/// The length and the checksum of a frame.
const HEADER_BYTES: u64 = 8;
/// A longer rest of the log has rather a damaged length than an incomplete frame.
const TORN_BYTES_MAX: u64 = 64 << 10;
/// Outdated bytes that are never worth a compaction.
const SLACK_BYTES: u64 = if cfg!(test) { 4 << 10 } else { 1 << 20 };

/// An object and its copy, at a time when they were equal.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Record {
    pub source: Stat,
    pub copy: Stat,
    pub blocks: Blocks,
}

/// A record, or its removal.
struct Frame {
    path: PathBuf,
    record: Option<Record>,
    bytes: Range<u64>,
}

/// Pairs of the hash of a key and the position of a frame. Keys with equal hashes are told apart by reading.
type Positions = BTreeSet<(u32, u32)>;

type Found<'a> = Box<dyn Iterator<Item = Result<(PathBuf, Record)>> + Send + 'a>;

pub struct Index {
    log: File,
    end: u64,
    live_bytes: u64,
    by_path: Positions,
    by_key: Positions,
    keys: Keys,
}

/// `/tmp` is often memory.
pub fn scratch_folder() -> PathBuf {
    std::env::var_os("TMPDIR").unwrap_or("/var/tmp".into()).into()
}

fn failed(error: io::Error) -> Error {
    Error::File(format!("cannot keep the index in {} (set TMPDIR)", scratch_folder().text()), error)
}

fn path_key(path: &Path) -> u32 {
    crc32c(as_bytes(path))
}

/// What records are found by, besides their path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Key<'a> {
    Source(Id),
    Copy(Id),
    /// The number and the hash of a block.
    Block(u64, &'a Hash),
    /// The path of the directory.
    Parent(&'a [u8]),
    /// A set of records that the user of the index defines.
    Class(&'static str),
}

/// Returns the keys of a record.
pub type Keys = for<'a> fn(&'a Path, &'a Record) -> Vec<Key<'a>>;

impl Key<'_> {
    /// The keys in the index of a mirror.
    pub fn of_copy<'a>(_: &'a Path, record: &'a Record) -> Vec<Key<'a>> {
        let blocks = record.blocks.iter().map(|(number, hash)| Key::Block(*number, hash));
        blocks.chain([Key::Source(record.source.id)]).collect()
    }

    fn hash(self) -> u32 {
        crc32c(&postcard::to_vec(&self).expect("plain data"))
    }
}

impl Index {
    pub fn new(keys: Keys) -> Result<Index> {
        let log = tempfile::tempfile_in(scratch_folder()).map_err(failed)?;
        Ok(Index { log, end: 0, live_bytes: 0, by_path: [].into(), by_key: [].into(), keys })
    }

    pub fn records(&self) -> u64 {
        self.by_path.len() as u64
    }

    pub fn get(&self, path: &Path) -> Result<Option<Record>> {
        Ok(self.find(path)?.and_then(|frame| frame.record))
    }

    /// Returns the latest `ctime` of any original. It reads all records.
    pub fn newest_change(&self) -> Result<Option<Timestamp>> {
        let mut newest = None;
        for (_, position) in &self.by_path {
            let record =
                self.frame(u64::from(*position) * ALIGNMENT)?.and_then(|frame| frame.record);
            newest = newest.max(record.map(|record| record.source.ctime));
        }
        Ok(newest)
    }

    /// Returns the copies of an object of the source, the newest first.
    pub fn copies(&self, id: Id) -> Found<'_> {
        self.with_key(Key::Source(id))
    }

    /// Returns the records with a key, the newest first.
    pub fn with_key<'a>(&'a self, key: Key<'a>) -> Found<'a> {
        let select = move |Frame { path, record, .. }| {
            let record = record.filter(|of| (self.keys)(&path, of).contains(&key))?;
            Some((path, record))
        };
        Box::new(
            self.frames(&self.by_key, key.hash())
                .filter_map(move |frame| frame.map(select).transpose()),
        )
    }

    /// Returns their number, or slightly more, without reading them.
    pub fn count(&self, key: Key<'_>) -> u64 {
        self.by_key.range((key.hash(), 0)..=(key.hash(), u32::MAX)).count() as u64
    }

    pub fn set(&mut self, path: &Path, record: Option<Record>) -> Result<()> {
        let body = postcard::to_vec(&(as_bytes(path), &record)).expect("plain data");
        let header = [body.len() as u32, crc32c(&body)].map(u32::to_le_bytes);
        let (start, mut frame) = (self.end, [header.as_flattened(), &body].concat());
        frame.resize(frame.len().next_multiple_of(ALIGNMENT as usize), 0);
        self.append(&frame)?;
        self.apply(&Frame { path: path.to_owned(), record, bytes: start..self.end })
    }

    /// Returns the length of the log.
    pub fn end(&self) -> u64 {
        self.end
    }

    pub fn read(&self, range: Range<u64>) -> Result<Vec<u8>> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.log.read_exact_at(&mut bytes, range.start).map_err(failed)?;
        Ok(bytes)
    }

    /// Adds a part of a stored log, for [`Index::replay`].
    pub fn append(&mut self, bytes: &[u8]) -> Result<()> {
        let end = self.end + bytes.len() as u64;
        u32::try_from(end / ALIGNMENT).map_err(|_| failed(io::ErrorKind::FileTooLarge.into()))?;
        self.log.write_all_at(bytes, self.end).map_err(failed)?;
        self.end = end;
        Ok(())
    }

    /// Applies the log up to its first damaged frame, and drops the rest. Returns `false` if that was more than the
    /// beginning of one frame, which an interrupted write leaves.
    pub async fn replay(&mut self) -> Result<bool> {
        let mut at = 0;
        while let Some(frame) = self.frame(at)? {
            self.apply(&frame)?;
            at = frame.bytes.end;
            consume_budget().await;
        }
        let is_sound = at == self.end
            || (at > 0 && self.end - at < TORN_BYTES_MAX && self.header(at)?.is_none());
        self.end = at;
        Ok(is_sound)
    }

    /// Rewrites the log if most of it is outdated. Returns whether it did.
    pub async fn compact(&mut self) -> Result<bool> {
        if self.end <= 2 * self.live_bytes + SLACK_BYTES {
            return Ok(false);
        }
        let (mut new, mut at) = (Index::new(self.keys)?, 0);
        while let Some(Frame { path, bytes, .. }) = self.frame(at)? {
            if self.by_path.contains(&(path_key(&path), (at / ALIGNMENT) as u32)) {
                new.append(&self.read(bytes.clone())?)?;
            }
            at = bytes.end;
            consume_budget().await;
        }
        *self = new;
        self.replay().await.map(|_| true)
    }

    fn apply(&mut self, frame: &Frame) -> Result<()> {
        if let Some(Frame { path, record: Some(old), bytes }) = self.find(&frame.path)? {
            let position = (bytes.start / ALIGNMENT) as u32;
            self.by_path.remove(&(path_key(&path), position));
            for key in (self.keys)(&path, &old) {
                self.by_key.remove(&(key.hash(), position));
            }
            self.live_bytes -= bytes.end - bytes.start;
        }
        if let Frame { path, record: Some(new), bytes } = frame {
            let position = (bytes.start / ALIGNMENT) as u32;
            self.by_path.insert((path_key(path), position));
            self.by_key.extend((self.keys)(path, new).iter().map(|key| (key.hash(), position)));
            self.live_bytes += bytes.end - bytes.start;
        }
        Ok(())
    }

    fn find(&self, path: &Path) -> Result<Option<Frame>> {
        let mut frames = self.frames(&self.by_path, path_key(path));
        frames.find(|frame| !frame.as_ref().is_ok_and(|frame| frame.path != path)).transpose()
    }

    fn frames(&self, positions: &Positions, key: u32) -> impl Iterator<Item = Result<Frame>> {
        let found = positions.range((key, 0)..=(key, u32::MAX)).rev();
        found.filter_map(|(_, position)| self.frame(u64::from(*position) * ALIGNMENT).transpose())
    }

    /// Returns the place and the checksum of a frame's body. `None`: the frame does not fit into the log.
    fn header(&self, start: u64) -> Result<Option<(Range<u64>, u32)>> {
        let body = start + HEADER_BYTES;
        if body > self.end {
            return Ok(None);
        }
        let header = self.read(start..body)?;
        let [length, checksum] = [0, 1].map(|word| u32::from_le_bytes(header.as_chunks().0[word]));
        let body = body..body + u64::from(length);
        Ok((body.end.next_multiple_of(ALIGNMENT) <= self.end).then_some((body, checksum)))
    }

    /// `None`: no whole frame begins there.
    fn frame(&self, start: u64) -> Result<Option<Frame>> {
        let Some((body, checksum)) = self.header(start)? else { return Ok(None) };
        let bytes = start..body.end.next_multiple_of(ALIGNMENT);
        let body = self.read(body)?;
        let content = encoding::decode_first(&body).ok().filter(|_| crc32c(&body) == checksum);
        Ok(content.map(|(path, record)| Frame { path: as_path(path).to_owned(), record, bytes }))
    }
}
