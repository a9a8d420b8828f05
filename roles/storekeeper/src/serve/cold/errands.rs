//! Runs the work that requests wait for. It outlives them, and those that need the same work share it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ministry_types::cold::SegmentId;
use ministry_types::{ChunkNumber, Epoch, ObjectId};
use ministry_wire::data::DataError;
use ministry_wire::data::cold::ColdOrder;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::master::Master;

/// Errands that use a tier, and also those that do not. So a tier that hangs delays no others.
const ERRANDS_MAX: usize = 1024;
/// Time for which requests get an error that a repetition would meet too.
const FAILED_FOR: Duration = Duration::from_secs(2);

/// Work for one object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Errand {
    /// Loads the records of a chunk, for a request with this truncate sequence.
    Load {
        chunk: ChunkNumber,
        sequence: u64,
    },
    /// Ends an attempt to cool.
    Abandon {
        start: u64,
        id: SegmentId,
    },
    /// Puts a unit of a piece into the cache.
    Fetch {
        start: u64,
        id: SegmentId,
        unit: u64,
    },
    Order {
        start: u64,
        order: ColdOrder,
    },
}

impl Errand {
    pub(super) fn uses_tier(self) -> bool {
        matches!(self, Errand::Fetch { .. } | Errand::Order { .. })
    }
}

type Key = (ObjectId, Epoch, Errand);
/// When it has ended, and how.
type End = Option<(Instant, Result<(), DataError>)>;

/// The errands that are running or have just failed: first those that do not use a tier.
#[derive(Default)]
pub(super) struct Errands([Mutex<BTreeMap<Key, Begun>>; 2]);

/// An errand that has begun.
#[derive(Clone)]
pub(super) struct Begun(watch::Receiver<End>);

impl Begun {
    /// `None`: it is still running.
    pub(super) async fn ended(mut self, until: Instant) -> Option<Result<(), DataError>> {
        let end = timeout_at(until, self.0.wait_for(Option::is_some)).await.ok()?.ok()?;
        Some(end.clone()?.1)
    }

    fn is_outdated(&self) -> bool {
        self.0.borrow().as_ref().is_some_and(|(at, _)| at.elapsed() >= FAILED_FOR)
    }
}

impl Master {
    /// Begins an errand, or joins it.
    pub(super) fn begin(&self, errand: Errand) -> Result<Begun, DataError> {
        let (key, class) = ((self.object, self.since, errand), usize::from(errand.uses_tier()));
        let mut all = self.cold.errands.0[class].lock();
        if let Some(known) = all.get(&key).filter(|known| !known.is_outdated()) {
            return Ok(known.clone());
        }
        if all.len() >= ERRANDS_MAX {
            all.retain(|_, other| !other.is_outdated());
        }
        if all.len() >= ERRANDS_MAX {
            return Err(DataError::Busy);
        }
        let (end, begun) = watch::channel(None);
        all.insert(key, Begun(begun.clone()));
        let (master, cold) = (self.clone(), Arc::clone(&self.cold));
        self.cold.tasks.spawn(async move {
            let result = master.run(errand).await;
            if let Err(error) = &result {
                tracing::debug!(inode = %master.object.inode, ?errand, %error, "not done for cold data");
            }
            if matches!(result, Ok(()) | Err(DataError::Waiting(_) | DataError::Busy | DataError::WrongEpoch { .. })) {
                cold.errands.0[class].lock().remove(&key);
            }
            end.send_replace(Some((Instant::now(), result)));
        });
        Ok(Begun(begun))
    }

    async fn run(&self, errand: Errand) -> Result<(), DataError> {
        match errand {
            Errand::Load { chunk, sequence } => self.load(chunk, sequence).await.map(drop),
            Errand::Abandon { start, id } => self.abandon(start, id).await,
            Errand::Fetch { start, id, unit } => self.fetch_unit(start, id, unit).await,
            Errand::Order { start, order } => match order {
                ColdOrder::Cool { tier, sequence } => self.cool(start, tier, sequence).await,
                ColdOrder::Release(id) => self.release(start, id).await,
                ColdOrder::Thaw(id) => self.thaw(start, id).await,
            },
        }
    }
}
