//! Follows one request through a process: its id, and what it has waited for.
//!
//! The mount and the services of a node run each request in a [`scope`]. Code that waits marks that with
//! [`waiting`], without knowing the request. Calls to other processes carry the id ([`current`]), and these
//! log the request under it, as in Dapper (Sigelman et al., 2010).
//!
//! # Invariants
//!
//! A scope allocates nothing and takes no lock. Outside of a scope, [`waiting`] does nothing. A spawned task is
//! not part of the scope; the request only sees its own wait for that task.

use std::cell::RefCell;
use std::fmt;
use std::pin::Pin;
use std::time::Duration;

pub use ministry_wire::trace::TraceId;
use tokio::task::futures::TaskLocalFuture;
use tokio::time::Instant;

/// What a request can wait for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// The answer of a minister.
    Minister,
    /// The answer of a storage node.
    Storage,
    /// The next attempt.
    Retry,
    /// Earlier changes and writes that the client has not sent yet.
    WriteBehind,
    /// Other clients that must give up a lease.
    Recall,
    /// The commit of a log entry.
    Log,
    /// The disk with the file data. At a master, a sync includes the disks of the other members.
    Disk,
}

/// The words for the stages, in their order.
const WORDS: [&str; 7] = ["minister", "storage", "retry", "write-behind", "recall", "log", "disk"];

/// How long a request has waited for each stage. Different stages can overlap.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Waits([Duration; WORDS.len()]);

impl Waits {
    /// Returns the stages that were waited for, with their times.
    pub fn stages(&self) -> impl Iterator<Item = (&'static str, Duration)> {
        WORDS.into_iter().zip(self.0).filter(|(_, time)| !time.is_zero())
    }
}

impl std::ops::AddAssign for Waits {
    fn add_assign(&mut self, other: Waits) {
        self.0.iter_mut().zip(other.0).for_each(|(sum, time)| *sum += time);
    }
}

impl fmt::Display for Waits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let stages = self.stages().map(|(word, time)| format!("{word}:{}ms", millis(time)));
        f.write_str(&stages.collect::<Vec<_>>().join(","))
    }
}

/// Returns a time in milliseconds for a log line, exact to a microsecond.
pub fn millis(time: Duration) -> f64 {
    time.as_micros() as f64 / 1000.0
}

/// On whose behalf work is done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Origin {
    /// The id in the logs, if the request is traced.
    pub id: Option<TraceId>,
    /// The user for whom storage counts the bytes.
    pub user: u32,
}

impl Origin {
    /// Logs that the work of this request is done together with that of another one, under the other's id.
    pub fn continues_as(self, other: Origin) {
        if let (Some(id), Some(other)) = (self.id, other.id)
            && id != other
        {
            tracing::info!(trace = %id, continues_as = %other, "batched");
        }
    }
}

/// The state of one request.
#[derive(Debug, Default)]
pub struct Trace {
    origin: Origin,
    waits: Waits,
    /// Number of running waits of each stage.
    open: [u32; WORDS.len()],
    /// The moment up to which `waits` includes them.
    counted: Option<Instant>,
}

impl Trace {
    fn count(&mut self) {
        let now = Instant::now();
        let passed = now - self.counted.replace(now).unwrap_or(now);
        let stages = self.waits.0.iter_mut().zip(self.open);
        stages.filter(|(_, open)| *open > 0).for_each(|(time, _)| *time += passed);
    }
}

tokio::task_local! {
    static CURRENT: RefCell<Trace>;
}

/// A request in its scope.
pub type Scope<F> = TaskLocalFuture<RefCell<Trace>, F>;

/// Runs `work` as one request.
pub fn scope<F: Future>(origin: Origin, work: F) -> Scope<F> {
    CURRENT.scope(RefCell::new(Trace { origin, ..Trace::default() }), work)
}

/// Returns the waits of a request that has ended or is given up. It must not be polled again.
pub fn end<F: Future>(scope: Pin<&mut Scope<F>>) -> Waits {
    let mut trace = scope.take_value().unwrap_or_default().into_inner();
    if trace.counted.is_some() {
        trace.count();
    }
    trace.waits
}

/// Returns the origin of the running request.
pub fn current() -> Origin {
    CURRENT.try_with(|trace| trace.borrow().origin).unwrap_or_default()
}

/// A wait, until it is dropped.
#[derive(Debug)]
#[must_use]
pub struct Waiting(Stage);

/// Marks that the running request waits for a stage.
pub fn waiting(stage: Stage) -> Waiting {
    note(stage, 1);
    Waiting(stage)
}

impl Drop for Waiting {
    fn drop(&mut self) {
        note(self.0, -1);
    }
}

fn note(stage: Stage, change: i32) {
    let _outside_of_a_scope = CURRENT.try_with(|trace| {
        let mut trace = trace.borrow_mut();
        trace.count();
        let open = &mut trace.open[stage as usize];
        *open = open.saturating_add_signed(change);
    });
}

/// Runs the request of another process in a scope, and logs it.
pub async fn logged(
    id: TraceId,
    request: String,
    work: Pin<&mut (dyn Future<Output = ()> + Send)>,
) {
    let began = Instant::now();
    let mut work = std::pin::pin!(scope(Origin { id: Some(id), user: 0 }, work));
    work.as_mut().await;
    let (millis, waits) = (millis(began.elapsed()), end(work));
    tracing::info!(trace = %id, request, millis, %waits, "served");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_waits_count_once_and_an_unfinished_one_counts_too() {
        let wait = async |stage, millis| {
            let _waiting = waiting(stage);
            tokio::time::sleep(Duration::from_millis(millis)).await;
        };
        let mut request = std::pin::pin!(scope(Origin::default(), async {
            tokio::join!(
                wait(Stage::Storage, 10),
                wait(Stage::Storage, 30),
                wait(Stage::Minister, 5)
            );
            wait(Stage::Disk, 1_000).await;
        }));
        let given_up = tokio::time::timeout(Duration::from_millis(100), request.as_mut());
        let (given_up, ()) = tokio::join!(given_up, wait(Stage::Retry, 50));
        assert!(given_up.is_err());
        assert_eq!(end(request).to_string(), "minister:5ms,storage:30ms,disk:70ms");
    }
}
