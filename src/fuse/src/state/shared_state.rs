//! Memory that outlives the process which serves a mount: what its successor must know even after a crash.
//!
//! # Invariants
//!
//! Each fact is stored before the reply that depends on it. A process can die between any two stores. Only one process
//! writes at a time. A change of the layout needs a new [`crate::kernel::connection::STATE_VERSION`].

mod handles;
mod last_release;
mod names;
mod risks;

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};

use ministry_client::{LOSS_RECORD_WORDS, Lineage, UNSYNCED_WORDS};
use ministry_types::MinistryId;
use parking_lot::Mutex;
use rustix::fs::MemfdFlags;

pub(crate) use handles::{HandleKind, HandleRecord, Risk};
pub(crate) use names::NAME_SLOTS;

/// The state in a file without a name. Pages that were never used take no memory.
#[derive(Debug)]
pub(crate) struct SharedState {
    layout: &'static Layout,
    names: Option<&'static names::Table>,
    free_slots: Mutex<Vec<usize>>,
    /// Guards the table of risks.
    risks: Mutex<()>,
}

#[derive(Debug)]
#[repr(C)]
struct Layout {
    /// The id of a recent request. It is first in all versions, because the holder reads it.
    last_request: Word,
    instance: Word,
    next_session: Word,
    /// One more than each id, or 0.
    ministries: [Word; 1024],
    risks: risks::Table,
    handles: handles::Table,
    /// The rest takes the place of slots that the last release has and never uses, so that it can take the mount back.
    additions: Additions,
}

#[derive(Debug)]
#[repr(C)]
struct Additions {
    /// Where each handle is in the record of losses.
    cursors: [AtomicU64; handles::USED_SLOTS],
    losses: [AtomicU64; LOSS_RECORD_WORDS],
    spool_use: AtomicU64,
    unsynced: [AtomicU64; UNSYNCED_WORDS],
    _unused:
        [Word; handles::SPARE_WORDS - handles::USED_SLOTS - LOSS_RECORD_WORDS - 1 - UNSYNCED_WORDS],
}

const _: () = assert!(size_of::<Layout>() == 134_619_224, "the last release refuses another size");

/// The layout with `kernel_cache=full`. Programs without that option refuse its size.
#[repr(C)]
struct WithNames {
    layout: Layout,
    names: names::Table,
}

#[derive(Debug)]
#[repr(transparent)]
struct Word(AtomicU64);

impl Word {
    fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    fn set(&self, value: u64) {
        self.0.store(value, Ordering::Release);
    }

    /// Adds 1, and returns the sum.
    fn next(&self) -> u64 {
        self.0.fetch_add(1, Ordering::AcqRel) + 1
    }
}

/// Creates the file of a new mount.
pub(crate) fn create(has_names: bool) -> io::Result<OwnedFd> {
    let file = rustix::fs::memfd_create("ministry-mount", MemfdFlags::CLOEXEC)?;
    let length = if has_names { size_of::<WithNames>() } else { size_of::<Layout>() };
    rustix::fs::ftruncate(&file, length as u64)?;
    Ok(file)
}

impl SharedState {
    /// Maps a file until the process ends.
    pub(crate) fn map(file: &OwnedFd) -> io::Result<SharedState> {
        let length = rustix::fs::fstat(file)?.st_size as usize;
        let (has_names, access) =
            (length == size_of::<WithNames>(), libc::PROT_READ | libc::PROT_WRITE);
        if !has_names && length != size_of::<Layout>() {
            return Err(io::Error::other("the state of the mount has another layout"));
        }
        // SAFETY: the kernel chooses an unused address.
        let start = unsafe {
            libc::mmap(std::ptr::null_mut(), length, access, libc::MAP_SHARED, file.as_raw_fd(), 0)
        };
        if start == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the mapping is aligned, has this size, and stays. The layout has only atomics, for which all bits are valid.
        let layout = unsafe { &*start.cast::<Layout>() };
        // SAFETY: the same holds for the longer layout.
        let names = has_names.then(|| unsafe { &(*start.cast::<WithNames>()).names });
        Ok(SharedState { layout, names, free_slots: Mutex::default(), risks: Mutex::default() })
    }

    /// Returns the memory for the client's record of losses.
    pub(crate) fn losses(&self) -> &'static [AtomicU64] {
        &self.layout.additions.losses
    }

    /// Returns the memory for the client's records of unsynced data at storage.
    pub(crate) fn unsynced(&self) -> &'static [AtomicU64] {
        &self.layout.additions.unsynced
    }

    /// Returns the word with the number of records in the spool.
    pub(crate) fn spool_use(&self) -> &'static AtomicU64 {
        &self.layout.additions.spool_use
    }

    pub(crate) fn note_request(&self, id: u64) {
        self.layout.last_request.set(id);
    }

    pub(crate) fn set_lineage(&self, lineage: &Lineage) {
        self.layout.instance.set(lineage.instance);
        self.layout.next_session.set(lineage.next_session.into());
        let ids = lineage.ministries.iter().map(|id| id.0 + 1).chain([0]);
        self.layout.ministries.iter().zip(ids).for_each(|(word, id)| word.set(id));
    }

    pub(crate) fn instance(&self) -> u64 {
        self.layout.instance.get()
    }

    /// Returns the lineage for a new process.
    pub(crate) fn next_lineage(&self) -> Lineage {
        /// More sessions than a client opens between two calls of [`SharedState::set_lineage`].
        const UNRECORDED: u64 = 4096;
        let Layout { instance, next_session, ministries, .. } = self.layout;
        next_session.set(next_session.get() + UNRECORDED);
        let ministries =
            ministries.iter().map_while(|word| word.get().checked_sub(1)).map(MinistryId).collect();
        Lineage { instance: instance.get(), next_session: next_session.get() as u32, ministries }
    }
}
