//! Lets the kernel keep names, absent names and the attributes of closed files for long, with `kernel_cache=full`.
//!
//! The kernel checks the attributes of a directory before it uses a name in it. They keep their short timeout, and so are a
//! *gate*: a mount that does not answer lets nobody pass.
//!
//! # Invariants
//!
//! A request at a gate is answered only while the read lease runs and nothing revoked is behind it, or while the
//! changes of others still wait for this mount.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::time::Duration;

use ministry_client::hold_points;
use ministry_types::{Attributes, FileKind, FsError, InodeId};
use tokio::time::{Instant, sleep, timeout};

use super::changes::Change;
use super::expiry::PROBE_PAUSE;
use super::gate_table::{GateTable, Passage, Round};
use super::table::Part;
use super::{KernelTimeouts, Ticket, admit};
use crate::callers::caller_thread::{self, CallId, Reach};

/// The timeout of what is behind a gate.
pub(super) const LONG: Duration = Duration::from_secs(3600);
/// After so long without progress, a request at a gate may hold the lock that the expiry waits for.
const STALL: Duration = Duration::from_millis(50);
/// Number of such times after which a call is refused that probably has no lock, or that the kernel may not repeat.
const DOUBTFUL_STALLS: u32 = 20;
/// The same for answering a call that seems to be a repetition. Another holder of the lock is refused much earlier.
const RETRY_STALLS: u32 = 6;
/// Pause between looks at the threads that may not have applied their replies.
const SETTLE_PAUSE: Duration = Duration::from_millis(250);

/// What a thread has asked before it comes to a gate.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AtGate {
    /// Its last request was a lookup of an absent name there.
    pub has_missed: bool,
    /// It has got `ESTALE`, for any reason, and has sent only the requests of a path walk since.
    pub may_be_retry: bool,
    /// The call that has got it, if that is known.
    pub refused_call: Option<CallId>,
}

/// What a call gets at a shut gate whose expiry makes no progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Pass,
    Wait,
    Refuse,
}

impl AtGate {
    /// Adds what `/proc` shows. A repeated call can end with a lookup, so that the next one seems to continue it.
    fn in_call(self, call: Option<CallId>) -> AtGate {
        let is_other = call.zip(self.refused_call).is_some_and(|(call, refused)| call != refused);
        AtGate { may_be_retry: self.may_be_retry && !is_other, ..self }
    }

    /// `refuse` records a refusal, and returns whether it is the first one of this call at this gate.
    fn judge(self, reach: Option<Reach>, stalls: u32, refuse: impl FnOnce() -> bool) -> Verdict {
        match reach {
            Some(Reach::Descriptor) => Verdict::Pass,
            // It has looked its own name up under the lock, and uses no other one.
            Some(Reach::PathToSocket) if self.has_missed => Verdict::Pass,
            Some(Reach::PathWithoutLock) => Verdict::Wait,
            // The kernel looks each name of a repeated call up again, and would not repeat it once more.
            _ if self.may_be_retry && stalls >= RETRY_STALLS => Verdict::Pass,
            _ if self.may_be_retry => Verdict::Wait,
            None if stalls < DOUBTFUL_STALLS => Verdict::Wait,
            _ => match (reach, refuse()) {
                // It can have the lock again before it has passed this gate.
                (Some(Reach::PathToAttributes), false) => Verdict::Pass,
                // Others can only below an overlay.
                (_, false) if stalls < DOUBTFUL_STALLS => Verdict::Wait,
                _ => Verdict::Refuse,
            },
        }
    }
}

/// A lookup or a listing under way, for which the kernel may have locked its directory.
#[derive(Debug)]
pub(crate) struct Reading<'a> {
    timeouts: &'a KernelTimeouts,
    directory: InodeId,
}

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        let mut table = self.timeouts.table.lock();
        if let Some(count) = table.reading.remove(&self.directory).filter(|count| *count > 1) {
            table.reading.insert(self.directory, count - 1);
        }
    }
}

impl KernelTimeouts {
    pub(crate) fn reading(&self, directory: InodeId) -> Option<Reading<'_>> {
        *self.is_gated.then(|| self.table.lock())?.reading.entry(directory).or_default() += 1;
        Some(Reading { timeouts: self, directory })
    }

    pub(crate) fn has_gates(&self) -> bool {
        self.is_gated && self.is_on()
    }

    /// Changes the table, and starts the expiries that this needs.
    pub(super) fn with_gates<T>(&self, change: impl FnOnce(&mut GateTable) -> T) -> Option<T> {
        let mut table = self.is_gated.then(|| self.table.lock())?;
        let gates = table.gates.as_mut()?;
        let result = change(gates);
        self.start_expiries(gates);
        Some(result)
    }

    pub(super) fn start_expiries(&self, gates: &mut GateTable) {
        for directory in gates.unstarted.drain(..) {
            if let Some(this) = self.this.upgrade() {
                self.runtime.spawn(this.expire_behind_gate(directory));
            }
        }
    }

    /// Revokes what an earlier process has left in the kernel. Must be called before the first request.
    pub(crate) fn take_over(&self) {
        self.table.lock().is_successor = true;
        self.with_gates(|gates| gates.inherit(Instant::now()));
    }

    /// Invalidates an object that the kernel may have from an earlier process. A first lookup would leave its old ACL there.
    pub(crate) fn drop_inherited(&self, inode: InodeId) -> bool {
        let is_successor = self.table.lock().is_successor;
        !is_successor || self.expire_attributes(inode)
    }

    /// Waits until each revoked name was expired once.
    pub(crate) async fn drain(&self) {
        while let (progress, Some(true)) =
            (self.progress.notified(), self.with_gates(|gates| gates.is_expiring()))
        {
            progress.await;
        }
    }

    /// Waits until a thread may use the names in a directory. After [`FsError::Stale`], the kernel repeats its call.
    pub(crate) async fn pass_gate(
        &self,
        directory: InodeId,
        thread: u32,
        walk: AtGate,
    ) -> Result<(), FsError> {
        self.client.use_read_lease(directory).await;
        let (lease, ids) = (self.lease(directory), self.client.id_map());
        if self.table.lock().ids.replace(ids).is_some_and(|before| before != ids) {
            self.revoke_object(None);
        }
        let lease = lease.map(|(_, until)| until);
        let mut passage = self.with_gates(|gates| gates.pass(directory, lease, Instant::now()));
        if matches!(passage, Some(Passage::Shut(_))) {
            metrics::counter!("ministry_fuse_kernel_waits_total").increment(1);
        }
        let mut stalls = 0;
        while let Some(Passage::Shut(rounds)) = passage {
            let look = || self.with_gates(|gates| gates.passage(directory, Instant::now()));
            let moved = async {
                while let (progress, true) =
                    (self.progress.notified(), look() == Some(Passage::Shut(rounds)))
                {
                    progress.await;
                }
            };
            // A request under way holds the lock then, so this call does not.
            let is_in_use = || {
                let table = self.table.lock();
                table.changing.contains_key(&directory) || table.reading.contains_key(&directory)
            };
            if timeout(STALL, moved).await.is_ok() || is_in_use() {
                stalls = 0;
            } else {
                stalls += 1;
                let read = move || (caller_thread::reach(thread), caller_thread::call_id(thread));
                let (reach, call) = self.runtime.spawn_blocking(read).await.unwrap_or_default();
                let refuse = || {
                    self.with_gates(|gates| gates.refuse(directory, (thread, call), Instant::now()))
                        != Some(false)
                };
                match walk.in_call(call).judge(reach, stalls, refuse) {
                    Verdict::Pass => return Ok(()),
                    Verdict::Wait => {}
                    Verdict::Refuse => return Err(FsError::Stale),
                }
            }
            passage = look();
        }
        Ok(())
    }

    /// Returns the timeout for a name that a lookup has not found, or that a listing shows with its object.
    ///
    /// The kernel applies these replies under the lock of the directory, so none can undo an expiry.
    pub(crate) fn admit_name(
        &self,
        ticket: Option<Ticket>,
        name: (InodeId, &[u8]),
        inode: Option<InodeId>,
    ) -> Option<Duration> {
        let (ticket, mut table) =
            ticket.filter(|_| self.has_gates()).map(|of| (of, self.table.lock()))?;
        admit(&mut table, (name.0, Part::Names), ticket, Instant::now())?;
        let gates = table.gates.as_mut()?;
        let is_added = gates.add(name, inode, ticket.until, None);
        self.start_expiries(gates);
        is_added.then_some(LONG)
    }

    /// Returns the attributes of a listed file, with the timeouts of its name and of these, if it has leases for both.
    /// `is_new_or_same`: the kernel does not have other attributes.
    pub(crate) fn admit_listed(
        &self,
        ticket: Option<Ticket>,
        name: (InodeId, &[u8]),
        inode: InodeId,
        is_new_or_same: impl FnOnce(&Attributes) -> bool,
    ) -> Option<(Attributes, Duration, Duration)> {
        ticket?;
        let (of, _) = self.client.leased(inode)?;
        let of_object = self.resting_ticket(name.0, &of).filter(|_| is_new_or_same(&of))?;
        // The page of the listing can be older than the lease.
        self.client.leased_name(name.0, name.1).filter(|found| *found == inode)?;
        let of_name = self.admit_name(ticket, name, Some(inode))?;
        // If the lease of the file has ended meanwhile, nothing would revoke its name.
        Some((of, of_name, self.admit_attributes(name.0, inode, of_object)?))
    }

    /// Returns whether only a path through one directory leads to an object. `execve` trusts old set-id bits.
    fn has_one_gate(of: &Attributes) -> bool {
        matches!(of.kind, FileKind::Regular | FileKind::Symlink)
            && of.links == 1
            && of.permissions & 0o6000 == 0
    }

    /// `None`: these attributes get no long timeout.
    pub(super) fn resting_ticket(&self, directory: InodeId, of: &Attributes) -> Option<Ticket> {
        let ticket =
            (self.has_gates() && Self::has_one_gate(of)).then(|| self.attributes_ticket(of))??;
        (!self.pages.is_open(of.inode) && self.client.is_at_rest_in(directory, of.inode))
            .then_some(ticket)
    }

    /// Returns the long timeout for the attributes of a file, if it may have one.
    pub(super) fn admit_attributes(
        &self,
        directory: InodeId,
        file: InodeId,
        ticket: Ticket,
    ) -> Option<Duration> {
        let mut table = self.table.lock();
        admit(&mut table, (file, Part::Attributes), ticket, Instant::now())?;
        table.gates.as_mut()?.add_attributes(directory, file).then_some(LONG)
    }

    /// Begins an open. A descriptor passes no gate, so the long timeout of the attributes ends.
    pub(crate) fn opening(&self, file: InodeId) -> Option<Change> {
        if let Some((directory, name)) = self.with_gates(|gates| gates.name_of(file)).flatten() {
            self.client.note_cached_lookup(directory, &name, file);
        }
        self.has_gates().then(|| self.hold_back(file))?
    }

    /// Ends the long timeout of a file that the kernel has. No new one must be given meanwhile.
    pub(super) fn end_long_attributes(&self, file: InodeId) {
        if self.with_gates(|gates| gates.has_attributes(file)) == Some(true) {
            let is_done = self.expire_attributes(file);
            self.with_gates(|gates| match is_done {
                true => gates.set_attributes(file, false),
                false => gates.revoke_attributes(file),
            });
        }
    }

    /// Finds out which replies are applied, before the ids of their threads can pile up.
    pub(crate) async fn settle_replies(self: Arc<Self>) {
        while let Some(replies) = self.with_gates(GateTable::unapplied) {
            if !replies.is_empty() {
                let probe = move || replies.iter().for_each(|reply| _ = reply.probe());
                drop(self.runtime.spawn_blocking(probe).await);
            }
            let names = self.with_gates(|gates| gates.len()).unwrap_or(0);
            metrics::gauge!("ministry_fuse_kernel_names").set(names as f64);
            sleep(SETTLE_PAUSE).await;
        }
    }

    async fn expire_behind_gate(self: Arc<Self>, directory: InodeId) {
        let Some(is_wanted) = self.with_gates(|gates| gates.demand(directory)).flatten() else {
            return;
        };
        let open_until =
            || self.with_gates(|gates| gates.until(directory, Instant::now())).flatten();
        let until = open_until();
        hold_points::pass("gate-expiry").await;
        loop {
            // After a failover, the directories that programs wait for go first.
            let permit = tokio::select! {
                biased;
                permit = self.notifications.acquire() => permit.ok(),
                () = is_wanted.notified() => None,
            };
            let Some(round) = self.with_gates(|gates| gates.begin_round(directory)).flatten()
            else {
                break;
            };
            let this = Arc::clone(&self);
            let sent = self.runtime.spawn_blocking(move || this.send_round(directory, round)).await;
            drop(permit);
            let ended = sent
                .ok()
                .flatten()
                .and_then(|of| self.with_gates(|gates| gates.end_round(directory, &of)));
            self.progress.notify_waiters();
            match ended {
                Some(false) => {}
                // The next process inherits what late replies could bring back.
                Some(true) if self.table.lock().is_stopped => {
                    while self.table.lock().is_stopped {
                        sleep(STALL).await;
                    }
                }
                Some(true) if open_until().is_some() => sleep(PROBE_PAUSE).await,
                _ => drop(timeout(STALL, is_wanted.notified()).await),
            }
        }
        if let Some(until) = until {
            let result = if Instant::now() < until { "notified" } else { "waited" };
            metrics::counter!("ministry_fuse_kernel_expiries_total", "result" => result)
                .increment(1);
        }
        self.progress.notify_waiters();
    }

    /// Waits for the kernel's lock of the directory. `None`: the round must be repeated.
    fn send_round(&self, directory: InodeId, mut round: Round) -> Option<Round> {
        round.replies.retain(|(_, reply)| !reply.probe());
        let (kernel, number) = (self.kernel.get()?, self.number(directory));
        for (_, entry) in &round.entries {
            // The name goes first: the kernel may get the inode only with a lookup that holds the lock.
            let sent = kernel.expire_entry(number, OsStr::from_bytes(&entry.name));
            let file = entry.inode.filter(|_| entry.has_attributes);
            let is_sent = sent.is_ok() && file.is_none_or(|file| self.expire_attributes(file));
            // Without a connection, the kernel has nothing. It caches no name that it refuses.
            let is_void = |error: &std::io::Error| {
                matches!(
                    error.raw_os_error(),
                    Some(libc::ENODEV | libc::ENAMETOOLONG | libc::ENOTDIR)
                )
            };
            if !is_sent && !sent.as_ref().is_err_and(is_void) {
                return None;
            }
        }
        Some(round)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_call_is_never_refused_and_passes_only_after_another_would_be() {
        let at_gate = |may_be_retry| AtGate { has_missed: false, may_be_retry, refused_call: None };
        let [first, retry] = [false, true].map(at_gate);
        let locking = [Reach::Path, Reach::PathToSocket, Reach::PathToAttributes];
        for reach in locking.map(Some).into_iter().chain([None]) {
            assert_eq!(first.judge(reach, DOUBTFUL_STALLS, || true), Verdict::Refuse);
            assert_eq!(retry.judge(reach, 1, || true), Verdict::Wait, "{reach:?}");
            assert_eq!(retry.judge(reach, DOUBTFUL_STALLS, || true), Verdict::Pass, "{reach:?}");
        }
        assert_eq!(retry.judge(Some(Reach::PathWithoutLock), u32::MAX, || true), Verdict::Wait);
    }

    #[test]
    fn no_call_that_may_have_the_lock_waits_for_ever() {
        let walk = AtGate { has_missed: false, may_be_retry: false, refused_call: None };
        let locking = [Reach::Path, Reach::PathToSocket, Reach::PathToAttributes];
        for reach in locking.map(Some).into_iter().chain([None]) {
            assert_ne!(walk.judge(reach, DOUBTFUL_STALLS, || false), Verdict::Wait, "{reach:?}");
        }
    }
}
