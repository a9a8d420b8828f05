//! Batches the write reports of one file.
//!
//! When storage has a write, the client reports it to the minister. Writes that finish while an
//! earlier report of the file is in progress wait for it, and share the next report. So many
//! concurrent writers need few messages, and a single writer never waits.
//!
//! # Invariants
//!
//! A write completes with a report that was sent after storage had the write. One report of a file
//! is in progress at a time. It contains the newest known allocation of each chunk. Replies of
//! storage can overtake each other; the largest value is the newest, because a change that frees
//! space runs alone among the writes of a client. This state lasts as long as writes follow each
//! other without a gap.
//!
//! # Failure modes
//!
//! If the call that sends a report is dropped, the next call that waits for it sends it again.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use ministry_types::operations::{Operation, Outcome};
use ministry_types::{Caller, ChunkNumber, FsError, InodeId};
use parking_lot::Mutex;

/// Report of a write to chunks: see [`Operation::ReportWrite`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Report {
    pub caller: Caller,
    pub truncate_sequence: u64,
    pub bytes: Range<u64>,
    pub allocated: BTreeMap<ChunkNumber, u64>,
    pub turn: u64,
}

/// Reports of concurrent writes to one file.
#[derive(Debug, Default)]
pub(crate) struct Reports {
    sending: tokio::sync::Mutex<()>,
    gathered: Mutex<Gathered>,
}

#[derive(Debug, Default)]
struct Gathered {
    /// The batch that the next write can join.
    open: Option<Arc<Batch>>,
    /// The newest truncation that a write contained.
    truncate_sequence: u64,
    /// Allocated bytes of the chunks, from writes after that truncation.
    allocated: BTreeMap<ChunkNumber, u64>,
}

/// Writes that are reported together.
#[derive(Debug)]
struct Batch {
    report: Mutex<Report>,
    answer: OnceLock<Result<Outcome, FsError>>,
}

impl Report {
    /// Merges another report into this one. Returns `false` if they cannot be merged.
    fn take_in(&mut self, other: &Report) -> bool {
        let same = self.caller == other.caller
            && self.truncate_sequence == other.truncate_sequence
            && (self.turn, other.turn) == (0, 0);
        if same {
            let (from, to) = (self.bytes.start, self.bytes.end);
            self.bytes = from.min(other.bytes.start)..to.max(other.bytes.end);
            self.allocated.extend(&other.allocated);
        }
        same
    }

    /// Converts the report into a request to the minister.
    pub fn operation(self, inode: InodeId) -> Operation {
        let Report { truncate_sequence, bytes: Range { start, end }, allocated, turn, .. } = self;
        let allocated = allocated.into_iter().collect();
        Operation::ReportWrite { inode, truncate_sequence, offset: start, end, allocated, turn }
    }
}

impl Gathered {
    /// Adds a report to the open batch, or to a new one.
    fn join(&mut self, report: Report) -> Arc<Batch> {
        if report.truncate_sequence > self.truncate_sequence {
            self.truncate_sequence = report.truncate_sequence;
            self.allocated.clear();
        }
        if report.truncate_sequence == self.truncate_sequence {
            for (chunk, bytes) in &report.allocated {
                let most = self.allocated.entry(*chunk).or_default();
                *most = (*most).max(*bytes);
            }
        }
        if let Some(open) = &self.open
            && open.report.lock().take_in(&report)
        {
            return Arc::clone(open);
        }
        let batch = Arc::new(Batch { report: Mutex::new(report), answer: OnceLock::new() });
        self.open = Some(Arc::clone(&batch));
        batch
    }

    /// Returns the report of a batch, and closes the batch for other writes.
    fn close(&mut self, batch: &Arc<Batch>) -> Report {
        self.open.take_if(|open| Arc::ptr_eq(open, batch));
        let mut report = batch.report.lock().clone();
        if report.truncate_sequence == self.truncate_sequence {
            for (chunk, bytes) in &mut report.allocated {
                *bytes = self.allocated[chunk];
            }
        }
        report
    }
}

impl Reports {
    /// Reports a write, with `send` or in the report of a concurrent call.
    ///
    /// # Cancel safety
    ///
    /// The write may or may not be reported.
    pub async fn tell<F>(
        &self,
        report: Report,
        send: impl FnOnce(Report) -> F,
    ) -> Result<Outcome, FsError>
    where
        F: Future<Output = Result<Outcome, FsError>>,
    {
        let batch = self.gathered.lock().join(report);
        let _sending = self.sending.lock().await;
        if let Some(answer) = batch.answer.get() {
            return answer.clone();
        }
        let report = self.gathered.lock().close(&batch);
        let answer = send(report).await;
        batch.answer.get_or_init(|| answer).clone()
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use futures::future::{join_all, pending, ready};

    use super::*;

    fn report(bytes: Range<u64>, allocated: &[(ChunkNumber, u64)]) -> Report {
        Report {
            caller: Caller::root(),
            truncate_sequence: 3,
            bytes,
            allocated: allocated.iter().copied().collect(),
            turn: 0,
        }
    }

    /// Reports these writes concurrently. Returns the reports that were sent.
    async fn tell_all(reports: &Reports, all: Vec<Report>) -> Vec<Report> {
        let sent = Mutex::new(Vec::new());
        let tell = |one: Report| {
            reports.tell(one, async |report| {
                sent.lock().push(report);
                tokio::task::yield_now().await;
                Ok(Outcome::Done)
            })
        };
        for told in join_all(all.into_iter().map(tell)).await {
            assert_eq!(told, Ok(Outcome::Done));
        }
        sent.into_inner()
    }

    #[tokio::test]
    async fn what_ends_while_a_report_is_under_way_goes_together_in_the_next() {
        let reports = Reports::default();
        let under_way = reports.tell(report(0..1, &[]), |_| async {
            tokio::task::yield_now().await;
            Ok(Outcome::Done)
        });
        let later = vec![report(50..60, &[(0, 8)]), report(10..20, &[(1, 4)]), report(30..40, &[])];
        let (first, sent) = tokio::join!(biased; under_way, tell_all(&reports, later));
        assert_eq!(first, Ok(Outcome::Done));
        assert_eq!(sent, [report(10..60, &[(0, 8), (1, 4)])]);
    }

    #[tokio::test]
    async fn writes_of_other_callers_of_another_cut_or_with_a_turn_go_by_themselves() {
        let reports = Reports::default();
        let user = Caller { uid: 5, ..Caller::root() };
        let all = vec![
            report(0..1, &[]),
            Report { caller: user, ..report(1..2, &[]) },
            Report { truncate_sequence: 4, ..report(2..3, &[]) },
            Report { turn: 9, ..report(3..4, &[]) },
            report(4..5, &[]),
        ];
        assert_eq!(tell_all(&reports, all.clone()).await, all);
    }

    #[tokio::test]
    async fn an_answer_of_storage_that_was_overtaken_does_not_take_room_away_again() {
        let reports = Reports::default();
        assert_eq!(
            tell_all(&reports, vec![report(0..9, &[(7, 8192)])]).await,
            [report(0..9, &[(7, 8192)])]
        );
        assert_eq!(
            tell_all(&reports, vec![report(0..4, &[(7, 4096)])]).await,
            [report(0..4, &[(7, 8192)])]
        );
        // A truncation may have freed it.
        let cut = Report { truncate_sequence: 4, ..report(0..4, &[(7, 4096)]) };
        assert_eq!(tell_all(&reports, vec![cut.clone()]).await, [cut]);
    }

    #[tokio::test]
    async fn who_gives_up_while_sending_leaves_it_to_the_next_who_waits() {
        let reports = Reports::default();
        let mut held = Box::pin(reports.tell(report(0..1, &[]), |_| pending()));
        assert!(held.as_mut().now_or_never().is_none());
        let mut gives_up = Box::pin(reports.tell(report(1..2, &[]), |_| pending()));
        let send = |report| {
            ready(if report == self::report(1..3, &[]) {
                Ok(Outcome::Done)
            } else {
                Err(FsError::Invalid)
            })
        };
        let mut waits = Box::pin(reports.tell(report(2..3, &[]), send));
        assert!(gives_up.as_mut().now_or_never().is_none());
        assert!(waits.as_mut().now_or_never().is_none());
        drop(held);
        assert!(gives_up.as_mut().now_or_never().is_none(), "it sends for both");
        drop(gives_up);
        assert_eq!(waits.now_or_never(), Some(Ok(Outcome::Done)));
    }
}
