//! Locks byte ranges of inodes.
//!
//! Each request that reads or changes bytes enters the queue of its object, and
//! begins when no earlier request conflicts with it. A master keeps its place until every in-sync
//! member has the change:
//! - overlapping writes have the same order at all members, even if requests are repeated;
//! - a read never sees bytes that an in-sync member lacks (as in CRAQ, reads wait).
//!
//! A slave keeps the place while it works, so that two threads never carry out the same repeated
//! request at the same time. The key includes the shard, because two groups may have the
//! same two nodes with opposite roles, which would then wait for each other.
//!
//! # Invariants
//!
//! Of two conflicting requests, the earlier one goes first. Dropping a [`Place`] releases it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ministry_types::placement::mix;
use ministry_types::{GroupRange, ObjectId};
use ministry_wire::data::{DataAction, DataError, DataRequest, SnapshotAction};
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Number of mutexes, so that unrelated inodes rarely share one.
const SHARDS: usize = 64;
/// Maximum length of a queue. Entering and leaving scan the whole queue.
const PLACES_MAX: usize = 512;

/// Interval at which [`RangeLocks::drained`] looks.
const DRAIN_INTERVAL: Duration = Duration::from_millis(2);

/// The access that a request needs to an inode.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Claim {
    /// The bytes of the file.
    pub(super) bytes: Range<u64>,
    /// The request only reads them.
    pub(super) shared: bool,
    /// The newest truncation that the request knows. Requests with different values never run at
    /// the same time: the first one with a new truncation makes it, after all earlier ones.
    /// `None`: it reads a snapshot, for which truncations do not matter.
    pub(super) cut: Option<u64>,
}

impl Claim {
    /// Returns a claim that conflicts with every other one for the object.
    pub fn of_everything() -> Claim {
        // No request has this truncation.
        Claim { bytes: 0..u64::MAX, shared: false, cut: Some(u64::MAX) }
    }

    /// As [`Claim::of_everything`], but other regions of the object can be levelled at the same time.
    pub fn of_region(bytes: Range<u64>) -> Claim {
        Claim { bytes, ..Claim::of_everything() }
    }

    fn conflicts(&self, other: &Claim) -> bool {
        let overlap = self.bytes.start < other.bytes.end && other.bytes.start < self.bytes.end;
        self.cut.zip(other.cut).is_some_and(|(one, other)| one != other)
            || (overlap && !(self.shared && other.shared))
    }
}

/// The queues of all inodes in use.
pub struct RangeLocks {
    shards: [Mutex<BTreeMap<ObjectId, Queue>>; SHARDS],
    /// Number of the next place.
    numbers: AtomicU64,
}

#[derive(Default)]
struct Queue {
    places: BTreeMap<u64, Entry>,
}

struct Entry {
    claim: Claim,
    /// Number of earlier conflicting places; granted at zero.
    blockers: usize,
    /// `None` once granted.
    grant: Option<oneshot::Sender<()>>,
}

/// A place in a queue.
pub struct Place {
    queues: Arc<RangeLocks>,
    key: ObjectId,
    number: u64,
    /// `None` once granted.
    granted: Option<oneshot::Receiver<()>>,
}

impl RangeLocks {
    pub(super) fn new() -> Arc<RangeLocks> {
        Arc::new(RangeLocks {
            shards: std::array::from_fn(|_| Mutex::default()),
            numbers: AtomicU64::new(0),
        })
    }

    /// Enters the queue. Fails with [`DataError::Busy`] if the queue is full.
    pub fn enter(self: &Arc<Self>, key: ObjectId, claim: Claim) -> Result<Place, DataError> {
        let mut queues = self.shard(key).lock();
        let queue = queues.entry(key).or_default();
        if queue.places.len() >= PLACES_MAX {
            return Err(DataError::Busy);
        }
        // Never used again, even if the queue was forgotten in between.
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let earlier = queue.places.values();
        let blockers = earlier.filter(|earlier| earlier.claim.conflicts(&claim)).count();
        let (grant, granted) = if blockers == 0 {
            (None, None)
        } else {
            let (grant, granted) = oneshot::channel();
            (Some(grant), Some(granted))
        };
        queue.places.insert(number, Entry { claim, blockers, grant });
        Ok(Place { queues: Arc::clone(self), key, number, granted })
    }

    /// Waits until every place of a placement group that is in use now was left.
    pub async fn drained(&self, group: GroupRange) {
        let mut places: Vec<(ObjectId, u64)> = Vec::new();
        for shard in &self.shards {
            let queues = shard.lock();
            let of_group = queues.iter().filter(|(object, _)| group.contains(**object));
            places.extend(
                of_group.flat_map(|(key, queue)| queue.places.keys().map(|number| (*key, *number))),
            );
        }
        let is_used = |(key, number): &(ObjectId, u64)| {
            let queues = self.shard(*key).lock();
            queues.get(key).is_some_and(|queue| queue.places.contains_key(number))
        };
        loop {
            places.retain(is_used);
            if places.is_empty() {
                return;
            }
            tokio::time::sleep(DRAIN_INTERVAL).await;
        }
    }

    /// Returns the number of places in use, for tests.
    #[cfg(test)]
    pub fn len(&self) -> usize {
        let places = |shard: &Mutex<BTreeMap<ObjectId, Queue>>| -> usize {
            shard.lock().values().map(|queue| queue.places.len()).sum()
        };
        self.shards.iter().map(places).sum()
    }

    fn shard(&self, ObjectId { inode, shard }: ObjectId) -> &Mutex<BTreeMap<ObjectId, Queue>> {
        &self.shards[(mix(inode.0 ^ u64::from(shard.0)) % SHARDS as u64) as usize]
    }

    fn leave(&self, key: ObjectId, number: u64) {
        let mut queues = self.shard(key).lock();
        let queue = queues.get_mut(&key).expect("a place keeps its queue");
        let left = queue.places.remove(&number).expect("a place is left once").claim;
        if queue.places.is_empty() {
            queues.remove(&key);
            return;
        }
        let later = queue.places.range_mut(number..).map(|(_, entry)| entry);
        for entry in later.filter(|entry| entry.claim.conflicts(&left)) {
            entry.blockers -= 1;
            if entry.blockers == 0
                && let Some(grant) = entry.grant.take()
            {
                // The receiver may be about to drop its place, which then grants the next one.
                let _ = grant.send(());
            }
        }
    }
}

impl Place {
    /// Waits until no earlier request conflicts.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. The place in the queue is kept.
    pub async fn granted(&mut self) {
        if let Some(granted) = &mut self.granted {
            granted.await.expect("a queue grants before it forgets");
            self.granted = None;
        }
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.queues.leave(self.key, self.number);
    }
}

/// Returns the bytes that the request locks. `None`: it blocks no other request.
pub fn claim(request: &DataRequest, payload: usize) -> Option<Claim> {
    let cut = request.truncate_sequence();
    let (bytes, shared) = match &request.action {
        DataAction::Write { offset, .. } => (*offset..offset + payload as u64, false),
        // With the gaps, so that it has one place in the queue.
        DataAction::WriteList { extents, .. }
        | DataAction::Snapshot(
            SnapshotAction::Save(extents) | SnapshotAction::SaveToFree(extents),
        ) => (extents.first()?.offset..extents.last()?.bytes().end, false),
        DataAction::Read { offset, length } | DataAction::Vouch { offset, length, .. } => {
            (*offset..offset + u64::from(*length), true)
        }
        DataAction::Truncate { .. } | DataAction::Purge => (0..u64::MAX, false),
        // The other inodes need no lock: a purge in another group also ends their requests at any moment.
        DataAction::PurgeList { .. } => (0..u64::MAX, false),
        DataAction::Space { offset, length, .. } => (*offset..offset + length, false),
        DataAction::Seek { offset, end, .. } => (*offset..*end, true),
        DataAction::Snapshot(SnapshotAction::Read { offset, length, .. }) => {
            return Some(Claim {
                bytes: *offset..offset + u64::from(*length),
                shared: true,
                cut: None,
            });
        }
        DataAction::Snapshot(SnapshotAction::Seek { bytes, .. }) => {
            return Some(Claim { bytes: bytes.clone(), shared: true, cut: None });
        }
        DataAction::Snapshot(SnapshotAction::Measure { .. }) => return None,
        DataAction::Snapshot(_) => (0..u64::MAX, false),
        DataAction::Cold(action) => (action.bytes()?, false),
        // Waits for what an earlier master has sent, and for copies of repeated requests.
        DataAction::Compare { .. }
        | DataAction::Restore { .. }
        | DataAction::Spoil { .. }
        | DataAction::Examine
        | DataAction::Mend(_) => {
            return Some(Claim::of_everything());
        }
        // A copy is queued once it has its bytes, as a write. If it held a place while it fetches
        // them, two copies could wait for each other.
        DataAction::Copy { .. } => return None,
        // It waits for the master, which can wait for a change here.
        DataAction::ReadReplica { .. } => return None,
        DataAction::Sync { .. }
        | DataAction::Lend
        | DataAction::Settle
        | DataAction::List { .. }
        | DataAction::Review
        | DataAction::Remember
        | DataAction::Complete
        | DataAction::Dirty(_)
        | DataAction::Missed { .. }
        | DataAction::ClosedBy
        | DataAction::Witness { .. }
        | DataAction::Fetch { .. }
        | DataAction::Flush { .. } => return None,
    };
    Some(Claim { bytes, shared, cut: Some(cut) })
}

#[cfg(test)]
mod tests {
    use ministry_types::{InodeId, ShardId};

    use super::*;
    use futures::FutureExt;

    const KEY: ObjectId = ObjectId { inode: InodeId(2), shard: ShardId(1) };

    fn claim(bytes: Range<u64>, shared: bool, cut: u64) -> Claim {
        Claim { bytes, shared, cut: Some(cut) }
    }

    fn is_granted(place: &mut Place) -> bool {
        place.granted().now_or_never().is_some()
    }

    #[test]
    fn overlapping_changes_go_one_after_the_other_in_the_order_they_came() {
        let queues = RangeLocks::new();
        let mut first = queues.enter(KEY, claim(0..10, false, 0)).unwrap();
        let mut second = queues.enter(KEY, claim(5..15, false, 0)).unwrap();
        let mut third = queues.enter(KEY, claim(12..20, false, 0)).unwrap();
        let mut apart = queues.enter(KEY, claim(20..30, false, 0)).unwrap();
        assert!(is_granted(&mut first) && is_granted(&mut apart));
        assert!(!is_granted(&mut second));
        assert!(!is_granted(&mut third), "the third waits for the second, which only waits");
        drop(second);
        assert!(is_granted(&mut third));
        drop((first, third, apart));
        assert_eq!(queues.len(), 0);
    }

    #[test]
    fn reads_share_bytes_with_reads_and_wait_for_changes() {
        let queues = RangeLocks::new();
        let mut read = queues.enter(KEY, claim(0..10, true, 0)).unwrap();
        let mut other = queues.enter(KEY, claim(0..10, true, 0)).unwrap();
        let mut write = queues.enter(KEY, claim(9..10, false, 0)).unwrap();
        let mut late = queues.enter(KEY, claim(0..10, true, 0)).unwrap();
        assert!(is_granted(&mut read) && is_granted(&mut other));
        assert!(!is_granted(&mut write) && !is_granted(&mut late));
        drop(read);
        assert!(!is_granted(&mut write));
        drop(other);
        assert!(is_granted(&mut write));
        drop(write);
        assert!(is_granted(&mut late));
    }

    #[test]
    fn requests_of_different_cuts_are_never_under_way_together() {
        let queues = RangeLocks::new();
        let mut old = queues.enter(KEY, claim(0..10, true, 5)).unwrap();
        let mut cut = queues.enter(KEY, claim(90..99, true, 6)).unwrap();
        let mut same = queues.enter(KEY, claim(50..60, false, 6)).unwrap();
        assert!(is_granted(&mut old) && !is_granted(&mut cut) && !is_granted(&mut same));
        drop(old);
        assert!(is_granted(&mut cut) && is_granted(&mut same));
    }

    #[test]
    fn a_queue_is_bounded_and_other_inodes_do_not_notice() {
        let queues = RangeLocks::new();
        let places: Vec<_> =
            (0..PLACES_MAX).map(|_| queues.enter(KEY, claim(0..1, true, 0)).unwrap()).collect();
        assert_eq!(queues.enter(KEY, claim(0..1, true, 0)).err(), Some(DataError::Busy));
        assert!(
            queues
                .enter(ObjectId { inode: InodeId(2), shard: ShardId(2) }, claim(0..1, false, 0))
                .is_ok()
        );
        drop(places);
        assert_eq!(queues.len(), 0);
    }
}
