//! The tables that a minister keeps in memory. They send no messages and log nothing.

pub mod append_turns;
pub mod awaited_files;
pub mod claims;
pub mod cleanup_pacing;
pub mod closing_locks;
pub mod cursor;
pub mod dealer;
pub mod feed;
pub mod hold;
pub mod leases;
pub mod migration;
pub mod orphan_checks;
pub mod quotas;
pub mod reclaim;
pub mod referrals;
pub mod removal_bursts;
pub mod sessions;
pub mod tenures;
pub mod trash_shares;
pub mod unlogged;
pub mod writers;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use ministry_namespace::Claim;
use ministry_types::{ClientId, SessionId};
use ministry_wire::minister::ReignId;

use append_turns::AppendTurns;
use awaited_files::AwaitedFiles;
use claims::ClaimTable;
use closing_locks::ClosingLocks;
use feed::FeedState;
use leases::LeaseTable;
use migration::MigrationState;
use orphan_checks::OrphanChecks;
use quotas::{Spenders, UsageTable};
use reclaim::Reclaim;
use referrals::Referrals;
use removal_bursts::RemovalBursts;
use tenures::Tenures;
use unlogged::UnloggedTable;
use writers::Writers;

/// Soft state of a minister, lost at the end of its reign.
pub(super) struct ReignState {
    /// Unlogged writes and access times.
    pub unlogged: Arc<UnloggedTable>,
    /// Turns to append.
    pub append_turns: Arc<AppendTurns>,
    /// The order in which busy clients get contended inodes.
    pub tenures: Tenures,
    /// New files that others are about to read.
    pub awaited: AwaitedFiles,
    /// What clients cache.
    pub leases: LeaseTable,
    /// Who changes file data at storage.
    pub writers: Writers,
    /// The use of the claims in the log.
    pub claims: ClaimTable,
    /// The migration of which this ministry is the source.
    pub migration: MigrationState,
    /// Reports of writes that the previous minister had not logged.
    pub reclaim: Reclaim,
    /// The clerks to which clients are sent.
    pub referrals: Referrals,
    /// The buckets for new subdirectories of spread directories.
    pub dealer: dealer::Dealer,
    /// Which removed files the sessions have checked.
    pub orphans: OrphanChecks,
    /// The files whose locks may end soon.
    pub closing_locks: ClosingLocks,
    /// Whether clients are removing many files.
    pub removals: RemovalBursts,
    /// A version of the table of volumes that all ministries have logged.
    pub confirmed_volumes: AtomicU64,
    /// The usage of volumes. Locked while the ministries are asked.
    pub usage: tokio::sync::Mutex<UsageTable>,
    /// Who adds to volumes with quotas.
    pub spenders: Spenders,
    /// The outbox and the change feed.
    pub feed: FeedState,
    /// The volume whose snapshot is being taken.
    pub hold: hold::Hold,
    /// What the trash holds of each volume.
    pub trash: trash_shares::TrashShares,
    /// The reign.
    pub reign: ReignId,
}

impl ReignState {
    /// Creates the state of a new reign. These sessions have to report their unlogged writes.
    pub fn new(
        reign: ReignId,
        sessions: BTreeMap<SessionId, ClientId>,
        claims: Vec<(SessionId, Claim)>,
        leased_inodes_max: usize,
    ) -> ReignState {
        ReignState {
            reign,
            unlogged: Arc::default(),
            append_turns: Arc::default(),
            tenures: Tenures::default(),
            awaited: AwaitedFiles::default(),
            leases: LeaseTable::new(leased_inodes_max),
            writers: Writers::default(),
            orphans: OrphanChecks::default(),
            removals: RemovalBursts::default(),
            confirmed_volumes: AtomicU64::new(0),
            migration: MigrationState::default(),
            feed: FeedState::default(),
            hold: hold::Hold::default(),
            trash: trash_shares::TrashShares::default(),
            dealer: dealer::Dealer::default(),
            referrals: Referrals::default(),
            claims: ClaimTable::default(),
            usage: UsageTable::default().into(),
            spenders: Spenders::default(),
            closing_locks: ClosingLocks::new(tokio::time::Instant::now()),
            reclaim: Reclaim::new(reign, sessions, claims),
        }
    }
}
