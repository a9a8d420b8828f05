//! Gives clients the right to change the data of files at storage, see [`super::writers`].

use std::collections::BTreeSet;

use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{ClientId, InodeId, SessionId};
use ministry_wire::minister::{Ownership, Refusal, WriteRightsReply, WriteRightsRequest};
use tokio::time::Instant;

use super::leases::{Author, busy};
use super::replica::{ReignState, Replica};

impl Replica {
    /// Gives a client the right to change the data of files at storage. Returns when no other client caches
    /// it.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. The client repeats its request.
    pub async fn write_rights(
        &self,
        request: WriteRightsRequest,
        client: ClientId,
    ) -> Result<WriteRightsReply, Refusal> {
        let WriteRightsRequest { session, number, inodes, alone, .. } = request;
        let (_, reign_state) = self.serving_for(session, client).await?;
        inodes.iter().try_for_each(|inode| self.check_ownership(*inode))?;
        let ownership =
            self.give_write_rights(&reign_state, session, number, inodes, alone).await?;
        Ok(WriteRightsReply { reign: reign_state.reign, ownership })
    }

    /// As [`Replica::write_rights`], for a known session. Returns whether the client has the files for itself, if it
    /// wants that.
    pub(super) async fn give_write_rights(
        &self,
        reign_state: &ReignState,
        session: SessionId,
        number: u64,
        inodes: Vec<InodeId>,
        alone: bool,
    ) -> Result<Ownership, Refusal> {
        if !reign_state.writers.has_room() {
            return Err(busy());
        }
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        let mut change = reign_state.leases.begin(Vec::new(), deadline).await?;
        let by = Author::Writer(session);
        self.take_back(reign_state, &mut change, inodes.clone(), by, deadline).await?;
        // Recorded before the change ends: no lease is granted in between.
        reign_state.writers.add(session, number, &inodes);
        if self.sessions.renewed(session).is_none() {
            // It has ended meanwhile.
            reign_state.writers.forget_session(session);
            return Err(Refusal::UnknownSession);
        }
        // Given before the change ends, for the same reason.
        let files: BTreeSet<InodeId> = inodes.into_iter().collect();
        let namespace = *self.machine.namespace();
        let is_late = || self.machine.read(|state| namespace.is_late(state, session));
        // The next minister cannot tell what others have used without a session that was late once.
        if !alone || is_late().map_err(|error| self.unreadable(&error))? {
            return Ok(Ownership::Shared);
        }
        let (leases, turns) = (&reign_state.leases, &reign_state.append_turns);
        let had: Vec<InodeId> =
            files.iter().copied().filter(|file| leases.has_file(session, *file)).collect();
        // In this order: a client that gets the turn to append asks for the file after that.
        let is_given = reign_state.writers.files_of_others(session, &files).is_empty()
            && files.iter().all(|file| leases.give_file(session, *file));
        let taken: Vec<InodeId> =
            files.iter().copied().filter(|file| turns.is_taken(*file)).collect();
        // A client that has got the turn before may be writing.
        let writing: Vec<InodeId> =
            taken.iter().copied().filter(|file| !had.contains(file)).collect();
        leases.forget_files(session, &writing);
        if !is_given || !writing.is_empty() {
            return Ok(Ownership::Shared);
        }
        let is_wanted = !taken.is_empty() || files.iter().any(|file| leases.is_recalled(*file));
        Ok(if is_wanted { Ownership::Wanted } else { Ownership::Alone })
    }
}
