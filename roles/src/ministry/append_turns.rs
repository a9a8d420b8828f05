//! Turns for appends to a chunked file.
//!
//! The end of a file is known only when all earlier appends are complete. So a client first
//! requests the turn, then writes at the end of the file and reports the write, which releases the
//! turn. Turns are kept in memory for one reign and are never logged.
//!
//! # Invariants
//!
//! A file has one holder at a time, and turns are granted in the order of the requests. Late data
//! of a former holder must not overwrite the next holder's. So the file is *fenced*
//! ([`Command::Fence`](ministry_namespace::Command::Fence)) if a turn ended without its report, and
//! before the first turn of a file under each minister: storage then rejects the former holder's
//! data as soon as it has received data from the next one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use ministry_types::limits::APPEND_TURN_TIMEOUT;
use ministry_types::operations::Operation;
use ministry_types::{InodeId, SessionId};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};

/// Maximum number of files whose last turn is remembered. A forgotten file is fenced once more.
const REMEMBERED_MAX: usize = 16_384;

/// The turns of one reign.
#[derive(Debug, Default)]
pub(super) struct AppendTurns {
    inner: Mutex<Inner>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    files: BTreeMap<InodeId, File>,
    last: u64,
}

#[derive(Debug)]
struct File {
    holder: Option<Holder>,
    waiting: VecDeque<u64>,
    fence_due: bool,
}

#[derive(Debug, Clone, Copy)]
struct Holder {
    session: SessionId,
    turn: u64,
    until: Instant,
}

/// A granted turn.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Given {
    /// Its number.
    pub turn: u64,
    /// Whether the file has to be fenced before it is used.
    pub fence: bool,
}

/// A place in the queue, left on drop.
struct Place<'a> {
    append_turns: &'a AppendTurns,
    inode: InodeId,
    ticket: u64,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut inner = self.append_turns.inner.lock();
        if let Some(file) = inner.files.get_mut(&self.inode) {
            file.waiting.retain(|ticket| *ticket != self.ticket);
        }
        drop(inner);
        self.append_turns.changed.notify_waiters();
    }
}

impl AppendTurns {
    /// Waits for the turn until `deadline`. `None`: it did not become free.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe, but the place in the queue is lost.
    pub async fn take(
        self: &Arc<AppendTurns>,
        inode: InodeId,
        session: SessionId,
        deadline: Instant,
    ) -> Option<Given> {
        let place = self.queue(inode);
        loop {
            let changed = self.changed.notified();
            tokio::pin!(changed);
            changed.as_mut().enable();
            let now = Instant::now();
            let until = match self.try_take(&place, session, now) {
                Ok(given) => return Some(given),
                Err(until) => until.unwrap_or(deadline),
            };
            if now >= deadline {
                return None;
            }
            // Woken by a change, or when the holder's time ends.
            let _either = timeout_at(until.min(deadline), changed).await;
        }
    }

    /// Returns whether a client may be appending to a file, or waits for its turn.
    pub fn is_taken(&self, inode: InodeId) -> bool {
        let inner = self.inner.lock();
        let is_taken = |file: &File| file.holder.is_some() || !file.waiting.is_empty();
        inner.files.get(&inode).is_some_and(is_taken)
    }

    fn queue(&self, inode: InodeId) -> Place<'_> {
        let mut inner = self.inner.lock();
        inner.last += 1;
        let ticket = inner.last;
        if inner.files.len() >= REMEMBERED_MAX && !inner.files.contains_key(&inode) {
            inner.files.retain(|_, file| file.holder.is_some() || !file.waiting.is_empty());
        }
        let new = || File { holder: None, waiting: VecDeque::new(), fence_due: true };
        inner.files.entry(inode).or_insert_with(new).waiting.push_back(ticket);
        Place { append_turns: self, inode, ticket }
    }

    /// Returns the turn, or the time until which another session holds it.
    fn try_take(
        &self,
        place: &Place<'_>,
        session: SessionId,
        now: Instant,
    ) -> Result<Given, Option<Instant>> {
        let mut inner = self.inner.lock();
        let Some(file) = inner.files.get_mut(&place.inode) else { return Err(None) };
        if let Some(holder) = file.holder {
            if now < holder.until {
                return Err(Some(holder.until));
            }
            file.holder = None;
            file.fence_due = true;
        }
        if file.waiting.front() != Some(&place.ticket) {
            return Err(None);
        }
        let (turn, until) = (place.ticket, now + APPEND_TURN_TIMEOUT);
        file.holder = Some(Holder { session, turn, until });
        Ok(Given { turn, fence: std::mem::take(&mut file.fence_due) })
    }

    /// Ends the turn. `cleanly`: all data sent under it has arrived.
    pub fn end(&self, inode: InodeId, session: SessionId, turn: u64, cleanly: bool) {
        let mut inner = self.inner.lock();
        if let Some(file) = inner.files.get_mut(&inode) {
            let its_own = |holder: &mut Holder| (holder.session, holder.turn) == (session, turn);
            if file.holder.take_if(its_own).is_some() {
                file.fence_due |= !cleanly;
            }
        }
        drop(inner);
        self.changed.notify_waiters();
    }
}

/// Returns the append turn that a change releases.
pub(super) fn turn_of(operation: &Operation) -> Option<u64> {
    match operation {
        Operation::ReportWrite { turn, .. } if *turn != 0 => Some(*turn),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const FILE: InodeId = InodeId(7);
    const ONE: SessionId = SessionId([1; 16]);
    const TWO: SessionId = SessionId([2; 16]);

    fn soon() -> Instant {
        Instant::now() + Duration::from_millis(100)
    }

    #[tokio::test(start_paused = true)]
    async fn one_at_a_time_and_in_order() {
        let append_turns = Arc::new(AppendTurns::default());
        let first = append_turns.take(FILE, ONE, soon()).await.unwrap();
        assert!(first.fence, "the first turn of a reign");
        assert_eq!(append_turns.take(FILE, TWO, soon()).await, None);
        let (a, b) = (Arc::clone(&append_turns), Arc::clone(&append_turns));
        let waiting = tokio::spawn(async move { a.take(FILE, TWO, soon()).await });
        tokio::task::yield_now().await;
        let behind = tokio::spawn(async move { b.take(FILE, ONE, soon()).await });
        tokio::task::yield_now().await;
        append_turns.end(FILE, ONE, first.turn, true);
        let second = waiting.await.unwrap().unwrap();
        assert!(!second.fence);
        append_turns.end(FILE, TWO, second.turn, true);
        assert!(behind.await.unwrap().is_some());
    }

    #[tokio::test(start_paused = true)]
    async fn a_turn_that_was_not_given_back_is_fenced_off() {
        let append_turns = Arc::new(AppendTurns::default());
        let first = append_turns.take(FILE, ONE, soon()).await.unwrap();
        let late = Instant::now() + 2 * APPEND_TURN_TIMEOUT;
        let second = append_turns.take(FILE, TWO, late).await.unwrap();
        assert!(second.fence);
        append_turns.end(FILE, ONE, first.turn, true);
        assert_eq!(append_turns.take(FILE, ONE, soon()).await, None, "it is another's by now");
        append_turns.end(FILE, TWO, second.turn, false);
        assert!(append_turns.take(FILE, ONE, soon()).await.unwrap().fence);
    }
}
