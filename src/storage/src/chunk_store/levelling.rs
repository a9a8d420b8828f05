//! Levelling: what a master needs to bring another member of a placement group up to date.
//!
//! The master and the other member both call this module, each for its own disk. For each object,
//! the master sets the member's truncate sequence to its own ([`ChunkStore::adopt`]). Then it
//! compares the blocks ([`ChunkStore::digests`]) and copies those that differ. At the end, the
//! member calls [`ChunkStore::flush`].
//!
//! # Invariants
//!
//! No call here truncates. The master must keep other changes away from the blocks that it compares
//! and copies, and from the whole object while it sets the truncate sequence.

use std::collections::BTreeSet;
use std::ops::Range;

use ministry_types::limits::FILE_BYTES_MAX;
use ministry_types::{InodeId, ObjectId, ShardId, SpaceChange};
use ring::digest::{SHA256, digest};

use super::block_files::{DamagedBlock, Scan};
use super::checksums::{BLOCK, HOLE};
use super::object::folder_parts;
use super::{
    ChunkError, ChunkStore, ReadOut, Regions, Room, Sender, Written, check_range, report_damage,
    spoiled,
};

/// The first 128 bits of the SHA-256 of a block, or [`HOLE_DIGEST`].
///
/// A CRC-32C is too short, because it would miss one changed block in 4·10⁹.
pub type Digest = [u8; 16];

/// The digest of a hole. An allocated block of zeros has another one.
pub const HOLE_DIGEST: Digest = [0; 16];

/// Stands for the digest of a damaged block.
pub const DAMAGED_DIGEST: Digest = [0xff; 16];

/// Objects that have files in one folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Listed {
    /// Number of the folder. The search continues with the next number.
    pub folder: u16,
    /// The objects, sorted. Empty if the folder has none of the wanted groups.
    pub objects: Vec<ObjectId>,
}

/// What this node has of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Described {
    /// Sequence of the last truncation.
    pub truncate_sequence: u64,
    /// All data lies before this offset.
    pub end: u64,
}

/// Returns the number of the folder that has the objects of an inode.
pub fn folder_number(inode: InodeId) -> u16 {
    let (high, low) = folder_parts(inode);
    u16::from_be_bytes([high, low])
}

impl ChunkStore {
    /// Returns the objects in the first existing folder from `folder` on, if `wanted` returns true
    /// for their group. Returns `None` if there is no such folder.
    pub fn list(
        &self,
        folder: u16,
        wanted: impl Fn(ShardId) -> bool,
    ) -> Result<Option<Listed>, ChunkError> {
        self.watched(|| {
            let [first_high, first_low] = folder.to_be_bytes();
            for high in self.folders_in("objects")?.filter(|high| *high >= first_high) {
                let first_low = if high == first_high { first_low } else { 0 };
                let upper = format!("objects/{high:02x}");
                if let Some(low) = self.folders_in(&upper)?.find(|low| *low >= first_low) {
                    let objects = self.objects_in(&format!("{upper}/{low:02x}"))?;
                    let objects =
                        objects.into_iter().filter(|object| wanted(object.shard)).collect();
                    return Ok(Some(Listed { folder: u16::from_be_bytes([high, low]), objects }));
                }
            }
            Ok(None)
        })
    }

    /// Returns the number of folders that objects can be in.
    pub fn folders(&self) -> Result<u64, ChunkError> {
        self.watched(|| Ok(self.folder_numbers()?.len() as u64))
    }

    pub(super) fn folder_numbers(&self) -> Result<BTreeSet<u16>, ChunkError> {
        let mut numbers = BTreeSet::new();
        for high in self.folders_in("objects")? {
            let upper = format!("objects/{high:02x}");
            numbers.extend(self.folders_in(&upper)?.map(|low| u16::from_be_bytes([high, low])));
        }
        Ok(numbers)
    }

    /// Returns the numbers of the folders in a folder, sorted.
    fn folders_in(&self, path: &str) -> Result<impl Iterator<Item = u8>, ChunkError> {
        let names = self.disk.list(path).map_err(ChunkError::from_io("list", path))?;
        Ok(names.into_iter().filter_map(|name| u8::from_str_radix(&name, 16).ok()))
    }

    /// Returns what this node has of an object, or `None` if the object has no files here.
    pub fn describe(&self, object: ObjectId) -> Result<Option<Described>, ChunkError> {
        self.watched(|| {
            self.refuse_purged(object)?;
            let object = self.objects.get(object);
            let state = self.settled(&object, Sender::Levels)?;
            let Some(files) = &state.files else { return Ok(None) };
            let (truncate_sequence, end) = (files.truncate_sequence(), files.end()?);
            Ok(Some(Described { truncate_sequence, end }))
        })
    }

    /// Returns whether any block of an object is no hole. Reads only checksums.
    pub fn has_data(&self, object: ObjectId) -> Result<bool, ChunkError> {
        self.watched(|| {
            let object = self.objects.get(object);
            let state = self.settled(&object, Sender::Levels)?;
            state.files.as_ref().map_or(Ok(false), |files| files.has_data())
        })
    }

    /// Fails with [`ChunkError::Damaged`] if the data file was lost or cut short, and its checksums are left.
    pub fn verify_length(&self, object: ObjectId) -> Result<(), ChunkError> {
        self.watched(|| {
            let object = self.objects.get(object);
            let state = self.settled(&object, Sender::Levels)?;
            state.files.as_ref().map_or(Ok(()), |files| files.verify_length())
        })
    }

    /// Returns the first block, from `block` on, that may have data. All blocks before it are
    /// holes, and need no comparison if they are holes at the other node too.
    pub fn next_used(&self, object: ObjectId, block: u64) -> Result<Option<u64>, ChunkError> {
        self.watched(|| {
            self.refuse_purged(object)?;
            let object = self.objects.get(object);
            let state = self.settled(&object, Sender::Levels)?;
            match &state.files {
                Some(files) if block < FILE_BYTES_MAX / BLOCK => files.next_room(block),
                _ => Ok(None),
            }
        })
    }

    /// Returns where data may begin next from an offset on, or `None` if there is none. All blocks
    /// in between are holes.
    pub fn next_data(&self, object: ObjectId, offset: u64) -> Result<Option<u64>, ChunkError> {
        self.watched(|| {
            self.refuse_purged(object)?;
            let object = self.objects.get(object);
            let state = self.settled(&object, Sender::Levels)?;
            let Some(files) = &state.files else { return Ok(None) };
            let next = files.next_used(offset / BLOCK)?.map(|block| block * BLOCK);
            Ok(next.filter(|next| *next < files.end().unwrap_or(u64::MAX)))
        })
    }

    /// Verifies blocks and returns a digest for each. If the object has no files, all blocks are
    /// holes.
    pub fn digests(&self, object: ObjectId, blocks: Range<u64>) -> Result<Vec<Digest>, ChunkError> {
        let (digests, damaged) = self.digests_or_damage(object, blocks)?;
        damaged.first().map_or(Ok(digests), |first| Err(ChunkError::Damaged { block: first.block }))
    }

    /// As [`ChunkStore::digests`], with [`DAMAGED_DIGEST`] for each damaged block. Fails if the object is unusable.
    pub fn digests_or_damage(
        &self,
        object: ObjectId,
        blocks: Range<u64>,
    ) -> Result<(Vec<Digest>, Vec<DamagedBlock>), ChunkError> {
        self.watched(|| {
            let count = blocks.end.checked_sub(blocks.start);
            let length = count.and_then(|count| usize::try_from(count.checked_mul(BLOCK)?).ok());
            let (Some(offset), Some(length)) = (blocks.start.checked_mul(BLOCK), length) else {
                return Err(ChunkError::Invalid(format!("no file has the blocks {blocks:?}")));
            };
            check_range(offset, length)?;
            self.refuse_purged(object)?;
            let object = self.objects.get(object);
            let state = self.settled(&object, Sender::Levels)?;
            let mut digests = vec![HOLE_DIGEST; length / BLOCK as usize];
            let Some(files) = &state.files else { return Ok((digests, Vec::new())) };
            // Most files are much shorter than the range.
            let end = files.end()?.div_ceil(BLOCK).clamp(blocks.start, blocks.end);
            let Scan { data, sums, damaged } = files.scan(blocks.start..end)?;
            drop(state);
            for (at, bytes) in data.chunks(BLOCK as usize).enumerate() {
                if sums[at] != HOLE {
                    digests[at] = digest_of(bytes);
                }
            }
            for DamagedBlock { block, .. } in &damaged {
                report_damage(*block);
                digests[(block - blocks.start) as usize] = DAMAGED_DIGEST;
            }
            Ok((digests, damaged))
        })
    }

    /// Returns whether none of these blocks is a hole.
    pub fn is_dense(&self, object: ObjectId, blocks: Range<u64>) -> Result<bool, ChunkError> {
        self.watched(|| {
            self.refuse_purged(object)?;
            let object = self.objects.get(object);
            let state = self.settled(&object, Sender::Levels)?;
            let Some(files) = &state.files else { return Ok(false) };
            Ok(files.find(blocks, true)?.is_none())
        })
    }

    /// Sets the truncate sequence of an object, also to a lower one, and truncates nothing. Creates
    /// the files if necessary, and makes them usable. Durable after the next [`ChunkStore::sync`] of the object, or the
    /// next [`ChunkStore::flush`].
    ///
    /// The caller compares all blocks of the object afterwards. No change of the object may run
    /// between [`ChunkStore::describe`] at the master and this call. Otherwise a later request
    /// could repeat a truncation that was applied here already, and remove what was written since.
    pub fn adopt(&self, object: ObjectId, sequence: u64) -> Result<(), ChunkError> {
        self.watched(|| {
            self.refuse_purged(object)?;
            let id = object;
            let object = self.objects.get(id);
            let is_new = !self.has_files(&object)?;
            // The whole object must be compared, also after an unclean stop.
            let _intent = self.begin_write(id, Regions::WHOLE_FILE, is_new)?;
            object.in_turn(|| {
                let mut state = object.state.write();
                self.load(&object, &mut state, true)?;
                self.move_if_prepared(&object, &mut state, sequence)?;
                let Some(files) = &mut state.files else {
                    unreachable!("loading with `create` opens the files");
                };
                // Even if it has this sequence, because a sync of the header may have failed in an
                // earlier process.
                let result = files.set_truncate_sequence(sequence);
                object.header_changed();
                result
            })
        })
    }

    /// Makes everything durable that was written to any object before the call. Syncs the whole
    /// disk.
    pub fn flush(&self) -> Result<(), ChunkError> {
        self.watched(|| self.objects.sync_all(&*self.disk))
    }

    /// Like [`ChunkStore::read`], but accepts any truncate sequence, and truncates nothing.
    pub fn read_as_is(
        &self,
        object: ObjectId,
        offset: u64,
        length: usize,
    ) -> Result<ReadOut, ChunkError> {
        self.read_for(object, offset, length, Sender::Levels)
    }

    /// Like [`ChunkStore::write`], but accepts any truncate sequence, and truncates nothing.
    pub fn write_as_is(
        &self,
        object: ObjectId,
        offset: u64,
        data: &[u8],
        block_checksums: Option<&[u32]>,
    ) -> Result<Written, ChunkError> {
        let write =
            |room| self.write_from(object, offset, data, block_checksums, Sender::Refills, room);
        // The other members may have used their reserve for it.
        match object.inode.is_shadow() {
            true => self.borrowing_if_full(data.len(), write),
            false => write(Room::AboveReserve),
        }
    }

    /// Returns the length of an object's data file, or 0 if there is none.
    pub fn data_bytes(&self, id: ObjectId) -> Result<u64, ChunkError> {
        self.watched(|| {
            let object = self.objects.get(id);
            let state = self.settled(&object, Sender::Levels)?;
            Ok(state.files.as_ref().map_or(0, |files| files.data_bytes()))
        })
    }

    /// Removes the zeros behind `size` that a copy of the whole last block has added, because a rescue with `cp` uses
    /// the length of the data file. Changes nothing that can be read.
    pub fn trim(&self, id: ObjectId, size: u64) -> Result<(), ChunkError> {
        self.watched(|| {
            let object = self.objects.get(id);
            let mut state = self.settled_to_change(&object, Sender::Refills, false)?;
            state.files.as_mut().map_or(Ok(()), |files| files.trim(size))
        })
    }

    /// Replaces a damaged block by the copy of another member. Returns `false` if the block is not
    /// damaged: then it may be newer than that copy.
    pub fn repair(&self, id: ObjectId, block: u64, copy: &[u8]) -> Result<bool, ChunkError> {
        self.watched(|| {
            let offset = block.saturating_mul(BLOCK);
            check_range(offset, copy.len())?;
            if copy.len() as u64 != BLOCK {
                return Err(ChunkError::Invalid("a repair needs one whole block".to_owned()));
            }
            self.refuse_purged(id)?;
            let object = self.objects.get(id);
            let _intent = self.begin_write(id, Regions::of_bytes(offset, BLOCK), false)?;
            let mut state = self.settled_to_change(&object, Sender::Levels, false)?;
            let Some(files) = &mut state.files else { return Ok(false) };
            match files.read(block, block + 1) {
                Err(ChunkError::Damaged { .. }) => {}
                verified => return verified.map(|_| false),
            }
            let size = files.data_bytes();
            let result =
                files.write(Some(&*self.disk), offset, copy, None).and_then(|_| files.trim(size));
            object.changed();
            result.map(|_| true)
        })
    }

    /// Returns the stored checksum of a block, for [`ChunkStore::spoil`] at another member.
    pub fn stored_checksum(&self, id: ObjectId, block: u64) -> Result<u32, ChunkError> {
        self.watched(|| {
            check_range(block.saturating_mul(BLOCK), BLOCK as usize)?;
            let object = self.objects.get(id);
            let state = self.settled(&object, Sender::Levels)?;
            state.files.as_ref().map_or(Ok(HOLE), |files| files.sum(block))
        })
    }

    /// Returns whether a block was [spoiled](ChunkStore::spoil), so that the disk is not to blame for its damage.
    pub fn is_spoiled(&self, id: ObjectId, block: u64) -> Result<bool, ChunkError> {
        self.watched(|| {
            check_range(block.saturating_mul(BLOCK), BLOCK as usize)?;
            let object = self.objects.get(id);
            let state = self.settled(&object, Sender::Levels)?;
            state.files.as_ref().map_or(Ok(false), |files| files.is_spoiled(block))
        })
    }

    /// Returns whether the checksum of a damaged block confirms a copy. That is wrong only if the disk has lost a write of
    /// the checksum.
    pub fn is_original(&self, id: ObjectId, block: u64, copy: &[u8]) -> Result<bool, ChunkError> {
        self.watched(|| {
            check_range(block.saturating_mul(BLOCK), BLOCK as usize)?;
            let object = self.objects.get(id);
            let state = self.settled(&object, Sender::Levels)?;
            match state.files.as_ref().map(|files| files.was(block, copy)) {
                None | Some(Err(ChunkError::Damaged { .. })) => Ok(false),
                Some(result) => result,
            }
        })
    }

    /// Makes a block damaged, because it may be outdated and no member has a good copy. Its data moves to the
    /// folder `spoiled`. It gets the checksum of the master, which can confirm a copy later.
    pub fn spoil(&self, id: ObjectId, block: u64, checksum: u32) -> Result<(), ChunkError> {
        self.watched(|| {
            let offset = block.saturating_mul(BLOCK);
            check_range(offset, BLOCK as usize)?;
            self.refuse_purged(id)?;
            let object = self.objects.get(id);
            let is_new = !self.has_files(&object)?;
            let _intent = self.begin_write(id, Regions::of_bytes(offset, BLOCK), is_new)?;
            let mut state = self.settled_to_change(&object, Sender::Refills, true)?;
            let Some(files) = &mut state.files else { return Ok(()) };
            spoiled::keep(&*self.disk, files, id.inode, block)?;
            let result = files.spoil(block, checksum);
            object.changed();
            result
        })
    }

    /// Like [`ChunkStore::change_space`] with [`SpaceChange::Punch`], but accepts any truncate
    /// sequence, and truncates nothing. Does not repair a damaged hole: write zeros first.
    pub fn punch_as_is(&self, object: ObjectId, bytes: Range<u64>) -> Result<(), ChunkError> {
        self.change_space_for(object, bytes, SpaceChange::Punch, Sender::Refills)
    }
}

/// Returns the digest of a block that is no hole.
pub fn digest_of(block: &[u8]) -> Digest {
    let hash = digest(&SHA256, block);
    let Some(first) = hash.as_ref().first_chunk() else { unreachable!("SHA-256 has 256 bits") };
    *first
}
