//! Start of a reign: clients report the writes that the previous minister had not logged.
//!
//! Acknowledged but unlogged writes exist in the memory of the minister and of the client that made
//! them. So a new minister first collects the reports of all known sessions, and applies the writes
//! in the order of their original times. It waits for a session no longer than
//! [`RECLAIM_GRACE`](ministry_types::limits::RECLAIM_GRACE). If the client has failed together with
//! the minister, its unsynced writes are lost, as on any machine.
//!
//! # Invariants
//!
//! No request is served before all sessions have reported or the grace period is over. A session
//! that did not report in time is served only after all its reported writes were applied. A report
//! to another reign is rejected, because the client drops writes that it has reported to the newest
//! one (both [`Refusal::ReclaimFirst`]). A repeated report applies no write twice.
//!
//! A late write is lost if its file has changed without it, because applying it would undo what
//! others have seen. The client is notified.
//!
//! [`Refusal::ReclaimFirst`]: ministry_wire::minister::Refusal::ReclaimFirst

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_types::limits::RECLAIM_GRACE;
use ministry_types::{ClientId, InodeId, SessionId, Timestamp};
use ministry_wire::minister::{Refusal, ReignId, UnloggedWrite};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

/// Interval at which a waiting minister checks whether clients can reach it.
const GRACE_STEP: Duration = Duration::from_millis(100);

/// The reports that the minister of one reign still waits for.
#[derive(Debug)]
pub struct Reclaim {
    reign: ReignId,
    inner: Mutex<Inner>,
    heard_all: Notify,
    open: watch::Sender<bool>,
}

#[derive(Debug, Default)]
struct Inner {
    unheard: BTreeMap<SessionId, ClientId>,
    writes: Vec<(SessionId, UnloggedWrite)>,
    collecting: bool,
    /// Clients that did not report within the grace period.
    late: BTreeSet<ClientId>,
    /// Files in which writes were applied without those of late clients.
    rewritten: BTreeSet<InodeId>,
    /// Acknowledged writes that were reported within the grace period.
    accepted: BTreeSet<(InodeId, Timestamp)>,
}

/// Returns what identifies an acknowledged write.
fn identity(write: &UnloggedWrite) -> Option<(InodeId, Timestamp)> {
    Some((write.operation.routing_inode(), write.stamp?.time))
}

impl Reclaim {
    /// Creates the state at the beginning of `reign`, with the sessions that have to report.
    pub fn new(reign: ReignId, sessions: BTreeMap<SessionId, ClientId>) -> Reclaim {
        let inner = Inner { unheard: sessions, collecting: true, ..Inner::default() };
        Reclaim {
            reign,
            inner: Mutex::new(inner),
            heard_all: Notify::new(),
            open: watch::Sender::new(false),
        }
    }

    /// Returns whether the session has reported, or has nothing to report.
    pub fn was_heard(&self, session: SessionId) -> bool {
        !self.inner.lock().unheard.contains_key(&session)
    }

    /// Returns whether the minister waits for reports before it serves others.
    pub fn is_collecting(&self) -> bool {
        self.inner.lock().collecting
    }

    /// Rejects reports to another reign.
    pub fn check(&self, reign: ReignId) -> Result<(), Refusal> {
        if reign == self.reign {
            return Ok(());
        }
        Err(Refusal::ReclaimFirst { reign: self.reign })
    }

    /// Returns whether an earlier report had the write, and only its reply was lost. The file does
    /// not always show that: if this minister has applied an unanswered write after it, the file
    /// looks as if it had changed without it.
    pub fn has_accepted(&self, write: &UnloggedWrite) -> bool {
        identity(write).is_some_and(|write| self.inner.lock().accepted.contains(&write))
    }

    /// Records the writes that a session reports. After the grace period, returns them instead: the
    /// caller must apply them at once and then call [`Reclaim::forget`].
    pub fn hear(
        &self,
        session: SessionId,
        writes: Vec<UnloggedWrite>,
        more: bool,
    ) -> Option<Vec<UnloggedWrite>> {
        let mut inner = self.inner.lock();
        if !inner.collecting {
            return Some(writes);
        }
        inner.accepted.extend(writes.iter().filter_map(identity));
        inner.writes.extend(writes.into_iter().map(|write| (session, write)));
        if !more {
            inner.unheard.remove(&session);
        }
        if inner.unheard.is_empty() {
            self.heard_all.notify_one();
        }
        None
    }

    /// Returns whether a client did not report within the grace period.
    pub fn is_late(&self, client: ClientId) -> bool {
        self.inner.lock().late.contains(&client)
    }

    /// Returns whether a file was rewritten without the writes of this client.
    pub fn is_rewritten_without(&self, client: ClientId, inode: InodeId) -> bool {
        let inner = self.inner.lock();
        inner.late.contains(&client) && inner.rewritten.contains(&inode)
    }

    /// Removes a session that has reported everything or has ended.
    pub fn forget(&self, session: SessionId) {
        let mut inner = self.inner.lock();
        inner.unheard.remove(&session);
        if inner.unheard.is_empty() {
            self.heard_all.notify_one();
        }
    }

    /// Waits until every session has reported, or the grace period is over. Returns the writes in
    /// order. Time in which clients could not `reach` the minister does not count.
    pub async fn collect(&self, reach: impl Fn() -> bool) -> Vec<(SessionId, UnloggedWrite)> {
        let mut left = RECLAIM_GRACE;
        while !self.inner.lock().unheard.is_empty() && !left.is_zero() {
            let step = left.min(GRACE_STEP);
            if timeout(step, self.heard_all.notified()).await.is_err() && reach() {
                left -= step;
            }
        }
        let mut inner = self.inner.lock();
        inner.collecting = false;
        let mut writes = std::mem::take(&mut inner.writes);
        inner.late = inner.unheard.values().copied().collect();
        if !inner.late.is_empty() {
            let files = writes.iter().map(|(_, write)| write.operation.routing_inode());
            inner.rewritten = files.collect();
        }
        drop(inner);
        // Unacknowledged writes come last, in the order in which they were reported.
        let time = |write: &UnloggedWrite| write.stamp.map(|stamp| stamp.time);
        writes.sort_by_key(|(_, write)| (write.stamp.is_none(), time(write)));
        writes
    }

    /// Returns the sessions that have not reported everything.
    pub fn late_sessions(&self) -> Vec<SessionId> {
        self.inner.lock().unheard.keys().copied().collect()
    }

    /// Starts to serve all clients.
    pub fn open(&self) {
        self.open.send_replace(true);
    }

    /// Returns whether all clients are served.
    pub fn is_open(&self) -> bool {
        *self.open.borrow()
    }

    /// Waits until all clients are served.
    pub async fn opened(&self) {
        let mut open = self.open.subscribe();
        let _ended_with_its_reign = open.wait_for(|open| *open).await.is_err();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ministry_types::operations::Operation;
    use ministry_types::{Caller, ChangeStamp, Epoch};

    const ONE: SessionId = SessionId([1; 16]);
    const TWO: SessionId = SessionId([2; 16]);
    const FILE: InodeId = InodeId(5);

    /// Returns the client of a session.
    fn client(of: SessionId) -> ClientId {
        ClientId(of.0)
    }

    fn waits_for(sessions: &[SessionId]) -> Reclaim {
        Reclaim::new(REIGN, sessions.iter().map(|one| (*one, client(*one))).collect())
    }
    const EARLIER: ReignId = ReignId { epoch: Epoch(1), incarnation: 1 };
    const REIGN: ReignId = ReignId { epoch: Epoch(1), incarnation: 2 };

    fn write(time: i64) -> UnloggedWrite {
        UnloggedWrite {
            slot: 0,
            sequence: time as u64,
            caller: Caller::root(),
            stamp: Some(ChangeStamp { time: Timestamp(time), epoch: Epoch(1) }),
            reported_to: Epoch(0),
            operation: Operation::Settle { inode: FILE, data_only: false },
        }
    }

    /// Returns how many of the reported writes must be applied at once.
    fn hears(reclaim: &Reclaim, from: SessionId, told: Vec<UnloggedWrite>, more: bool) -> usize {
        reclaim.hear(from, told, more).map_or(0, |late| late.len())
    }

    #[test]
    fn what_is_meant_for_another_reign_is_refused() {
        let reclaim = waits_for(&[ONE]);
        assert_eq!(reclaim.check(EARLIER), Err(Refusal::ReclaimFirst { reign: REIGN }));
        assert_eq!(reclaim.check(REIGN), Ok(()));
    }

    #[tokio::test(start_paused = true)]
    async fn writes_of_all_sessions_come_in_the_order_of_their_times() {
        let reclaim = waits_for(&[ONE, TWO]);
        let unanswered = UnloggedWrite { stamp: None, ..write(7) };
        assert!(hears(&reclaim, ONE, vec![write(1), write(4), unanswered], false) == 0);
        assert!(hears(&reclaim, TWO, vec![write(2)], true) == 0);
        assert!(!reclaim.was_heard(TWO));
        assert!(hears(&reclaim, TWO, vec![write(3)], false) == 0);
        let told = reclaim.collect(|| true).await;
        let time = |of: &UnloggedWrite| of.stamp.map(|stamp| stamp.time.0);
        let times: Vec<_> = told.iter().map(|(_, of)| time(of)).collect();
        assert_eq!(times, [Some(1), Some(2), Some(3), Some(4), None]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_session_is_waited_for_no_longer_than_the_grace() {
        let reclaim = waits_for(&[ONE, TWO]);
        hears(&reclaim, ONE, vec![write(1)], false);
        let begun = tokio::time::Instant::now();
        assert_eq!(reclaim.collect(|| true).await.len(), 1);
        assert_eq!(begun.elapsed(), RECLAIM_GRACE);
        assert!(!reclaim.was_heard(TWO));
        assert_eq!(hears(&reclaim, TWO, vec![write(2)], false), 1, "carried out at once");
        assert!(!reclaim.was_heard(TWO), "only when that is done");
        reclaim.forget(TWO);
        assert!(reclaim.was_heard(TWO));
        assert!(reclaim.is_rewritten_without(client(TWO), FILE));
        assert!(!reclaim.is_rewritten_without(client(ONE), FILE), "its writes are among them");
    }

    #[tokio::test(start_paused = true)]
    async fn a_write_is_recognized_when_its_report_is_repeated() {
        let reclaim = waits_for(&[ONE, TWO]);
        hears(&reclaim, ONE, vec![write(1)], false);
        reclaim.collect(|| true).await;
        assert!(reclaim.has_accepted(&write(1)));
        assert_eq!(hears(&reclaim, TWO, vec![write(2)], false), 1);
        assert!(!reclaim.has_accepted(&write(2)), "a late write can still turn out to be lost");
        assert!(!reclaim.has_accepted(&UnloggedWrite { stamp: None, ..write(1) }));
    }

    #[tokio::test(start_paused = true)]
    async fn time_in_which_nobody_reaches_the_minister_does_not_count() {
        let reclaim = waits_for(&[ONE]);
        let begun = tokio::time::Instant::now();
        let cut_off = RECLAIM_GRACE * 3;
        let told = reclaim.collect(|| begun.elapsed() > cut_off);
        let tell = async {
            tokio::time::sleep(cut_off + RECLAIM_GRACE / 2).await;
            hears(&reclaim, ONE, vec![write(1)], false)
        };
        let (told, late) = tokio::join!(told, tell);
        assert_eq!((told.len(), late), (1, 0));
    }
}
