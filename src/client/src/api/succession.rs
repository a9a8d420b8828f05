//! Lets a client in a new process go on as an earlier one. It is for the mount, and not part of the promised API.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use ministry_types::locks::LockOwner;
use ministry_types::{Caller, FsError, InodeId, MinistryId};

use super::client::Client;
use crate::files::open_files::{FileHandle, OpenFlags};

/// What identifies a running client at the ministries.
#[derive(Debug, Clone, Default)]
pub struct Lineage {
    /// The start of its session ids.
    pub instance: u64,
    /// The number of its next session.
    pub next_session: u32,
    /// Where it has sessions.
    pub ministries: Vec<MinistryId>,
}

/// An open file of an earlier process.
#[derive(Debug, Clone)]
pub struct CarriedFile {
    /// The file.
    pub inode: InodeId,
    /// Who has opened it.
    pub caller: Caller,
    /// A result of [`FileHandle::carried_flags`].
    pub flags: u8,
    /// The owners of the locks that were taken through it.
    pub locks: Vec<LockOwner>,
}

impl FileHandle {
    /// Returns its flags as bits, which later releases read.
    #[doc(hidden)]
    pub fn carried_flags(&self) -> u8 {
        let OpenFlags { read, write, execute, append, no_access_time, .. } = self.flags;
        let is_unnamed = self.file().is_unnamed.load(Ordering::Acquire);
        let (is_append_only, is_refused) = (self.is_append_only(), self.has_unreported_refusals());
        let bits =
            [read, write, execute, append, no_access_time, is_append_only, is_unnamed, is_refused];
        bits.into_iter().rfold(0, |all, bit| all << 1 | u8::from(bit))
    }

    /// Returns who has opened it.
    #[doc(hidden)]
    pub fn opener(&self) -> &Caller {
        &self.caller
    }
}

#[doc(hidden)]
impl Client {
    /// Returns what [`Client::succeed`] needs.
    pub fn lineage(&self) -> Lineage {
        let sessions = &self.core.sessions;
        let (instance, next_session) = sessions.ministries.numbering();
        Lineage {
            instance,
            next_session,
            ministries: sessions.all().iter().map(|of| of.ministry).collect(),
        }
    }

    /// Returns whether the end of this process would neither lose a change that has returned, nor hide a loss.
    pub fn has_sent_all(&self) -> bool {
        let sessions = &self.core.sessions;
        // In the order in which a change passes through them.
        sessions.pending.behind.unwritten().is_empty()
            && !sessions.all().iter().any(|of| of.journal.is_sending())
            && sessions.pending.unlogged.ministries().is_empty()
            && !sessions.pending.losses.has_write_error()
    }

    /// Returns what the last change of a name has moved there and removed, if the end of this process would undo it.
    pub fn unsent_at(&self, to: (InodeId, &[u8])) -> Vec<InodeId> {
        let sessions = self.core.sessions.all();
        sessions.iter().flat_map(|of| of.journal.unsent_at(to)).flatten().collect()
    }

    /// Passes on the objects that have lost changes since the last call, and whether changes of names may be among these.
    pub fn take_harmed(&self, take: impl FnMut(InodeId, bool)) {
        self.core.sessions.pending.losses.take_harmed(take);
    }

    /// Returns the leases on locks. Then returns whether a successor can take over without fences. No call may run.
    pub async fn come_to_rest(&self) -> bool {
        let sessions = &self.core.sessions;
        sessions.settle_all().await;
        self.core.locks.return_all_leases().await
            && sessions.files.locks.is_at_rest()
            && sessions.are_all_open()
            && self.has_sent_all()
    }

    /// Returns the owners for a [`CarriedFile`], and whether its next `fsync` must fail. Fails if it has lost its locks.
    pub fn carried_state(&self, file: &FileHandle) -> Result<(Vec<LockOwner>, bool), FsError> {
        let book = &self.core.sessions.files.locks;
        let owners = book.holders(file.inode(), file.id());
        if book.is_lost_for(file.locks()) {
            Err(FsError::LocksLost)
        } else {
            Ok((owners, file.has_unreported_losses()))
        }
    }

    /// Takes the place of a client whose process has ended, and opens its files without a message. It must be the first
    /// call. `is_orderly`: that client had come to rest.
    pub fn succeed(
        &self,
        lineage: &Lineage,
        is_orderly: bool,
        files: Vec<CarriedFile>,
    ) -> Result<Vec<FileHandle>, FsError> {
        let sessions = &self.core.sessions;
        sessions.ministries.set_numbering(lineage.instance, lineage.next_session);
        sessions.succeed(&lineage.ministries, is_orderly, || {
            files.into_iter().map(|file| self.reopen(file)).collect()
        })
    }

    fn reopen(
        &self,
        CarriedFile { inode, caller, flags, locks }: CarriedFile,
    ) -> Result<FileHandle, FsError> {
        let [read, write, execute, append, no_access_time, is_append_only, is_unnamed, is_refused] =
            std::array::from_fn(|at| flags >> at & 1 == 1);
        let (sessions, flags) = (
            &self.core.sessions,
            OpenFlags { read, write, execute, append, no_access_time, ..OpenFlags::default() },
        );
        let mut opened = sessions.files.open.begin(inode)?;
        opened.is_append_only = is_append_only;
        let file = FileHandle {
            ids: sessions.ministries.grant().ids,
            opened: Arc::new(opened),
            caller,
            flags,
        };
        file.file().is_unnamed.fetch_or(is_unnamed, Ordering::AcqRel);
        if is_refused {
            file.inherit_refusal();
        }
        for owner in locks {
            let ministry = sessions.ministries.owner(inode).unwrap_or(MinistryId::ROOT);
            sessions.files.locks.adopt(ministry, (inode, owner), file.id());
        }
        Ok(file)
    }
}
