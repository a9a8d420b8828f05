//! Sends the access times of cached reads to the ministers, many at a time.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use ministry_namespace::access_is_due;
use ministry_types::operations::AccessTimes;
use ministry_types::{Attributes, MinistryId};
use ministry_wire::minister::{ACCESSES_AT_ONCE, AccessesRequest, CachedAccess};
use tokio::time::timeout;

use super::Sessions;
use super::session::Session;
use crate::cluster::retry::Attempt;
use crate::pending::accesses::Noted;

/// How long a read waits for others.
const GATHER: Duration = Duration::from_millis(50);
/// A silent minister delays the reports to others by no more than this.
const ROUND_MAX: Duration = Duration::from_millis(750);

impl Sessions {
    /// Records a read that the cache has answered. `false`: the minister must answer it, to set the access time.
    pub fn note_access(
        self: &Arc<Sessions>,
        session: &Session,
        of: &Attributes,
        rule: AccessTimes,
    ) -> bool {
        if rule != AccessTimes::Relative || self.ministries.grant().read_only {
            return !access_is_due(of, rule, of.atime);
        }
        let noted = self.pending.accesses.note(session.ministry, of, self.leases.now());
        if noted == Noted::Declined {
            self.pending.accesses.hurry.notify_one();
        }
        if noted != Noted::Unchanged {
            self.report_accesses_soon();
        }
        noted != Noted::Declined
    }

    /// Starts the task that reports. It ends when nothing waits.
    pub(super) fn report_accesses_soon(self: &Arc<Sessions>) {
        if !self.pending.accesses.begin_reporting() {
            return;
        }
        let (weak, hurry) = (Arc::downgrade(self), Arc::clone(&self.pending.accesses.hurry));
        tokio::spawn(async move {
            loop {
                let _is_early = timeout(GATHER, hurry.notified()).await.is_ok();
                let Some(sessions) = weak.upgrade() else { return };
                sessions.closed.run_until_cancelled(sessions.report_accesses()).await;
                for inode in sessions.pending.accesses.expire(sessions.leases.now()) {
                    sessions.open_session_of(inode).inspect(|of| of.cache.accessed(inode, None));
                }
                if sessions.closed.is_cancelled() || sessions.pending.accesses.end_reporting() {
                    return;
                }
            }
        });
    }

    /// Makes one attempt for each waiting read. Cancel safe.
    pub(super) fn report_accesses(self: &Arc<Sessions>) -> BoxFuture<'_, ()> {
        let due = self.pending.accesses.due(|inode| self.ministries.owner(inode)).into_iter();
        let reports = join_all(due.map(|(ministry, accesses)| self.report_to(ministry, accesses)));
        Box::pin(async { drop(timeout(ROUND_MAX, reports).await) })
    }

    async fn report_to(self: &Arc<Sessions>, ministry: MinistryId, mut rest: Vec<CachedAccess>) {
        let Some(session) = self.get(ministry).await else {
            return;
        };
        loop {
            let sent = rest.split_off(rest.len().saturating_sub(ACCESSES_AT_ONCE));
            let request = AccessesRequest { ministry, session: session.id, accesses: sent.clone() };
            let attempt = self.ministries.attempt(ministry, |client, context| async move {
                client.accesses(context, request).await
            });
            // The keeper handles refusals.
            let Attempt::Done(reply) = attempt.await else { return };
            self.pending.accesses.set_clock(ministry, reply.time, self.leases.now());
            for (inode, atime) in reply.done {
                session.cache.accessed(inode, atime);
                if let Ok(place) = sent.binary_search_by_key(&inode, |access| access.inode) {
                    self.pending.accesses.reported(&sent[place], atime);
                }
            }
            if rest.is_empty() {
                return;
            }
        }
    }
}
