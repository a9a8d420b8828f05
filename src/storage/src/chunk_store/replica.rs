//! Whether an object can be used as a whole, and how it is replaced if not.
//!
//! An object is *unusable* if its files are gone, its header is missing, damaged or that of another object, or its
//! checksums end before its data. Holes and truncations are unknown then, so no block of it is read.
//!
//! # Invariants
//!
//! From [`ChunkStore::reset`] to [`ChunkStore::reinstate`], an object is unusable, also after a loss of power.

use ministry_types::ObjectId;
use ministry_types::stores::Replica;

use super::block_files::{BlockFiles, Defect};
use super::intents::Regions;
use super::object::{ObjectState, Scope, data_path, object_path};
use super::{ChunkError, ChunkStore};

impl ChunkStore {
    /// Returns what the disk has of an object now, whatever files of it are open. Gives it the stamp of its owner.
    pub fn examine(&self, id: ObjectId) -> Result<Replica, ChunkError> {
        self.watched(|| {
            if self.is_purged(id.inode) {
                return Ok(Replica::Purged);
            }
            let object = self.objects.get(id);
            // Files are replaced only in the turn.
            object.in_turn(|| {
                let mut state = object.state.write();
                state.files.as_mut().map_or(Ok(()), BlockFiles::notice_changes)?;
                if state.files.as_ref().is_some_and(|files| files.defect().is_none()) {
                    let fresh = BlockFiles::open(&*self.disk, &object_path(id))?;
                    // A failed write of unsynced data is reported to the files that were open.
                    if object.is_clean() || fresh.as_ref().is_none_or(|new| new.defect().is_some())
                    {
                        *state = ObjectState { loaded: fresh.is_some(), files: fresh, ..*state };
                    }
                }
                match self.load(&object, &mut state, false) {
                    Err(ChunkError::Damaged { .. } | ChunkError::Expected) => {
                        return Ok(Replica::Lost);
                    }
                    Err(ChunkError::Purged) => return Ok(Replica::Purged),
                    loaded => loaded?,
                }
                let Some(files) = &mut state.files else { return Ok(Replica::Absent) };
                Ok(match files.defect() {
                    Some(Defect::Headerless) => Replica::Headerless,
                    Some(Defect::Other) => Replica::Unusable,
                    None => {
                        files.stamp()?;
                        Replica::Usable {
                            sequence: files.truncate_sequence(),
                            length: files.data_bytes(),
                            has_data: files.has_data()?,
                        }
                    }
                })
            })
        })
    }

    /// Returns whether this process has seen files of the object, or expects them. Reads only memory.
    pub fn knows(&self, id: ObjectId) -> bool {
        self.index.contains(id)
    }

    /// Returns whether the data file of an object is on the disk.
    pub fn is_on_disk(&self, id: ObjectId) -> Result<bool, ChunkError> {
        let path = data_path(id);
        self.watched(|| self.disk.exists(&path).map_err(ChunkError::from_io("check for", &path)))
    }

    /// Records that the other members have the object. If it has no files, it counts as lost until the process ends.
    pub fn expect(&self, id: ObjectId) {
        let object = self.objects.get(id);
        let mut state = object.state.write();
        if state.files.is_none() && !self.is_purged(id.inode) {
            self.index.expect(id);
            state.loaded = false;
        }
    }

    /// Makes an object empty and unusable. The caller then writes the blocks of another member with
    /// [`ChunkStore::write_as_is`].
    pub fn reset(&self, id: ObjectId) -> Result<(), ChunkError> {
        self.watched(|| {
            self.refuse_purged(id)?;
            let object = self.objects.get(id);
            // The whole object must be compared, also after an unclean stop.
            let _intent = self.begin_write(id, Regions::WHOLE_FILE, false)?;
            object.in_turn(|| {
                let mut state = object.state.write();
                if state.purged {
                    return Err(ChunkError::Purged);
                }
                self.move_before_reset(&object, &mut state)?;
                self.make_folder(id)?;
                self.index.insert(id);
                *state = ObjectState::default();
                object.made();
                let files = BlockFiles::reset(&*self.disk, &object_path(id))?;
                *state = ObjectState { loaded: true, files: Some(files), purged: false };
                Ok(())
            })
        })
    }

    /// Makes an object usable, with the blocks that it has and this truncate sequence. Durable on return.
    pub fn reinstate(&self, id: ObjectId, sequence: u64) -> Result<(), ChunkError> {
        self.sync(id)?;
        self.adopt(id, sequence)?;
        self.watched(|| self.timed_sync(&self.objects.get(id), Scope::Header))
    }
}
