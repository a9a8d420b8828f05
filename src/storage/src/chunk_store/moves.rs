//! Turns a live object into a shadow by renaming its files, when it is cut to zero.
//!
//! The master first *prepares* the move at all in-sync members, which changes nothing that can be read. Whatever then gives
//! the object the sequence of the cut also makes the move: a request, a takeover or a comparison. An empty file in the folder
//! `moves` names each prepared move.
//!
//! # Invariants
//!
//! The new checksum file of the live object is durable under another name before the first rename, and gets its own name
//! last. While it exists, a start completes the move.
//!
//! A prepared object is never cut before its shadow has all its blocks. If a master has begun to copy them meanwhile, the
//! rest is copied here, because a shadow with data is never replaced.

use std::collections::BTreeMap;

use ministry_types::limits::BLOCK_BYTES;
use ministry_types::shadows::Shadow;
use ministry_types::{InodeId, ObjectId, ShardId, TruncateMark};
use parking_lot::Mutex;

use super::block_files::{BlockFiles, Placeholder};
use super::checksums::{BLOCK, HEADER_BYTES, Header, owner_stamp};
use super::object::{Object, ObjectState, Scope, folder_path, object_path, sync_folder};
use super::{ChunkError, ChunkStore, REGION_BYTES, Sender};
use crate::disk::Disk;

const FOLDER: &str = "moves";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Move {
    live: ObjectId,
    shadow: Shadow,
    /// The sequence of the cut.
    cut: u64,
}

/// The prepared moves of a store.
#[derive(Debug, Default)]
pub(super) struct Moves {
    prepared: Mutex<BTreeMap<ObjectId, Move>>,
}

impl Move {
    fn record(self) -> String {
        let (ObjectId { inode, shard }, mark) = (self.live, self.shadow.mark());
        let (sequence, size, cut) = (mark.sequence, mark.size, self.cut);
        format!("{FOLDER}/{:016x}.{:04x}.{sequence:x}.{size:x}.{cut:x}", inode.0, shard.0)
    }

    fn parse(name: &str) -> Option<Move> {
        let parts = name.split('.').map(|part| u64::from_str_radix(part, 16).ok());
        let [inode, shard, sequence, size, cut] = parts.collect::<Option<Vec<_>>>()?[..] else {
            return None;
        };
        let live = ObjectId { inode: InodeId(inode), shard: ShardId(shard.try_into().ok()?) };
        Some(Move { live, shadow: TruncateMark { sequence, size }.shadow()?, cut })
    }

    fn next_sums(self) -> String {
        format!("{}.sum.next", object_path(self.live))
    }

    fn next_data(self) -> String {
        format!("{}.data.next", object_path(self.live))
    }

    /// Takes back what [`Move::commit`] has done.
    fn abort(self, disk: &dyn Disk) -> Result<(), ChunkError> {
        remove(disk, &self.next_sums()).and_then(|()| remove(disk, &self.next_data()))
    }

    /// Makes the move irrevocable. The live object will be empty, and have this sequence. Both its files are created now, so
    /// that a full disk cannot stop the rest.
    fn commit(self, disk: &dyn Disk, sequence: u64) -> Result<(), ChunkError> {
        disk.open(&self.next_data(), true)
            .map_err(ChunkError::from_io("create", &self.next_data()))?;
        write_header(disk, &self.next_sums(), self.live, sequence)?;
        sync_folder(disk, &folder_path(self.live.inode))
    }

    /// Makes the renames that are left.
    fn complete(self, disk: &dyn Disk) -> Result<(), ChunkError> {
        let (shadow, folder) = (self.live.shadow(self.shadow.slot), folder_path(self.live.inode));
        let [data, sums] = ["data", "sum"].map(|end| format!("{}.{end}", object_path(self.live)));
        let [saved_data, saved_sums] =
            ["data", "sum"].map(|end| format!("{}.{end}", object_path(shadow)));
        let (next_data, next_sums) = (self.next_data(), self.next_sums());
        let exists = |path| disk.exists(path).map_err(ChunkError::from_io("check for", path));
        let rename = |from, to| disk.rename(from, to).map_err(ChunkError::from_io("rename", from));
        if !exists(&saved_data)? && exists(&data)? {
            rename(&data, &saved_data)?;
        }
        if !exists(&saved_sums)? && exists(&sums)? {
            write_header(disk, &sums, shadow, self.shadow.sequence)?;
            rename(&sums, &saved_sums)?;
        }
        sync_folder(disk, &folder)?;
        rename(&next_data, &data)?;
        rename(&next_sums, &sums)?;
        sync_folder(disk, &folder)
    }

    /// Completes the move if it was interrupted. Returns whether it still waits for its cut.
    fn recover(self, disk: &dyn Disk) -> Result<bool, ChunkError> {
        match read_sequence(disk, &self.next_sums(), self.live)? {
            // It is committed again, because a sync of the last process may have failed.
            Some(sequence) => self.commit(disk, sequence).and_then(|()| self.complete(disk))?,
            None => self.abort(disk)?,
        }
        let sums = format!("{}.sum", object_path(self.live));
        Ok(read_sequence(disk, &sums, self.live)?.is_some_and(|sequence| sequence < self.cut))
    }
}

/// Gives a checksum file a header durably, and creates it if necessary.
fn write_header(
    disk: &dyn Disk,
    path: &str,
    owner: ObjectId,
    truncate_sequence: u64,
) -> Result<(), ChunkError> {
    let file = disk.open(path, true).map_err(ChunkError::from_io("open", path))?;
    let file = file.ok_or_else(|| ChunkError::Io(format!("cannot create {path}")))?;
    let header = Header { truncate_sequence }.encode();
    let written = file.write_at(&[&header[..], &owner_stamp(&object_path(owner))].concat(), 0);
    written.map_err(|failure| ChunkError::io("write", path, &failure.error))?;
    file.sync().map_err(|error| ChunkError::sync(path, &error))
}

/// Returns the sequence in a checksum file, if that exists and has a header.
fn read_sequence(disk: &dyn Disk, path: &str, owner: ObjectId) -> Result<Option<u64>, ChunkError> {
    let Some(file) = disk.open(path, false).map_err(ChunkError::from_io("open", path))? else {
        return Ok(None);
    };
    let mut bytes = Vec::new();
    file.read_into(&mut bytes, 0, HEADER_BYTES as usize)
        .map_err(ChunkError::from_io("read", path))?;
    Ok(Header::read(&bytes, &object_path(owner)).ok().map(|header| header.truncate_sequence))
}

fn remove(disk: &dyn Disk, path: &str) -> Result<(), ChunkError> {
    disk.remove(path).map(drop).map_err(ChunkError::from_io("remove", path))
}

impl Moves {
    /// Call this before any object is opened, which would create the files that an interrupted move has renamed.
    pub(super) fn open(disk: &dyn Disk) -> Result<Moves, ChunkError> {
        let names = disk.list(FOLDER).map_err(ChunkError::from_io("list", FOLDER))?;
        let moves = Moves::default();
        for one in names.iter().filter_map(|name| Move::parse(name)) {
            match one.recover(disk) {
                Ok(true) => drop(moves.prepared.lock().insert(one.live, one)),
                Ok(false) => remove(disk, &one.record())?,
                // The other members have the object.
                Err(error @ (ChunkError::Device(_) | ChunkError::Io(_))) => {
                    tracing::error!(object = %one.live, %error, "cannot complete a move");
                    remove(disk, &one.record())?;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(moves)
    }

    pub(super) fn has(&self, live: ObjectId) -> bool {
        self.prepared.lock().contains_key(&live)
    }

    /// Forgets the move of an object, if it has one. The caller has its lock.
    pub(super) fn cancel(&self, disk: &dyn Disk, live: ObjectId) -> Result<(), ChunkError> {
        let cancelled = self.prepared.lock().remove(&live);
        cancelled.map_or(Ok(()), |one| remove(disk, &one.record()))
    }

    fn add(&self, disk: &dyn Disk, one: Move) -> Result<(), ChunkError> {
        if self.prepared.lock().get(&one.live) != Some(&one) {
            self.cancel(disk, one.live)?;
        }
        disk.create_dir(FOLDER).map_err(ChunkError::from_io("create", FOLDER))?;
        disk.open(&one.record(), true).map_err(ChunkError::from_io("create", FOLDER))?;
        self.prepared.lock().insert(one.live, one);
        sync_folder(disk, "")?;
        sync_folder(disk, FOLDER)
    }
}

impl ChunkStore {
    /// Returns a hash of the checksums of a live object, in which zeros equal holes. `None`: it cannot become this shadow,
    /// because that has data already, or would get some that no snapshot needs. Or there is no room for the new, empty object.
    pub fn fingerprint(&self, id: ObjectId, shadow: Shadow) -> Result<Option<u64>, ChunkError> {
        self.watched(|| {
            let target = self.objects.get(id.shadow(shadow.slot));
            if self.usage()?.available_for_freeing() < HEADER_BYTES
                || !self.is_vacant(&target, &mut target.state.write(), shadow.sequence)?
            {
                return Ok(None);
            }
            let object = self.objects.get(id);
            let state = self.settled(&object, Sender::Levels)?;
            let Some(files) = &state.files else { return Ok(None) };
            let (hash, end) = files.fingerprint()?;
            Ok((end <= shadow.end.next_multiple_of(BLOCK)).then_some(hash))
        })
    }

    /// Applies the marks, syncs the object, and prepares its move into their shadow for the cut with this sequence.
    pub fn prepare_move(
        &self,
        id: ObjectId,
        marks: &[TruncateMark],
        cut: u64,
    ) -> Result<(), ChunkError> {
        let shadow = Shadow::current(marks)
            .ok_or_else(|| ChunkError::Invalid("a move needs a shadow".to_owned()))?;
        self.watched(|| {
            self.refuse_purged(id)?;
            let object = self.objects.get(id);
            let state = self.settled_to_change(&object, Sender::Knows(marks), false)?;
            let Some(files) = &state.files else { return Ok(()) };
            let punched = files.punch_zeros();
            object.changed();
            drop(state);
            punched?;
            self.timed_sync(&object, Scope::Checksums)?;
            let _state = object.state.read();
            self.moves.add(&*self.disk, Move { live: id, shadow, cut })
        })
    }

    /// Makes a prepared move, if the object is about to get the sequence of its cut or a later one. The caller has its
    /// turn, and then gives it that sequence. After an error that is not fatal, the object still has its data.
    pub(super) fn move_if_prepared(
        &self,
        object: &Object,
        state: &mut ObjectState,
        sequence: u64,
    ) -> Result<(), ChunkError> {
        let prepared = self.moves.prepared.lock().get(&object.id).copied();
        let Some(one) = prepared.filter(|one| one.cut <= sequence) else { return Ok(()) };
        let is_due = |files: &&BlockFiles| {
            files.defect().is_none()
                && (one.shadow.sequence..one.cut).contains(&files.truncate_sequence())
        };
        if state.files.as_ref().filter(is_due).is_some() {
            if self.rename_to_shadow(one, state, sequence)? {
                metrics::counter!("ministry_storage_moved_objects_total").increment(1);
                self.load(object, state, false)?;
            } else if let Some(files) = &state.files {
                self.copy_to_shadow(one, files)?;
            }
        }
        self.moves.cancel(&*self.disk, object.id)
    }

    /// Returns `false` if the shadow is not vacant. Otherwise the files of the live object are closed.
    fn rename_to_shadow(
        &self,
        one: Move,
        state: &mut ObjectState,
        sequence: u64,
    ) -> Result<bool, ChunkError> {
        let target = self.objects.get(one.live.shadow(one.shadow.slot));
        target.in_turn(|| {
            let mut saved = target.state.write();
            let is_vacant = self.is_vacant(&target, &mut saved, one.shadow.sequence)?;
            let Some(files) = state.files.as_ref().filter(|_| is_vacant) else { return Ok(false) };
            // A repair may have written since the move was prepared.
            files.punch_zeros()?;
            files.handles().sync_data()?;
            files.handles().sync_sums()?;
            if saved.files.is_some() {
                self.remove_files(target.id, &mut saved)?;
                sync_folder(&*self.disk, &folder_path(target.id.inode))?;
            }
            if let Err(error) = one.commit(&*self.disk, sequence) {
                return one.abort(&*self.disk).and(Err(error));
            }
            (*state, *saved) = Default::default();
            self.index.insert(target.id);
            one.complete(&*self.disk).map_err(ChunkError::into_fatal).map(|()| true)
        })
    }

    /// Durably gives the shadow the blocks that it lacks.
    fn copy_to_shadow(&self, one: Move, live: &BlockFiles) -> Result<(), ChunkError> {
        let (target, end) = (one.live.shadow(one.shadow.slot), one.shadow.end.div_ceil(BLOCK));
        let mut at = 0;
        while let Some(first) = live.next_used(at)?.filter(|first| *first < end) {
            at = end.min(first + REGION_BYTES / BLOCK);
            let mut data = Vec::new();
            for block in first..at {
                match live.read(block, block + 1) {
                    Err(ChunkError::Damaged { .. }) => {
                        let mut lost = [0; BLOCK_BYTES];
                        Placeholder::Damaged.fill(target.inode, block, &mut lost);
                        data.extend(lost);
                    }
                    read => data.extend(read?.data),
                }
            }
            match self.save(target, first * BLOCK, &data, &[one.shadow.own_mark()]) {
                // Nobody reads this copy of the shadow: it is unusable or removed, or a later one has its slot.
                Err(
                    ChunkError::Damaged { .. }
                    | ChunkError::Purged
                    | ChunkError::StaleTruncate { .. },
                ) => return Ok(()),
                saved => saved?,
            }
        }
        self.sync_scope(target, Scope::Checksums)
    }

    /// Makes a prepared move before an object is replaced. It may be replaced only because it lacks the cut.
    pub(super) fn move_before_reset(
        &self,
        object: &Object,
        state: &mut ObjectState,
    ) -> Result<(), ChunkError> {
        let Some(one) = self.moves.prepared.lock().get(&object.id).copied() else { return Ok(()) };
        let loaded = self.load(object, state, false);
        match loaded.and_then(|()| self.move_if_prepared(object, state, one.cut)) {
            Err(error @ (ChunkError::Fatal(_) | ChunkError::Device(_))) => Err(error),
            _ => self.moves.cancel(&*self.disk, object.id),
        }
    }

    /// Returns whether a slot has no data, and no later shadow.
    fn is_vacant(
        &self,
        target: &Object,
        state: &mut ObjectState,
        shadow: u64,
    ) -> Result<bool, ChunkError> {
        match self.load(target, state, false) {
            Err(ChunkError::Damaged { .. } | ChunkError::Expected | ChunkError::Purged) => {
                return Ok(false);
            }
            loaded => loaded?,
        }
        let Some(files) = &state.files else { return Ok(true) };
        Ok(files.defect().is_none() && files.truncate_sequence() <= shadow && !files.has_data()?)
    }
}
