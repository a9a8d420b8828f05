//! Hands the changes of a journal to the task that sends them, and records the results.

use std::collections::BTreeSet;

use futures::FutureExt;
use ministry_transport::trace::Origin;
use ministry_types::format::FeatureLevel;
use ministry_types::operations::{JournalStep, Preconditions};
use ministry_types::{InodeId, Timestamp};

use super::backlog::{Entry, fitting_steps};
use super::{GATHER, Inner, Journal, STEPS_AT_ONCE};
use crate::cache::record_cache::RecordCache;

/// The steps of one request.
#[derive(Debug)]
pub(crate) struct Batch {
    /// The announcements of staged files, then the oldest changes.
    pub steps: Vec<JournalStep>,
    /// Number of the announcements.
    pub announcements: usize,
    /// Number of earlier changes of the journal.
    pub first: u64,
    /// The level by whose rules they were made.
    pub level: FeatureLevel,
}

impl Journal {
    /// Waits until there are changes to send, and the oldest has waited a moment for others.
    pub async fn due(&self) {
        let oldest = loop {
            let due = self.due.notified();
            {
                let inner = self.inner.read();
                if inner.is_doubtful || inner.steps.len() >= STEPS_AT_ONCE {
                    return;
                }
                if let Some(oldest) = inner.steps.oldest() {
                    break oldest;
                }
            }
            due.await;
        };
        // Either ends the wait.
        let _ = tokio::time::timeout_at(oldest + GATHER, self.urgent.notified()).await;
    }

    /// Returns the next steps to send. The caller must send them until it has a reply.
    pub fn next_batch(&self) -> Batch {
        let mut inner = self.inner.write();
        let Inner { staging, steps: waiting, newest, .. } = &mut *inner;
        let mut steps = staging.announce(*newest);
        let announcements = steps.len();
        let changes = fitting_steps(waiting.iter());
        steps.extend(changes.take_while(|step| !staging.holds_back(step)).cloned());
        Batch { steps, announcements, first: inner.ended, level: inner.level.present }
    }

    /// Returns the preconditions for the steps of the present batch.
    pub fn preconditions(&self, announcements: usize, changes: usize) -> Vec<Preconditions> {
        let (inner, none) = (self.inner.read(), std::iter::repeat_n(Vec::new(), announcements));
        none.chain(inner.steps.preconditions().take(changes).cloned()).collect()
    }

    /// Lets the next batch announce all staged files, because the minister has rejected the last one.
    pub fn announce_again(&self) {
        self.inner.write().staging.forget_announcements();
    }

    /// Returns the call under whose id the next `count` changes are sent, and logs that for the others.
    pub fn origin(&self, count: usize) -> Origin {
        let inner = self.inner.read();
        let mut origins = inner.steps.origins().take(count);
        let first = origins.find(|origin| origin.id.is_some()).unwrap_or_default();
        origins.for_each(|origin| origin.continues_as(first));
        first
    }

    /// Records that the first changes are in the log.
    pub fn sent(&self, count: usize, time: Timestamp, cache: &RecordCache) {
        let mut inner = self.inner.write();
        // They may have been lost meanwhile, with the session.
        let count = count.min(inner.steps.len());
        inner.steps.remove_first(count);
        inner.ended += count as u64;
        inner.set_clock(time);
        if inner.steps.is_empty() {
            // Nobody waits any more. A remaining signal would send the next change alone.
            self.urgent.notified().now_or_never();
        } else {
            self.due.notify_one();
        }
        self.end_doubt(&mut inner, cache);
        self.progress.notify_waiters();
    }

    /// Gives everything back after a doubt, if nothing is to be sent.
    fn end_doubt(&self, inner: &mut Inner, cache: &RecordCache) {
        if inner.is_doubtful && inner.steps.is_empty() {
            let all = inner.here.iter().copied().collect();
            self.leave(inner, &all, cache);
            inner.is_doubtful = false;
        }
    }

    /// As [`Journal::sent`], if there are no changes to send.
    pub fn nothing_to_send(&self, cache: &RecordCache) {
        self.end_doubt(&mut self.inner.write(), cache);
        self.progress.notify_waiters();
    }

    /// Drops all changes that were not sent, because the minister does not accept them. Returns how many
    /// there were, and the inodes that were here. They go to `report` before another call can see that nothing is here any more.
    pub fn lose(
        &self,
        cache: &RecordCache,
        report: impl FnOnce(Vec<Entry>),
    ) -> (usize, Vec<InodeId>) {
        let mut inner = self.inner.write();
        let count = inner.steps.len();
        report(inner.steps.take_all());
        inner.staging.clear();
        inner.ended += count as u64;
        inner.losses += u64::from(count > 0);
        let all: BTreeSet<InodeId> = inner.here.iter().copied().collect();
        self.leave(&mut inner, &all, cache);
        inner.is_doubtful = false;
        self.progress.notify_waiters();
        (count, all.into_iter().collect())
    }

    /// Returns whether changes are still being sent.
    pub fn is_sending(&self) -> bool {
        let inner = self.inner.read();
        !inner.steps.is_empty() && !inner.has_ended
    }

    /// Returns whether the log lacks changes, also if nobody sends them any more.
    pub fn has_unsent(&self) -> bool {
        !self.inner.read().steps.is_empty()
    }

    /// Nobody sends changes any more.
    pub fn end(&self) {
        self.inner.write().has_ended = true;
        self.progress.notify_waiters();
    }
}
