//! Verifies stored data, so that damage is found while good copies exist.
//!
//! Each node compares the objects of the placement groups that it is master of with the other in-sync
//! members ([`super::levelling`]). This reads every block of every replica. A damaged block is
//! replaced by a good copy. Intact blocks should be equal; if they are not, that of the master counts.
//!
//! The time of the last scrub and the progress of the present one are on the disk, so both outlast a restart.
//!
//! # Failure modes
//!
//! If no member has a good copy, the block stays damaged, and its file is counted as failed. Objects
//! that are written or removed meanwhile are skipped or verified as they are.

use std::collections::BTreeSet;
use std::future::ready;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, StreamExt, stream};
use ministry_storage::chunk_store::ScrubState;
use ministry_types::{NodeId, ObjectId};
use ministry_wire::admin::{ScrubPart, ScrubReport};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::timeout;

use super::Recovery;
use super::levelling::{Failure, Levelling, Purpose};
use super::pacing::FLIGHT_STEPS_MAX;
use crate::clock::Clock;
use crate::storekeeper::disk::local::ALL_BYTES;
use crate::storekeeper::replication::Replication;
use crate::storekeeper::replication::progress::Progress;

/// Pause after the start of the process, until it is master again, and after a scrub.
const PAUSE: Duration = Duration::from_secs(600);
/// Maximum number of objects that are repaired for slaves at the same time. Further reports are dropped.
const REPAIRS_MAX: usize = 4;
/// Folders are taken together until they are so many, or have so many objects. In a large cluster, each has only a few.
const PAGE_MIN: usize = 256;
/// Interval at which the metric of the age is updated.
const LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// State of the scrubs on one node.
#[derive(Debug, Default)]
pub struct Scrub {
    /// Of all data.
    pub whole: Tally,
    /// Of a part that an operator has named. It does not wait for the other one, which can take days.
    pub part: Tally,
    wanted: Notify,
    /// Objects that are being repaired for slaves.
    repairing: Mutex<BTreeSet<ObjectId>>,
}

impl Scrub {
    /// Starts a scrub of all data, unless one is running.
    pub fn start(&self) {
        if self.whole.begin() {
            self.wanted.notify_one();
        }
    }
}

/// The results of one scrub.
#[derive(Debug, Default)]
pub struct Tally(Mutex<ScrubReport>);

impl Tally {
    pub fn report(&self) -> ScrubReport {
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
pub async fn run(recovery: Arc<Recovery>, clock: Arc<dyn Clock>, interval: Duration) {
    let replication = &recovery.replication;
    let stored = replication.local.scrub_state().await;
    let first = stored.unwrap_or(ScrubState { verified: clock.now(), running: None });
    if stored.is_none() {
        replication.local.set_scrub_state(first).await;
    }
    let state = Mutex::new(first);
    let store = async |new: ScrubState| {
        *state.lock() = new;
        replication.local.set_scrub_state(new).await;
    };
    // In both directions, because the clock may have been far ahead.
    let age = || Duration::from_nanos(clock.now().0.abs_diff(state.lock().verified.0));
    let scrubs = async {
        loop {
            let is_requested = timeout(PAUSE, recovery.scrub.wanted.notified()).await.is_ok();
            let before = *state.lock();
            let is_due = before.running.is_some() || age() >= interval;
            let begins = is_requested
                || (is_due && has_its_groups(replication) && recovery.scrub.whole.begin());
            if !begins {
                continue;
            }
            // An operator expects that all data is read from now on.
            let (began, first) =
                before.running.filter(|_| !is_requested).unwrap_or((clock.now(), 0));
            // The progress stops at the first folder in which another node had one of the groups.
            let skipped = Mutex::new(None);
            let reached = |folder| {
                let mut skipped = skipped.lock();
                *skipped = skipped.or((!has_its_groups(replication)).then_some(folder));
                store(ScrubState { running: Some((began, skipped.unwrap_or(folder))), ..before })
            };
            let tally = &recovery.scrub.whole;
            let result =
                verify_groups_of(&recovery, replication.view.me, first, reached, tally).await;
            if result.is_ok() && skipped.lock().is_none() {
                store(ScrubState { verified: began, running: None }).await;
            }
            tally.end(result);
        }
    };
    // The age also grows during a scrub that does not end.
    let ages = async {
        loop {
            metrics::gauge!("ministry_storekeeper_scrub_age_seconds").set(age());
            tokio::time::sleep(LOOK_INTERVAL).await;
        }
    };
    tokio::join!(scrubs, ages);
}

/// Returns whether this node is master of all groups that prefer it. Other masters do not scrub them in its place.
fn has_its_groups(replication: &Replication) -> bool {
    let map = replication.view.map();
    let mut mine =
        map.pgs.groups.iter().filter(|group| group.members.first() == Some(&replication.view.me));
    replication.loans.is_current() && mine.all(|group| replication.view.is_master(group))
}

/// Begins to repair bytes that a slave could not read.
pub fn repair(recovery: &Arc<Recovery>, object: ObjectId, bytes: Range<u64>) {
    let mut repairing = recovery.scrub.repairing.lock();
    if repairing.len() >= REPAIRS_MAX || !repairing.insert(object) {
        return;
    }
    let here = Arc::clone(recovery);
    recovery.tasks.spawn(async move {
        verify(&here, object, bytes, &Progress::begin(), &Tally::default()).await;
        here.scrub.repairing.lock().remove(&object);
    });
}

/// Starts a scrub of a part. `false`: another part is being scrubbed.
pub fn start_part(recovery: &Arc<Recovery>, part: ScrubPart) -> bool {
    let is_free = recovery.scrub.part.begin();
    if is_free {
        recovery.tasks.spawn(verify_part(Arc::clone(recovery), part));
    }
    is_free
}

async fn verify_part(recovery: Arc<Recovery>, part: ScrubPart) {
    let tally = &recovery.scrub.part;
    match part {
        ScrubPart::Node(node) => {
            tally.end(verify_groups_of(&recovery, node, 0, |_| ready(()), tally).await)
        }
        ScrubPart::Objects(objects) => {
            let progress = Progress::begin();
            progress.expect(objects.len() as u64);
            let verified = |object| {
                verify(&recovery, object, ALL_BYTES, &progress, tally).map(|()| progress.advance())
            };
            stream::iter(objects).for_each_concurrent(FLIGHT_STEPS_MAX, verified).await;
            tally.end(Ok(()));
        }
    }
}

/// Verifies those groups of this master that have this member, from the folder `first` on. Calls `reached` before each page.
async fn verify_groups_of<F: Future<Output = ()>>(
    recovery: &Recovery,
    member: NodeId,
    first: u16,
    reached: impl Fn(u16) -> F,
    tally: &Tally,
) -> Result<(), String> {
    let replication = &recovery.replication;
    let progress = Progress::begin();
    progress.expect(replication.local.folders().await.map_err(|error| error.to_string())?);
    let mut folder = Some(first);
    while let Some(from) = folder {
        reached(from).await;
        // The roles may change between two pages.
        let map = replication.view.map();
        let is_wanted = |object: &ObjectId| {
            let group = map.pgs.get(map.pools.group_of(*object));
            group.is_some_and(|group| {
                replication.view.is_master(group) && group.members.contains(&member)
            })
        };
        let (mut page, mut folders) = (Vec::new(), 0);
        while let Some(from) = folder.filter(|_| page.len().max(folders) < PAGE_MIN) {
            let listed = replication.local.list(from).await.map_err(|error| error.to_string())?;
            folder = listed.as_ref().and_then(|(found, _)| found.checked_add(1));
            page.extend(listed.into_iter().flat_map(|(_, objects)| objects).filter(is_wanted));
            folders += 1;
        }
        let verified = |object| verify(recovery, object, ALL_BYTES, &progress, tally);
        stream::iter(page).for_each_concurrent(FLIGHT_STEPS_MAX, verified).await;
        (0..folders).for_each(|_| progress.advance());
    }
    Ok(())
}

/// Verifies bytes of an object at all in-sync members.
async fn verify(
    recovery: &Recovery,
    object: ObjectId,
    bytes: Range<u64>,
    progress: &Progress,
    tally: &Tally,
) {
    let replication = &recovery.replication;
    let map = replication.view.map();
    let pg = map.pools.group_of(object);
    let Some(group) = map.pgs.get(pg) else { return };
    let since = group.master_since;
    if !replication.groups.serves(pg, since) {
        return;
    }
    let members = || replication.view.in_sync_slaves(pg, since);
    let purpose = Purpose::Scrub;
    let levelling = Levelling { recovery, since, object, purpose, progress: Some(progress) };
    let verified = levelling.run(std::slice::from_ref(&bytes), members).await;
    let (mut report, done) = (tally.0.lock(), progress.report(replication.view.me, 0));
    (report.bytes, report.permille) = (done.compared_bytes, done.permille);
    match verified {
        Ok(copied) => {
            report.files += 1;
            report.repaired_bytes += copied;
        }
        Err(Failure::Replaced) => {}
        Err(failure) => {
            report.failed += 1;
            tracing::error!(inode = %object.inode, %pg, reason = %failure,
                "a file cannot be verified");
        }
    }
}
