//! Takes leases back from clients, before a change or a read of another one.

pub mod maintenance;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ministry_namespace::{Affected, Command, CommandReply, RevivalStep};
use ministry_transport::trace::{self, Stage};
use ministry_types::inode_set::InodeSet;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::operations::Operation;
use ministry_types::{InodeId, SessionId, mutant};
use ministry_wire::minister::{ChangeRequest, Refusal};
use tokio::time::{Instant, timeout};

use super::admission::Admission;
use super::orphans::Orphans;
use super::writes::Writes;
use crate::member::Member;
use crate::minister::reign::Reign;
use crate::minister::state::leases::{Author, Change, busy};

/// How long a request waits for the return of a lease, before its client must repeat it. This is short, so that no lock is
/// granted long after its program was interrupted.
const RECALL_WAIT: Duration = Duration::from_millis(50);

/// Takes leases back. A client that does not return them loses its session, and that takes further leases back.
pub struct Recalls {
    pub(crate) member: Arc<Member>,
    pub(crate) reign: Arc<Reign>,
    pub(crate) orphans: Arc<Orphans>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) writes: Arc<Writes>,
}

impl Recalls {
    /// Takes leases back for a change, as [`Change::take_back`]. Returns whether a client may have had one of the inodes for
    /// itself. None of them leaves the ministry until the change ends.
    pub(crate) async fn take_back(
        &self,
        change: &mut Change<'_>,
        objects: Vec<InodeId>,
        by: Author<'_>,
        deadline: Instant,
    ) -> Result<bool, Refusal> {
        let directories = change.affected.names.iter().map(|(directory, _)| *directory);
        let inodes: Vec<InodeId> = directories.chain(objects.iter().copied()).collect();
        self.admission.await_unblocked(&inodes).await?;
        let had_own = self.recall(change, objects, by, deadline).await?;
        self.admission.check_unblocked(&inodes)?;
        Ok(had_own)
    }

    /// As [`Recalls::take_back`], also for inodes that a migration has blocked.
    pub(crate) async fn recall(
        &self,
        change: &mut Change<'_>,
        objects: Vec<InodeId>,
        by: Author<'_>,
        deadline: Instant,
    ) -> Result<bool, Refusal> {
        let mut has_waited = false;
        if !self.reign.is_open() {
            let directories = change.affected.names.iter().map(|(directory, _)| *directory);
            let inodes: Vec<InodeId> = directories.chain(objects.iter().copied()).collect();
            has_waited = self.admission.await_reports(&inodes).await?;
            // Nobody else has a lease on what a client changes in its journal.
            if !inodes.is_empty() && !matches!(by, Author::Journal(_)) {
                has_waited |= self.admission.await_read_leases().await?;
            }
        }
        let lapses = |session| self.reign.lapses(session);
        let taken = change.take_back(objects, by, lapses, deadline).await?;
        for recall in taken.silent {
            self.end_silent_owner(recall).await?;
        }
        Ok(taken.had_own || has_waited)
    }

    /// Begins a change of objects by the log that no request names. The caller must end the logging when the
    /// change was applied.
    pub(crate) async fn begin_change(
        &self,
        objects: Vec<InodeId>,
        by: Author<'_>,
    ) -> Result<Change<'_>, Refusal> {
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        let mut change = self.reign.leases.begin(Vec::new(), deadline).await?;
        self.take_back(&mut change, objects, by, deadline).await?;
        change.begin_logging();
        Ok(change)
    }

    /// Begins the journal of a client that affects these inodes.
    pub(crate) async fn begin_journal(
        &self,
        session: SessionId,
        inodes: BTreeSet<InodeId>,
    ) -> Result<Change<'_>, Refusal> {
        let (inodes, deadline) = (Vec::from_iter(inodes), Instant::now() + ATTEMPT_TIMEOUT);
        let mut change = self.reign.leases.begin(Vec::new(), deadline).await?;
        self.take_back(&mut change, inodes.clone(), Author::Journal(session), deadline).await?;
        self.recall_foreign(session, inodes).await?;
        change.begin_logging();
        Ok(change)
    }

    /// Recalls those objects of a client's journal that another client has in its own, whose steps would fail after a foreign
    /// change. Only a modified client or a late request has any. Returns whether there were some.
    pub(crate) async fn recall_foreign(
        &self,
        session: SessionId,
        mut inodes: Vec<InodeId>,
    ) -> Result<bool, Refusal> {
        inodes.retain(|inode| self.reign.leases.is_journaled_by_others(session, *inode));
        if inodes.is_empty() || mutant!("journal-enters-a-foreign-directory") {
            return Ok(false);
        }
        self.share(inodes, &[session]).await.map(|()| true)
    }

    /// Takes directories, files and regions back from the clients that have them for themselves, except from
    /// the spared ones.
    pub(crate) async fn share(
        &self,
        inodes: Vec<InodeId>,
        spared: &[SessionId],
    ) -> Result<(), Refusal> {
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        let lapses = |session| self.reign.lapses(session);
        for recall in self.reign.leases.share(inodes, spared, lapses, deadline).await? {
            self.end_silent_owner(recall).await?;
        }
        Ok(())
    }

    /// Begins the change of a request. Returns when no other client uses records that it affects.
    /// `None`: another ministry must get it.
    pub(crate) async fn begin_requested(
        &self,
        request: &ChangeRequest,
    ) -> Result<Option<Change<'_>>, Refusal> {
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        let namespace = *self.member.machine.namespace();
        let operation = &request.operation;
        // Frozen records can make this wrong. The change then waits, and asks again.
        let affected = || {
            self.reign.read(|state| match namespace.is_misrouted(state, operation)? {
                true => Ok(None),
                false => namespace.affected(state, operation).map(Some),
            })
        };
        let by = request.cache.as_ref().map_or(Author::Any, |cache| Author::Client {
            session: request.id.session,
            cache,
            is_current: cache.reign == self.reign.id,
        });
        loop {
            let names = Affected::names(&request.operation);
            let mut change = self.reign.leases.begin(names, deadline).await?;
            change.spares_regions = matches!(
                request.operation,
                Operation::ReportWrite { .. } | Operation::Extend { .. }
            );
            let batches = self.member.machine.frozen.subscribe();
            let Some(before) = affected()? else { return Ok(None) };
            let objects = before.objects.clone();
            let had_own = self.take_back(&mut change, objects, by, deadline).await?;
            // The journal of that client, or another ministry, may have given the names to other objects.
            let is_outdated = had_own || batches.has_changed().unwrap_or(true);
            if !is_outdated || affected()? == Some(before) {
                return Ok(Some(change));
            }
        }
    }

    /// Fences a file: storage then rejects data that was sent before.
    pub(crate) async fn fence(&self, inode: InodeId) -> Result<(), Refusal> {
        self.log_fence(inode, Command::Fence { epoch: self.reign.epoch, inode }).await
    }

    /// Fences a file above the truncate marks that storage has, and that a revival has lost here.
    pub async fn renew_marks(&self, inode: InodeId) -> Result<(), Refusal> {
        let (context, mut step) = (&self.member.context, RevivalStep::Fence as fn(_, _) -> _);
        if context.map.borrow().tiers.were_used() {
            step = RevivalStep::FenceMarked;
        }
        let step = step(inode, context.clock.now());
        self.log_fence(inode, Command::Revival { epoch: self.reign.epoch, step }).await
    }

    async fn log_fence(&self, inode: InodeId, fence: Command) -> Result<(), Refusal> {
        // The fence is in the layout of the file.
        let mut change = self.begin_change(vec![inode], Author::Fence).await?;
        // A client that may only rename the file has its old layout. Storage rejects that, so nobody waits.
        self.reign.leases.recall_journaled(inode);
        let reply = self.writes.settle_then(inode, fence).await;
        change.end_logging(&reply);
        match reply? {
            CommandReply::Done => Ok(()),
            // Storage must confirm earlier truncations first.
            _ => Err(Refusal::Busy { retry_after: Duration::from_millis(50) }),
        }
    }

    /// Takes a file in the trash back from the client that may have created it in a journal. No lease shows such a file,
    /// and without a name it does not leave the journal with its directory.
    pub(crate) async fn recall_from_creator(&self, inode: InodeId) -> Result<(), Refusal> {
        let namespace = self.member.machine.namespace();
        let creator = self.reign.read(|state| {
            if !namespace.is_in_trash(state, inode)? || namespace.is_retained(state, inode)? {
                return Ok(None);
            }
            // A suspended session keeps its numbers for any time. Its changes are checked for conflicts when it returns.
            match namespace.reservations(state, &InodeSet::of([inode]))?.into_keys().next() {
                Some(creator) if namespace.is_session_open(state, creator)? => Ok(Some(creator)),
                _ => Ok(None),
            }
        })?;
        let Some(creator) = creator.filter(|_| !mutant!("restored-file-stays-in-a-journal")) else {
            return Ok(());
        };
        // No claim covers the file.
        self.reign.opened().await?;
        self.reign.sessions.renewed(creator).ok_or_else(busy)?;
        self.reign.leases.presume_name(creator, inode);
        self.share(vec![inode], &[]).await
    }

    /// Takes the lease on the locks of a file back, if a session other than `asker` has it. Returns when the log has the
    /// locks. The state machine rejects a request that meets a new lease, so this need not be linearizable.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub(crate) async fn recall_locks(
        &self,
        asker: SessionId,
        inode: InodeId,
    ) -> Result<(), Refusal> {
        let present =
            || self.reign.read(|state| self.member.machine.namespace().lock_lease(state, inode));
        let Some(lease) = present()?.filter(|lease| lease.session != asker) else { return Ok(()) };
        let _waiting = trace::waiting(Stage::Recall);
        let listening = self.member.machine.lock_waits.listen((lease.session, lease.number));
        let ended = listening.settled.notified();
        tokio::pin!(ended);
        ended.as_mut().enable();
        if present()? != Some(lease) {
            return Ok(());
        }
        // Otherwise the lease ends when the end of the session is logged.
        if self.reign.sessions.renewed(lease.session).is_some() {
            self.reign.leases.recall_locks(inode, lease);
        }
        timeout(RECALL_WAIT, ended).await.map_err(|_| busy())
    }
}
