//! The task of a session that sends the changes in own directories.

use std::sync::{Arc, Weak};

use ministry_transport::trace;
use ministry_wire::minister::{JournalRequest, RequestId};

use super::{Session, Sessions};
use crate::journal::Journal;
use crate::retry::{Attempt, Backoff, Refused};
use crate::routing::Ministries;

/// Marks a journal as ended when its task ends.
struct Sender(Arc<Journal>);

impl Drop for Sender {
    fn drop(&mut self) {
        self.0.end();
    }
}

/// Sends the changes of a journal to the minister. Ends with the session.
pub(super) async fn send_journal(
    sessions: Weak<Sessions>,
    session: Weak<Session>,
    journal: Arc<Journal>,
    ministries: Arc<Ministries>,
) {
    let Sender(journal) = &Sender(journal);
    let slots =
        session.upgrade().filter(|here| here.journal.is_on()).map(|here| Arc::clone(&here.slots));
    let Some(slots) = slots else { return };
    // For the whole session: other changes can wait for the journal, and hold all other slots.
    let mut slot = slots.take().await;
    loop {
        journal.due().await;
        let Some(here) = session.upgrade() else { return };
        let steps = journal.next_steps();
        if steps.is_empty() {
            journal.nothing_to_send(&here.cache);
            continue;
        }
        let origin = journal.origin(steps.len());
        slot.next_change();
        let ministry = here.ministry;
        let id = RequestId { session: here.id, slot: slot.number(), sequence: slot.sequence() };
        // The session must be able to end during the request.
        drop(here);
        let mut backoff = Backoff::new();
        let reply = loop {
            let request = JournalRequest { ministry, id, steps: steps.clone() };
            let attempt = ministries.attempt(ministry, |client, context| async move {
                client.journal(context, request).await
            });
            match trace::scope(origin, attempt).await {
                Attempt::Done(reply) => break reply,
                Attempt::NotDone(refused) => {
                    let (Some(sessions), Some(here)) = (sessions.upgrade(), session.upgrade())
                    else {
                        return;
                    };
                    if refused == Refused::Stale || ministries.is_end(ministry, refused) {
                        return sessions.lost(&here);
                    }
                    if let Refused::ReclaimFirst(reign) = refused {
                        sessions.reclaim_if_due(&here, reign).await;
                    }
                    drop((sessions, here));
                    ministries.after_refusal(refused, &mut backoff).await;
                }
                Attempt::Unknown(doubt) => ministries.after_doubt(doubt, &mut backoff).await,
            }
        };
        let (Some(sessions), Some(here)) = (sessions.upgrade(), session.upgrade()) else { return };
        ministries.saw(ministry, reply.index);
        journal.sent(reply.done as usize, reply.time, &here.cache);
        if let Some(error) = reply.error {
            sessions.lose_journal(&here, &format!("the minister rejects a change: {error}"));
        }
    }
}
