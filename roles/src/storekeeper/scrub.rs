//! Verifies stored data, so that damage is found while good copies exist.
//!
//! Each node compares the objects of the placement groups that it is master of with the other in-sync
//! members ([`super::levelling`]). This reads every block of every replica. A damaged block is
//! replaced by a good copy. Intact blocks should be equal; if they are not, that of the master counts.
//!
//! # Failure modes
//!
//! If no member has a good copy, the block stays damaged, and its file is counted as failed. Objects
//! that are written or removed meanwhile are skipped or verified as they are.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ministry_types::{ObjectId, PgId};
use ministry_wire::admin::ScrubReport;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::Shared;
use super::levelling::{ALL_BYTES, Failure, Levelling, Purpose};
use super::progress::Progress;

/// Time from the start of the process until the first scrub.
const FIRST_AFTER: Duration = Duration::from_secs(24 * 3600);
/// Time from the end of a scrub until the next one.
const INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);
/// Interval at which the metric of the age is updated.
const LOOK_INTERVAL: Duration = Duration::from_secs(60);

/// State of the scrub on one node.
#[derive(Debug)]
pub(super) struct Scrub {
    report: Mutex<ScrubReport>,
    wanted: Notify,
}

impl Scrub {
    pub(super) fn new() -> Scrub {
        Scrub { report: Mutex::default(), wanted: Notify::new() }
    }

    /// Starts a scrub, unless one is running.
    pub(super) fn start(&self) {
        let mut report = self.report.lock();
        if !report.is_running {
            *report = ScrubReport { is_running: true, ..ScrubReport::default() };
            self.wanted.notify_one();
        }
    }

    pub(super) fn report(&self) -> ScrubReport {
        self.report.lock().clone()
    }

    fn count(&self, count: impl FnOnce(&mut ScrubReport)) {
        count(&mut self.report.lock());
    }
}

/// Scrubs periodically and on request, until the storekeeper stops.
pub(super) async fn run(shared: Arc<Shared>) {
    let (mut last, mut next) = (Instant::now(), Instant::now() + FIRST_AFTER);
    loop {
        metrics::gauge!("ministry_storekeeper_scrub_age_seconds").set(last.elapsed().as_secs_f64());
        tokio::select! {
            () = shared.scrub.wanted.notified() => {}
            () = tokio::time::sleep_until(next) => shared.scrub.start(),
            () = tokio::time::sleep(LOOK_INTERVAL) => continue,
        }
        let begun = Instant::now();
        if let Err(reason) = scrub(&shared).await {
            tracing::warn!(reason, "the scrub was interrupted");
            shared.scrub.count(|report| report.failed += 1);
        } else {
            last = begun;
        }
        next = Instant::now() + INTERVAL;
        shared.scrub.count(|report| (report.is_running, report.permille) = (false, 1000));
        let ScrubReport { files, repaired_bytes, failed, .. } = shared.scrub.report();
        tracing::info!(
            files,
            repaired_bytes,
            failed,
            seconds = begun.elapsed().as_secs(),
            "scrub complete"
        );
    }
}

async fn scrub(shared: &Arc<Shared>) -> Result<(), String> {
    let progress = Progress::new(0);
    progress.expect(shared.local.folders().await.map_err(|error| error.to_string())?);
    let mut folder = Some(0);
    while let Some(from) = folder {
        // The roles may change between two folders.
        let map = shared.map();
        let groups = map.pgs.groups.iter().enumerate();
        let mine = groups.filter(|(_, group)| shared.is_master(group));
        let mine: BTreeSet<PgId> = mine.map(|(number, _)| PgId(number as u32)).collect();
        let listed = shared.local.list(from, mine).await.map_err(|error| error.to_string())?;
        let Some((found, objects)) = listed else { break };
        for object in objects {
            verify(shared, object, &progress).await;
            let done = progress.report(shared.me);
            shared.scrub.count(|report| {
                (report.bytes, report.permille) = (done.compared_bytes, done.permille)
            });
        }
        progress.advance();
        folder = found.checked_add(1);
    }
    Ok(())
}

/// Verifies an object at all in-sync members.
async fn verify(shared: &Arc<Shared>, object: ObjectId, progress: &Progress) {
    let map = shared.map();
    let Some(group) = map.pgs.get(object.pg) else { return };
    let since = group.master_since;
    if !shared.groups.serves(object.pg, since) {
        return;
    }
    let members = || shared.in_sync_slaves(object.pg, since);
    let purpose = Purpose::Scrub;
    let levelling = Levelling { shared, since, object, purpose, progress: Some(progress) };
    let verified = levelling.run(std::slice::from_ref(&ALL_BYTES), members).await;
    shared.scrub.count(|report| match verified {
        Ok(copied) => {
            report.files += 1;
            report.repaired_bytes += copied;
        }
        Err(Failure::Replaced) => {}
        Err(failure) => {
            report.failed += 1;
            tracing::error!(inode = %object.inode, pg = %object.pg, reason = %failure,
                "a file cannot be verified");
        }
    });
}
