//! Expires the trash. It sleeps while the trash is empty.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::OptionFuture;
use ministry_namespace::{Command, TrashScan};
use ministry_types::{Epoch, InodeId, MinistryId, Timestamp};
use ministry_wire::minister::Refusal;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Jobs;
use crate::member::Member;
use crate::minister::Minister;
use crate::runner::{Backoff, Failure, Job, JobGauge, Step};

/// The pause after a scan, and what each record adds to it. So scans take a small, fixed share of the time.
const PAUSE: Duration = Duration::from_secs(1);
const MICROS_PER_RECORD: u64 = 200;
/// The longest sleep until an expiry, because the clock may be set meanwhile.
const LONGEST_SLEEP: Duration = Duration::from_secs(3600);
/// The longest pause after a step of a scan.
const STEP_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct TrashExpiry<'a> {
    minister: &'a Minister,
    epochs: watch::Receiver<Epoch>,
    last: TrashScan,
    names: JobGauge<'a>,
    bytes: JobGauge<'a>,
}

impl Job for TrashExpiry<'_> {
    const RETRY: Option<Backoff> = Some(Backoff::fixed(PAUSE));

    async fn step(&mut self) -> Result<Step, Failure> {
        let premises = self.minister.trash.trash_premises();
        let mut scan = self.expire_trash().await?;
        self.minister.trash.shares.publish(premises, scan.take_shares());
        self.report(scan);
        Ok(Step::Done)
    }

    async fn rest(&mut self) {
        tokio::select! {
            biased;
            Ok(()) = self.epochs.changed() => {}
            () = until_due(&self.minister.member, &self.last) => return,
        }
        // A former minister must not go on reporting.
        self.report(TrashScan::default());
        sleep(PAUSE).await;
    }
}

/// Returns when the scan after this one is due.
async fn until_due(member: &Member, scan: &TrashScan) {
    sleep(PAUSE + Duration::from_micros(scan.records * MICROS_PER_RECORD)).await;
    let now = member.context.clock.now();
    let left = scan.earliest.map(|at| u64::try_from(at.0.saturating_sub(now.0)).unwrap_or(0));
    let expiry = left.map(|left| sleep(Duration::from_nanos(left).min(LONGEST_SLEEP)));
    tokio::select! {
        biased;
        () = member.machine.trash_changed.notified() => {}
        Some(()) = OptionFuture::from(expiry) => {}
    }
}

impl<'a> TrashExpiry<'a> {
    pub fn new(minister: &'a Minister, jobs: &'a Jobs<'_>) -> Self {
        let (names, bytes) = (JobGauge(&jobs.trash_names), JobGauge(&jobs.trash_bytes));
        let epochs = jobs.newest.subscribe();
        TrashExpiry { minister, epochs, last: TrashScan::default(), names, bytes }
    }

    fn report(&mut self, scan: TrashScan) {
        self.names.set(scan.names as f64);
        self.bytes.set(scan.bytes as f64);
        self.last = scan;
    }

    /// Scans the whole trash, and deletes what has expired. Cancel safe.
    async fn expire_trash(&self) -> Result<TrashScan, Refusal> {
        let minister = self.minister;
        let mut scan = TrashScan::default();
        loop {
            minister.reign.check_serves()?;
            // Without a confirmed time, the scan only counts.
            let time = minister.member.context.clock.confirmed_now().unwrap_or(Timestamp(i64::MIN));
            let began = Instant::now();
            let step = minister.reign.scan(move |namespace, state| {
                Ok((namespace.scan_trash(state, &mut scan, time)?, scan))
            });
            let due;
            (due, scan) = step.await?;
            let directories = due.iter().filter_map(|record| record.directory).collect();
            let needed = self.needed_directories(directories).await;
            let mut keys = Vec::new();
            for record in due {
                match record.directory.is_some_and(|directory| needed.contains(&directory)) {
                    true => scan.postpone(&record, time),
                    false => keys.push(scan.expire(record)),
                }
            }
            if !keys.is_empty() {
                while minister.orphans.check_orphan_backlog().is_err() {
                    minister.reign.check_serves()?;
                    sleep(STEP_PAUSE).await;
                }
                let command = Command::ExpireTrash { epoch: minister.reign.epoch, time, keys };
                minister.member.command(&command).await?;
            }
            if scan.has_ended {
                return Ok(scan);
            }
            // Clients keep four fifths of the minister's time.
            sleep((4 * began.elapsed()).min(STEP_PAUSE)).await;
        }
    }

    /// Returns those removed directories that lead to names in the trash, or whose owners do not answer.
    async fn needed_directories(&self, directories: Vec<InodeId>) -> BTreeSet<InodeId> {
        let mut by_owner = BTreeMap::<MinistryId, Vec<InodeId>>::new();
        for directory in directories {
            if let Some(owner) =
                self.minister.member.context.map.borrow().ownership.owner(directory)
            {
                by_owner.entry(owner).or_default().push(directory);
            }
        }
        let mut needed = BTreeSet::new();
        for (owner, directories) in by_owner {
            let asked = directories.clone();
            let holders = if owner == self.minister.member.ministry {
                self.minister.trash.trash_holders(asked).await
            } else {
                self.minister
                    .reign
                    .call_minister(owner, |node, context| async move {
                        node.trash_holders(context, owner, asked).await
                    })
                    .await
            };
            needed.extend(holders.unwrap_or(directories));
        }
        needed
    }
}
