//! Counts and times the work of one ministry on this node.

use std::collections::BTreeMap;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use ministry_types::balance::MemberDetails;
use ministry_types::load::{MinisterLoad, MinistryLoad, Permille};
use ministry_types::operations::{JournalStep, Operation};
use ministry_types::{Epoch, InodeId, MinistryId};
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::cpu::CpuSource;
use super::samples::{Sample, Samples};
use super::timer::{TIMED_ONE_IN, Timer};

/// A kind of request.
#[derive(Debug, Clone, Copy)]
pub enum Work {
    /// A query.
    Read,
    /// A clerk's call for the validation of its answers.
    Validation,
    /// A change, a step of a transaction, or a request for the right to change something.
    Write,
    /// Many changes of one client.
    Journal,
}

/// The load of one ministry on this node.
pub struct MinistryMeter {
    ministry: MinistryId,
    source: CpuSource,
    counters: Counters,
    read_load: AtomicU32,
    read_demand: AtomicU32,
    last: Mutex<Last>,
    /// Of reads, of writes, and of the writes that concern two directories.
    pub samples: [Samples; 3],
    /// Signals the first sample of a round.
    pub sampled: Notify,
    /// What this member reports while it is the minister.
    pub as_minister: Mutex<MinisterLoad>,
    /// What it reports with a checkup.
    pub details: Mutex<MemberDetails>,
    /// Whether the president wants to divide it by size.
    pub is_large: watch::Sender<bool>,
}

/// The work of the running interval.
#[derive(Default)]
struct Counters {
    read: Timer,
    validation: Timer,
    write: Timer,
    apply: Timer,
    apply_busy: Timer,
    commit: Timer,
    commits: AtomicU32,
    logged: AtomicU32,
    reads: AtomicU32,
    validated: AtomicU32,
    writes: AtomicU32,
    transactions: Mutex<BTreeMap<MinistryId, u32>>,
}

/// What earlier intervals have left.
#[derive(Default)]
struct Last {
    epoch: Epoch,
    /// The utilization that a query per second has caused, when this member last answered most of them itself.
    query_cost: f64,
    /// The part of the load that was due to reads.
    read_share: Option<f64>,
}

/// The timed seconds of an interval.
pub(super) struct Times {
    read: f64,
    validation: f64,
    write: f64,
    apply: f64,
}

impl Times {
    pub fn sum(&self) -> f64 {
        self.read + self.validation + self.write + self.apply
    }
}

pub(super) fn permille(ratio: f64) -> Permille {
    (ratio * 1000.0).round() as Permille
}

impl MinistryMeter {
    pub(super) fn new(ministry: MinistryId, source: CpuSource) -> MinistryMeter {
        MinistryMeter {
            ministry,
            source,
            counters: Counters::default(),
            read_load: AtomicU32::new(0),
            read_demand: AtomicU32::new(0),
            last: Mutex::default(),
            samples: Default::default(),
            sampled: Notify::new(),
            as_minister: Mutex::default(),
            details: Mutex::default(),
            is_large: watch::Sender::default(),
        }
    }

    /// Returns R at this member.
    pub fn read_load(&self) -> Permille {
        self.read_load.load(Relaxed)
    }

    /// Returns the R that the minister would have if no clerk answered.
    pub fn read_demand(&self) -> Permille {
        self.read_demand.load(Relaxed)
    }

    /// Returns the part of the load that is due to reads.
    pub fn read_share(&self) -> f64 {
        self.last.lock().read_share.unwrap_or(0.5)
    }

    /// Runs a request, and adds its CPU time. As cancel safe as the request.
    pub async fn time<F: Future>(&self, work: Work, request: F) -> F::Output {
        self.time_pinned(work, pin!(request)).await
    }

    /// Like [`MinistryMeter::time`], without a second copy of the request in the future.
    pub async fn time_pinned<F: Future>(&self, work: Work, request: Pin<&mut F>) -> F::Output {
        let (timer, one_in) = match work {
            Work::Read => (&self.counters.read, TIMED_ONE_IN),
            Work::Validation => (&self.counters.validation, TIMED_ONE_IN),
            Work::Write => (&self.counters.write, TIMED_ONE_IN),
            Work::Journal => (&self.counters.write, 1),
        };
        timer.polls(&self.source, one_in, request).await
    }

    pub(super) fn time_apply<T>(&self, units: u32, apply: impl FnOnce() -> T) -> T {
        if let CpuSource::Modelled(model) = self.source {
            self.counters.apply.add(model.apply * units);
            self.counters.apply_busy.add(model.apply * units);
        }
        self.counters.logged.fetch_add(units, Relaxed);
        let began = Instant::now();
        let result = self.counters.apply.call(&self.source, 1, apply);
        self.counters.apply_busy.add(began.elapsed());
        result
    }

    /// Counts a client's query.
    pub fn count_query(&self, inode: InodeId) {
        self.count(&self.counters.reads, &self.samples[0], || Sample::of_inode(inode));
    }

    /// Counts an answer of a clerk that the minister has accepted.
    pub fn count_validated(&self, inode: InodeId) {
        self.count(&self.counters.validated, &self.samples[0], || Sample::of_inode(inode));
    }

    /// Counts a client's change.
    pub fn count_change(&self, operation: &Operation) {
        self.count(&self.counters.writes, &self.samples[1], || Sample::of_change(operation));
        self.count_pair(operation);
    }

    /// Counts the steps of a journal.
    pub fn count_journal(&self, steps: &[JournalStep]) {
        for at in 0..steps.len() {
            self.count(&self.counters.writes, &self.samples[1], || Sample::of_step(steps, at));
            self.count_pair(&steps[at].operation);
        }
    }

    fn count_pair(&self, operation: &Operation) {
        if operation.second_inode().is_some_and(|second| second != operation.routing_inode()) {
            self.samples[2].offer(|| Sample::of_change(operation));
        }
    }

    /// Counts a command that has taken this long in the log.
    pub fn count_commit(&self, time: Duration) {
        self.counters.commits.fetch_add(1, Relaxed);
        self.counters.commit.add(time);
    }

    fn renew_details(&self, seconds: f64, transactions: &BTreeMap<MinistryId, u32>) {
        let Counters { commit, commits, logged, .. } = &self.counters;
        let (waited, mut details) = (commit.take(), self.details.lock());
        details.logged = logged.swap(0, Relaxed);
        details.minister.commit_delay =
            Duration::from_secs_f64(waited) / commits.swap(0, Relaxed).max(1);
        details.minister.commits_waiting = (waited / seconds).round() as u32;
        details.minister.transactions.clone_from(transactions);
    }

    fn count(&self, counter: &AtomicU32, samples: &Samples, sample: impl FnOnce() -> Sample) {
        counter.fetch_add(1, Relaxed);
        if samples.offer(sample) {
            self.sampled.notify_one();
        }
    }

    /// Counts a transaction that this ministry has coordinated.
    pub fn count_transaction(&self, participants: impl Iterator<Item = MinistryId>) {
        let mut counts = self.counters.transactions.lock();
        for other in participants.filter(|other| *other != self.ministry) {
            *counts.entry(other).or_default() += 1;
        }
    }

    /// The first half of [`MinistryMeter::end_interval`], which needs the times of all ministries.
    pub(super) fn take_times(&self) -> Times {
        let Counters { read, validation, write, apply, reads, validated, writes, .. } =
            &self.counters;
        if let CpuSource::Modelled(model) = self.source {
            read.add(model.read * reads.load(Relaxed));
            validation.add(model.read * validated.load(Relaxed) / 8);
            write.add(model.write * writes.load(Relaxed));
        }
        let [read, validation, write, apply] = [read, validation, write, apply].map(Timer::take);
        Times { read, validation, write, apply }
    }

    /// Ends an interval of `seconds`, and begins one in `epoch`. `scale`: the utilization for one timed second.
    pub(super) fn end_interval(
        &self,
        times: &Times,
        scale: f64,
        seconds: f64,
        epoch: Epoch,
    ) -> MinistryLoad {
        let Counters { reads, validated, writes, apply_busy, transactions, .. } = &self.counters;
        let rate = |count: u32| f64::from(count) / seconds;
        let [reads, validated, writes] =
            [reads, validated, writes].map(|count| rate(count.swap(0, Relaxed)));
        let mut transactions = std::mem::take(&mut *transactions.lock());
        self.renew_details(seconds, &transactions);
        transactions.values_mut().for_each(|count| *count = rate(*count).ceil() as u32);
        self.as_minister.lock().transactions = transactions;

        let (read, mut last) = (times.read + times.validation, self.last.lock());
        if reads > validated {
            last.query_cost = times.read * scale / reads;
        }
        last.read_share = (times.sum() > 0.0).then(|| read / times.sum());
        let demand = (last.query_cost * (reads + validated)).max(read * scale);
        self.read_load.store(permille(read * scale), Relaxed);
        self.read_demand.store(permille(demand), Relaxed);
        MinistryLoad {
            epoch: std::mem::replace(&mut last.epoch, epoch),
            read: permille(read * scale),
            write: permille(times.write * scale),
            apply: permille(times.apply * scale),
            apply_busy: permille(apply_busy.take() / seconds),
            reads: reads.round() as u32,
            writes: writes.round() as u32,
            minister: None,
        }
    }
}
