//! Remembers the newest changes of clients, so that a repeated change has no second effect.
//!
//! A client that gets no reply repeats its request, often at the next master. Other clients may have
//! read the new bytes and replaced them meanwhile. So each change of a client has a [`ChangeId`]. Every
//! member remembers the ids of the changes that it has applied, and a master answers such a change
//! without applying it. This follows RIFL (Lee et al., "Implementing linearizability at large scale and
//! low latency", SOSP 2015), with slots that bound the memory.
//!
//! # Invariants
//!
//! If a change of an object is remembered, the object here includes it and everything since. So the ids
//! of an object are forgotten before bytes of another member replace its own ([`Effects::forget`]).
//! The master sends its own ids afterwards ([`share`]), also to a member that was restarted.
//!
//! # Failure modes
//!
//! A change is applied again if its master does not remember it: all in-sync members were restarted, or a damaged block of
//! the object was repaired. The same happens if too few members are in sync.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::Bytes;
use ministry_types::{Epoch, GroupRange, InodeId, NodeId, ObjectId, PgId, encoding};
use ministry_wire::data::{
    CHANGE_SLOTS_MAX, ChangeId, DataAction, DataError, DataOutcome, DataRequest,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::Replication;
use super::forwarding::{Delivery, deliver};

/// Number of ids in one request. Each has at most 35 bytes.
const SHARED_AT_ONCE: usize = 4096;

/// A process that has sent nothing for this long repeats nothing, unless its calls wait without limit.
const FORGET_AFTER: Duration = Duration::from_secs(600);
/// For the sake of those calls, so many processes are remembered for any time.
const SENDERS_KEPT: usize = 1024;

/// Number of objects with forgotten changes above which all changes are forgotten.
const FORGOTTEN_MAX: usize = 1 << 16;

/// The changes that this node has applied.
#[derive(Debug, Default)]
pub struct Effects {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    senders: BTreeMap<u64, Sender>,
    /// Counts what is noted and forgotten.
    now: u64,
    /// When the changes of an object were last forgotten.
    forgotten: HashMap<ObjectId, u64>,
}

#[derive(Debug)]
struct Sender {
    /// The newest change of each slot.
    slots: BTreeMap<u32, Applied>,
    seen: Instant,
}

#[derive(Debug)]
struct Applied {
    number: u64,
    object: ObjectId,
    noted: u64,
}

impl Effects {
    /// Records that a change was applied here.
    pub fn note(&self, object: ObjectId, change: ChangeId) {
        let ChangeId { sender, slot, number } = change;
        if slot >= CHANGE_SLOTS_MAX {
            return;
        }
        let (mut inner, now) = (self.inner.lock(), Instant::now());
        let inner = &mut *inner;
        if !inner.senders.contains_key(&sender) && inner.senders.len() >= SENDERS_KEPT {
            let mut times = Vec::from_iter(inner.senders.values().map(|sender| sender.seen));
            let surplus = times.len() - SENDERS_KEPT;
            let (_, &mut last_to_go, _) = times.select_nth_unstable(surplus);
            inner
                .senders
                .retain(|_, of| of.seen > last_to_go || now.duration_since(of.seen) < FORGET_AFTER);
        }
        let new = || Sender { slots: BTreeMap::new(), seen: now };
        let sender = inner.senders.entry(sender).or_insert_with(new);
        sender.seen = now;
        inner.now += 1;
        if sender.slots.get(&slot).is_none_or(|newest| newest.number <= number) {
            sender.slots.insert(slot, Applied { number, object, noted: inner.now });
        }
    }

    /// Returns whether the object here includes this change.
    pub fn has(&self, object: ObjectId, change: ChangeId) -> bool {
        let inner = self.inner.lock();
        let sender = inner.senders.get(&change.sender);
        let newest = sender.and_then(|sender| sender.slots.get(&change.slot));
        newest.is_some_and(|newest| {
            let is_it = newest.number == change.number && newest.object == object;
            is_it && inner.forgotten.get(&object).is_none_or(|forgotten| *forgotten < newest.noted)
        })
    }

    /// Returns the changes of a placement group that were noted last. Some may be forgotten.
    fn of_group(&self, group: GroupRange) -> Vec<(InodeId, ChangeId)> {
        let (inner, mut changes) = (self.inner.lock(), Vec::new());
        for (sender, known) in &inner.senders {
            for (slot, applied) in known.slots.iter().filter(|(_, of)| group.contains(of.object)) {
                let change = ChangeId { sender: *sender, slot: *slot, number: applied.number };
                changes.push((applied.object.inode, change));
            }
        }
        changes
    }

    /// Must be called before the object gets bytes of another member: it may lose changes.
    pub fn forget(&self, object: ObjectId) {
        let mut inner = self.inner.lock();
        if inner.forgotten.len() >= FORGOTTEN_MAX {
            *inner = Inner::default();
        }
        inner.now += 1;
        let now = inner.now;
        inner.forgotten.insert(object, now);
    }
}

/// Sends the ids of a group's complete changes to members that have all its bytes and get all its changes.
pub async fn share(replication: &Replication, pg: PgId, since: Epoch, members: &[NodeId]) {
    let range = replication.view.range(pg);
    let mut changes = replication.effects.of_group(range);
    // Some of them may not have reached the members yet.
    replication.ranges.drained(range).await;
    changes.retain(|(inode, change)| {
        let object = ObjectId { inode: *inode, shard: range.shard };
        !replication.changes.has_given_up_of(object) && replication.effects.has(object, *change)
    });
    let request = DataRequest::of_group(pg, since, DataAction::Remember);
    for part in changes.chunks(SHARED_AT_ONCE) {
        let payload = Bytes::from(postcard::to_vec(part).expect("plain data always encodes"));
        for node in members {
            let delivery = Delivery { replication, node: *node, since, number: 0 };
            if let Err(error) = deliver(&delivery, request.clone(), &payload, |_| {}).await {
                tracing::debug!(%pg, node = node.short(), %error, "the ids of changes were not sent");
            }
        }
    }
}

/// Answers [`DataAction::Remember`].
pub fn answer(
    replication: &Replication,
    pg: PgId,
    payload: &Bytes,
) -> Result<DataOutcome, DataError> {
    let changes: Vec<(InodeId, ChangeId)> =
        encoding::decode_first(payload).map_err(|error| DataError::Invalid(error.to_string()))?;
    let shard = replication.view.range(pg).shard;
    for (inode, change) in changes {
        replication.effects.note(ObjectId { inode, shard }, change);
    }
    Ok(DataOutcome::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_change_of_each_slot_is_remembered_until_its_object_is_compared() {
        let effects = Effects::default();
        let object = |inode| ObjectId { inode: InodeId(inode), shard: ministry_types::ShardId(1) };
        let change = |slot, number| ChangeId { sender: 7, slot, number };
        effects.note(object(1), change(0, 5));
        effects.note(object(2), change(1, 6));
        effects.note(object(1), change(0, 4));
        assert!(effects.has(object(1), change(0, 5)) && effects.has(object(2), change(1, 6)));
        assert!(!effects.has(object(1), change(0, 4)) && !effects.has(object(2), change(0, 5)));
        effects.forget(object(1));
        assert!(!effects.has(object(1), change(0, 5)) && effects.has(object(2), change(1, 6)));
        effects.note(object(1), change(0, 7));
        assert!(effects.has(object(1), change(0, 7)), "it was applied since");
        effects.note(object(1), change(CHANGE_SLOTS_MAX, 9));
        assert!(!effects.has(object(1), change(CHANGE_SLOTS_MAX, 9)));
    }

    #[tokio::test(start_paused = true)]
    async fn only_many_newer_senders_displace_one_that_waits() {
        let effects = Effects::default();
        let object = ObjectId { inode: InodeId(1), shard: ministry_types::ShardId(1) };
        let change = |sender| ChangeId { sender: sender as u64, slot: 0, number: 1 };
        effects.note(object, change(0));
        tokio::time::advance(100 * FORGET_AFTER).await;
        (1..SENDERS_KEPT).for_each(|sender| effects.note(object, change(sender)));
        assert!(effects.has(object, change(0)));
        (SENDERS_KEPT..2 * SENDERS_KEPT).for_each(|sender| effects.note(object, change(sender)));
        assert!(!effects.has(object, change(0)));
        assert!(effects.has(object, change(1)), "it may still repeat its change");
    }
}
