//! Replay slots, which make a change take effect exactly once.
//!
//! A session has a fixed number of slots, and each slot carries one change at a time. A change
//! takes a free slot and its next sequence number. All retries use the same (slot, sequence), so
//! the ministry answers a repeated change from memory. Used by [`crate::metadata`].
//!
//! Queries are not recorded for replay. Only their number is limited: [`Slots::ask`].
//!
//! # Invariants
//!
//! A sequence number identifies one change for ever. If a change is abandoned, because of its
//! deadline or because its caller dropped it, its number stays used. The next change of the slot
//! has a larger number, and the ministry then refuses late messages of the old change.

use std::sync::Arc;

use ministry_types::limits::{QUESTIONS_PER_SESSION, SLOTS_PER_SESSION};
use ministry_types::operations::Operation;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// Slots that changes which can wait for a transaction leave free.
const SLOTS_FOR_RECALLS: usize = 8;

/// The slot of the journal. Other changes can wait for the journal, and hold all other slots. A later process looks here for
/// the progress of the journal, so the number never changes.
pub(crate) const JOURNAL_SLOT: u32 = 63;
const _: () = assert!(JOURNAL_SLOT + 1 == SLOTS_PER_SESSION);

/// The slots of one session.
#[derive(Debug)]
pub(crate) struct Slots {
    free: Mutex<Vec<Slot>>,
    permits: Arc<Semaphore>,
    questions: Semaphore,
    lock_requests: Semaphore,
    transactions: Semaphore,
}

#[derive(Debug, Clone, Copy)]
struct Slot {
    number: u32,
    last_sequence: u64,
}

/// A slot that carries one change. It is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct TakenSlot {
    slots: Arc<Slots>,
    slot: Slot,
    // Released after the slot, because a permit guarantees a free slot.
    _permit: OwnedSemaphorePermit,
}

impl Slots {
    /// With a journal, [`JOURNAL_SLOT`] is always in use.
    pub fn new(has_journal: bool) -> Arc<Slots> {
        let count = if has_journal { JOURNAL_SLOT } else { SLOTS_PER_SESSION };
        let slot = |number| Slot { number, last_sequence: 0 };
        Arc::new(Slots {
            // The lowest number on top, so that a mostly idle client uses few slots.
            free: Mutex::new((0..count).rev().map(slot).collect()),
            permits: Arc::new(Semaphore::new(count as usize)),
            questions: Semaphore::new(QUESTIONS_PER_SESSION),
            lock_requests: Semaphore::new(SLOTS_PER_SESSION as usize / 2),
            transactions: Semaphore::new(SLOTS_PER_SESSION as usize - SLOTS_FOR_RECALLS),
        })
    }

    /// Returns the number of changes under way.
    pub fn in_use(&self) -> usize {
        SLOTS_PER_SESSION as usize - self.permits.available_permits()
    }

    /// Waits until another query may start. Cancel-safe.
    pub async fn ask(&self) -> SemaphorePermit<'_> {
        self.questions.acquire().await.expect("the semaphore is never closed")
    }

    /// Waits until a change may take a slot. Cancel-safe.
    ///
    /// A lock request can wait for the lease of another client, which may in turn wait until this one
    /// returns a lease. A transaction can wait for this client's journal and kept data. These need
    /// slots, so the changes that wait do not get all.
    pub async fn admit(&self, operation: &Operation) -> Option<SemaphorePermit<'_>> {
        let share = match operation {
            Operation::Lock { .. } | Operation::LeaseLocks { .. } => &self.lock_requests,
            _ if operation.waits_for_transactions() => &self.transactions,
            _ => return None,
        };
        Some(share.acquire().await.expect("the semaphore is never closed"))
    }

    /// Waits for a free slot and takes it for one change. Cancel-safe: a dropped call takes none.
    pub async fn take(self: &Arc<Slots>) -> TakenSlot {
        let permit = Arc::clone(&self.permits).acquire_owned().await;
        let permit = permit.expect("the semaphore is never closed");
        let mut slot = self.free.lock().pop().expect("a permit promises a free slot");
        slot.last_sequence += 1;
        TakenSlot { slots: Arc::clone(self), slot, _permit: permit }
    }
}

impl TakenSlot {
    pub fn number(&self) -> u32 {
        self.slot.number
    }

    /// Returns the number of the change within the slot.
    pub fn sequence(&self) -> u64 {
        self.slot.last_sequence
    }
}

impl Drop for TakenSlot {
    fn drop(&mut self) {
        self.slots.free.lock().push(self.slot);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;
    use ministry_types::InodeId;

    use super::*;

    #[test]
    fn changes_that_wait_for_a_transaction_leave_slots_for_writes() {
        let (slots, inode) = (Slots::new(false), InodeId(7));
        let begin = |change: &Operation| {
            slots.admit(change).now_or_never().zip(slots.take().now_or_never())
        };
        let (name, data) = (b"new".to_vec(), Default::default());
        let put = Operation::Put { parent: inode, name, permissions: 0, umask: 0, data };
        let write = Operation::Extend { inode, size: 1 };
        let waiting: Vec<_> = std::iter::from_fn(|| begin(&put)).collect();
        assert!(begin(&write).is_some());
        assert_eq!(waiting.len(), SLOTS_PER_SESSION as usize - SLOTS_FOR_RECALLS);
    }

    #[tokio::test]
    async fn a_slot_never_uses_a_sequence_twice_and_is_never_shared() {
        let slots = Slots::new(false);
        let mut taken = Vec::new();
        for _ in 0..SLOTS_PER_SESSION {
            taken.push(slots.take().await);
        }
        let mut numbers: Vec<_> = taken.iter().map(TakenSlot::number).collect();
        numbers.sort_unstable();
        numbers.dedup();
        assert_eq!(numbers.len(), SLOTS_PER_SESSION as usize);
        assert!(slots.take().now_or_never().is_none(), "every slot is in use");

        let given_up = taken.pop().unwrap();
        let (number, sequence) = (given_up.number(), given_up.sequence());
        drop(given_up);
        let next = slots.take().await;
        assert_eq!((next.number(), next.sequence()), (number, sequence + 1));
    }
}
