//! The master's work for cold data. See `docs/design/cold-data.md`.
//!
//! To the lower layers, a cold segment is an ordinary hole. The [`gate`] compares each request for a marked file with the
//! file's records, and [`reading`] answers from the tier.
//!
//! # Invariants
//!
//! While a record is in its tier, it alone answers for its segment, and no client changes those bytes. Nobody waits for a
//! tier under a lock, or while it holds memory that hot files need.

mod cooling;
mod errands;
pub(super) mod gate;
mod master;
pub(super) mod reading;
mod records;
mod thawing;
mod turns;
mod units;

use std::sync::Arc;

use futures::future::BoxFuture;
use ministry_cold::Pieces;
use ministry_roles_common::threads::Threads;
use ministry_types::cold::{LedgerReply, LedgerRequest};
use ministry_types::limits::CHUNK_BYTES;
use ministry_types::tiers::Tiers;
use ministry_types::{Epoch, ObjectId};
use ministry_wire::data::cold::ColdOrder;
use ministry_wire::data::{DataError, DataOutcome};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::shadows::Saved;
use crate::recovery::Recovery;
use crate::tasks::Tasks;
use errands::{Errand, Errands};
use master::Master;
use records::Records;
use turns::Turns;
use units::Units;

/// Segments of one tier that are cooled at the same time, and segments that are thawed. Each takes up to three times its size in memory.
const COOLED_AT_ONCE: usize = 1;
const THAWED_AT_ONCE: usize = 2;
const FETCHED_AT_ONCE: usize = 16;
/// Reads that wait for a tier. Their senders repeat any further ones.
const WAITING_MAX: usize = 24;

/// Asks the minister of a file. `None`: it does not answer, so a change can still be made later.
pub type Ledger =
    Arc<dyn Fn(LedgerRequest) -> BoxFuture<'static, Option<LedgerReply>> + Send + Sync>;

/// What a storekeeper gets from its node for cold data.
#[derive(Clone)]
pub struct ColdEnvironment {
    /// Has the records.
    pub ledger: Ledger,
    /// Returns the tiers. They are at least as new as the cluster map.
    pub tiers: Arc<dyn Fn() -> Arc<Tiers> + Send + Sync>,
    /// Reaches their pieces.
    pub pieces: Pieces,
}

/// The state of this node's masters for cold data.
pub(super) struct ColdData {
    tasks: Tasks,
    recovery: Arc<Recovery>,
    environment: ColdEnvironment,
    threads: Threads,
    records: Records,
    errands: Errands,
    units: Units,
    cooling: Turns,
    thawing: Turns,
    fetching: Turns,
    waiting: Semaphore,
    saved: Arc<Saved>,
}

impl ColdData {
    pub(super) fn new(
        tasks: Tasks,
        recovery: Arc<Recovery>,
        environment: ColdEnvironment,
        threads: Threads,
        saved: Arc<Saved>,
    ) -> Arc<ColdData> {
        Arc::new(ColdData {
            tasks,
            recovery,
            environment,
            threads,
            records: Records::default(),
            errands: Errands::default(),
            units: Units::default(),
            cooling: Turns::new(COOLED_AT_ONCE),
            thawing: Turns::new(THAWED_AT_ONCE),
            fetching: Turns::new(FETCHED_AT_ONCE),
            waiting: Semaphore::new(WAITING_MAX),
            saved,
        })
    }

    fn master(self: &Arc<Self>, object: ObjectId, since: Epoch) -> Master {
        Master { cold: Arc::clone(self), object, since }
    }

    /// Carries out the order of a minister, as master since this epoch. The work goes on after `until`.
    pub(super) async fn obey(
        self: &Arc<Self>,
        (object, since): (ObjectId, Epoch),
        (start, order): (u64, ColdOrder),
        until: Instant,
    ) -> Result<DataOutcome, DataError> {
        let master = self.master(object, since);
        master.check_has(start)?;
        let obeyed = async {
            if let ColdOrder::Thaw(id) = order
                && let Some(segment) = master.load(start / CHUNK_BYTES, 0).await?.get(id)
            {
                master.check_room(segment, true).await?;
            }
            master.begin(Errand::Order { start, order })?.ended(until).await.transpose()
        };
        match obeyed.await {
            Ok(ended) => Ok(ended.map_or(DataOutcome::Pending, |()| DataOutcome::Done)),
            // A minister goes on with the next segment only after a refusal.
            Err(DataError::NoSpace) => Err(master::waiting("a disk is short of space")),
            Err(error) => Err(error),
        }
    }
}
