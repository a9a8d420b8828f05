//! The background jobs of a reign. Each owns its state, and borrows the minister. None waits for another.

mod census;
mod claims;
mod cleanup;
mod cold_census;
mod cooling;
mod ephemerals;
mod following;
mod fragment_moves;
mod garbage;
mod learners;
mod load;
mod locator;
mod orphans;
mod piece_checks;
mod reclaim;
mod removal;
mod settling;
mod snapshots;
mod spreading;
mod suspensions;
mod tending;
mod tidying;
mod trash;
mod upkeep;
mod usage;
mod volumes;

use std::sync::Arc;

use metrics::{Gauge, gauge};
use ministry_types::{Epoch, MinistryId};
use tokio::sync::{Notify, watch};

use self::cleanup::{Cleaner, CleanupKind};
use super::requests::Minister;
use super::services::{feed, migration, transactions};
use crate::member::command_counts;

pub(crate) use settling::Settler;

/// What the jobs of all reigns on this node share. A clerk shows the gauges as zero.
pub(crate) struct Jobs<'a> {
    newest: &'a watch::Sender<Epoch>,
    sessions: Gauge,
    suspended: Gauge,
    clerk_lag: Gauge,
    orphans: Gauge,
    lock_age: Gauge,
    batch_age: Gauge,
    trash_names: Gauge,
    trash_bytes: Gauge,
}

impl<'a> Jobs<'a> {
    /// `newest`: the epoch of the newest appointment.
    pub fn new(ministry: MinistryId, newest: &'a watch::Sender<Epoch>) -> Self {
        let labels = [("ministry", ministry.to_string())];
        Jobs {
            newest,
            sessions: gauge!("ministry_minister_sessions", &labels),
            suspended: gauge!("ministry_minister_suspended_sessions", &labels),
            clerk_lag: gauge!("ministry_minister_clerk_lag", &labels),
            orphans: gauge!("ministry_minister_orphans_queued", &labels),
            lock_age: gauge!("ministry_minister_transaction_lock_age_seconds", &labels),
            batch_age: gauge!("ministry_minister_frozen_batch_age_seconds", &labels),
            trash_names: gauge!("ministry_minister_trash_names", &labels),
            trash_bytes: gauge!("ministry_minister_trash_bytes", &labels),
        }
    }

    /// Runs the jobs of a reign. Never returns, and must not be cancelled during the reign.
    pub async fn run(&self, minister: &Arc<Minister>) {
        command_counts::as_job(Box::pin(self.run_all(minister))).await;
    }

    async fn run_all(&self, minister: &Arc<Minister>) {
        let (runner, reign) = (&minister.runner, &*minister.reign);
        let claims = async {
            let reclaimer = reclaim::Reclaimer { minister };
            match minister.reign.is_open() || reclaimer.reclaim_all().await.is_ok() {
                true => runner.run(reign, "claims", || claims::ClaimExpiry::new(minister)).await,
                // Else nobody would be appointed in its place.
                false => minister.reign.resign(),
            }
        };
        tokio::join!(
            runner.run(reign, "upkeep", || upkeep::Upkeep::new(minister, self)),
            runner.run(reign, "settling", || Settler::new(minister)),
            claims,
            runner.run(reign, "transactions", || transactions::Recovery::new(
                &minister.transactions,
                &self.lock_age
            )),
            runner.run(reign, "migration", || migration::Migrator::new(&minister.migrations)),
            runner.run(reign, "batches", || migration::Finisher::new(
                &minister.migrations,
                &self.batch_age
            )),
            runner.run(reign, "copied-entries", || migration::CopyCleaner {
                migrations: &minister.migrations
            }),
            runner.run(reign, "removal", || removal::TreeRemoval::new(minister)),
            runner.run(reign, "feed", || feed::Publisher::new(&minister.feed)),
            runner.run(reign, "trash", || trash::TrashExpiry::new(minister, self)),
            runner.run(reign, "volumes", || volumes::VolumeTables { minister }),
            runner.run(reign, "volume-roots", || volumes::LostRoots { minister }),
            runner.run(reign, "snapshots", || snapshots::SnapshotTables { minister }),
            runner.run(reign, "pruning", || snapshots::Pruner::new(minister)),
            runner.run(reign, "cooling", || cooling::Cooler::new(minister)),
            Box::pin(tend_cold_data(minister)),
            runner.run(reign, "garbage", || garbage::Collector::new(minister)),
            runner.run(reign, "ephemerals", || ephemerals::EphemeralExpiry { minister }),
            runner.run(reign, "orphans", || orphans::OrphanRelease::new(minister, &self.orphans)),
            runner.run(reign, "suspensions", || suspensions::SuspensionExpiry::new(
                minister,
                &self.suspended
            )),
            runner.run(reign, "purges", || Cleaner::new(minister, CleanupKind::Purges)),
            runner.run(reign, "truncations", || Cleaner::new(minister, CleanupKind::Truncations)),
            runner.run(reign, "quotas", || usage::QuotaWatch::new(minister)),
            runner.run(reign, "totals", || usage::TotalsWatch { minister }),
            runner.run(reign, "load", || load::LoadTracker::new(minister)),
            runner.run(reign, "census", || census::Census::new(minister)),
            runner.run(reign, "spreading", || spreading::Spreader::new(minister)),
            runner.run(reign, "tidying", || tidying::Tidier::new(minister)),
            runner.run(reign, "following", || following::Follower::new(minister)),
            runner.run(reign, "clerks", || learners::Learners::new(&minister.member)),
        );
    }
}

/// Runs the tending. The jobs that follow each change of the map begin only when it has seen a tier.
async fn tend_cold_data(minister: &Minister) {
    let (runner, reign, has_tiers) = (&minister.runner, &*minister.reign, Notify::new());
    let further = async {
        has_tiers.notified().await;
        tokio::join!(
            runner.run(reign, "cold-census", || cold_census::ColdCounter::new(minister)),
            runner.run(reign, "piece-checks", || piece_checks::PieceChecker::new(minister)),
            runner.run(reign, "fragment-moves", || fragment_moves::FragmentMover::new(minister)),
        );
    };
    let tending = runner.run(reign, "tending", || tending::Tender::new(minister, &has_tiers));
    futures::future::join(tending, further).await;
}
