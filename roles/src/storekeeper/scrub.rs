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

use ministry_types::{NodeId, ObjectId, PgId};
use ministry_wire::admin::{ScrubPart, ScrubReport};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::Shared;
use super::levelling::{ALL_BYTES, Failure, Levelling, Purpose};
use super::progress::Progress;

/// Time from the start of the process until the first scrub.
const FIRST_AFTER: Duration = Duration::from_secs(24 * 3600);
/// Time from the end of a scrub until the next one.
const INTERVAL: Duration = Duration::from_secs(7 * 24 * 3600);
/// Interval at which the metric of the age is updated.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// State of the scrubs on one node.
#[derive(Debug, Default)]
pub(super) struct Scrub {
    /// Of all data.
    pub whole: Tally,
    /// Of a part that an operator has named. It does not wait for the other one, which can take days.
    pub part: Tally,
    wanted: Notify,
}

impl Scrub {
    /// Starts a scrub of all data, unless one is running.
    pub(super) fn start(&self) {
        if self.whole.begin() {
            self.wanted.notify_one();
        }
    }
}

/// The results of one scrub.
#[derive(Debug, Default)]
pub(super) struct Tally(Mutex<ScrubReport>);

impl Tally {
    pub(super) fn report(&self) -> ScrubReport {
        self.0.lock().clone()
    }

    /// Returns `false` if the scrub is running already.
    fn begin(&self) -> bool {
        let mut report = self.0.lock();
        let is_free = !report.is_running;
        if is_free {
            *report = ScrubReport { is_running: true, ..ScrubReport::default() };
        }
        is_free
    }

    fn end(&self, result: Result<(), String>) {
        let mut report = self.0.lock();
        if let Err(reason) = result {
            tracing::warn!(reason, "the scrub was interrupted");
            report.failed += 1;
        }
        (report.is_running, report.permille) = (false, 1000);
        let ScrubReport { files, repaired_bytes, failed, .. } = *report;
        tracing::info!(files, repaired_bytes, failed, "scrub complete");
    }
}

/// Scrubs periodically and on request, until the storekeeper stops.
pub(super) async fn run(shared: Arc<Shared>) {
    let last = Mutex::new(Instant::now());
    let scrubs = async {
        let mut pause = FIRST_AFTER;
        loop {
            while timeout(pause, shared.scrub.wanted.notified()).await.is_err() {
                shared.scrub.start();
            }
            let begun = Instant::now();
            let result = verify_groups_of(&shared, shared.me, &shared.scrub.whole).await;
            if result.is_ok() {
                *last.lock() = begun;
            }
            shared.scrub.whole.end(result);
            pause = INTERVAL;
        }
    };
    // The age also grows during a scrub that does not end.
    let ages = async {
        loop {
            metrics::gauge!("ministry_storekeeper_scrub_age_seconds").set(last.lock().elapsed());
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    };
    tokio::join!(scrubs, ages);
}

/// Starts a scrub of a part. `false`: another part is being scrubbed.
pub(super) fn start_part(shared: &Arc<Shared>, part: ScrubPart) -> bool {
    let is_free = shared.scrub.part.begin();
    if is_free {
        shared.spawn(verify_part(Arc::clone(shared), part));
    }
    is_free
}

async fn verify_part(shared: Arc<Shared>, part: ScrubPart) {
    let tally = &shared.scrub.part;
    match part {
        ScrubPart::Node(node) => tally.end(verify_groups_of(&shared, node, tally).await),
        ScrubPart::Objects(objects) => {
            let progress = Progress::new(0);
            progress.expect(objects.len() as u64);
            for object in objects {
                verify(&shared, object, &progress, tally).await;
                progress.advance();
            }
            tally.end(Ok(()));
        }
    }
}

/// Verifies those groups of this master that have this member.
async fn verify_groups_of(
    shared: &Arc<Shared>,
    member: NodeId,
    tally: &Tally,
) -> Result<(), String> {
    let progress = Progress::new(0);
    progress.expect(shared.local.folders().await.map_err(|error| error.to_string())?);
    let mut folder = Some(0);
    while let Some(from) = folder {
        // The roles may change between two folders.
        let map = shared.map();
        let groups = map.pgs.groups.iter().enumerate();
        let mine =
            groups.filter(|(_, group)| shared.is_master(group) && group.members.contains(&member));
        let mine: BTreeSet<PgId> = mine.map(|(number, _)| PgId(number as u32)).collect();
        let listed = shared.local.list(from, mine).await.map_err(|error| error.to_string())?;
        let Some((found, objects)) = listed else { break };
        for object in objects {
            verify(shared, object, &progress, tally).await;
        }
        progress.advance();
        folder = found.checked_add(1);
    }
    Ok(())
}

/// Verifies an object at all in-sync members.
async fn verify(shared: &Arc<Shared>, object: ObjectId, progress: &Progress, tally: &Tally) {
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
    let (mut report, done) = (tally.0.lock(), progress.report(shared.me));
    (report.bytes, report.permille) = (done.compared_bytes, done.permille);
    match verified {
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
    }
}
