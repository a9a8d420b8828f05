//! Leases on the locks of a file.

use ministry_types::limits::LEASED_LOCKS_MAX;
use ministry_types::locks::{LockLease, OwnedLock};
use proptest::prelude::*;

use super::*;
use crate::LeasedLocks;

const LEASE: LockLease = LockLease { session: SESSION, number: 7 };
const LEASED: ChangeResult = Ok(Outcome::LocksLeased(LEASE));

impl Locks {
    fn lease(&mut self, LockLease { session, number }: LockLease) -> Option<LeasedLocks> {
        match self.change(session, Operation::LeaseLocks { inode: self.file, lease: number }) {
            Ok(Outcome::LockLeaseGranted(held)) => Some(LeasedLocks::new(session, &held).unwrap()),
            Ok(Outcome::LockDenied) => None,
            other => panic!("{other:?}"),
        }
    }

    fn end_lease(&mut self, lease: LockLease, held: Option<Vec<OwnedLock>>) -> ChangeResult {
        let LockLease { session, number } = lease;
        self.change(session, Operation::ReturnLocks { inode: self.file, lease: number, held })
    }
}

fn owned(number: u64, range: LockRange) -> OwnedLock {
    OwnedLock { owner: LockOwner { number, kind: LockKind::Posix }, pid: 1, mode: Exclusive, range }
}

#[test]
fn a_lease_is_granted_only_to_the_one_session_that_uses_the_locks() {
    let mut locks = Locks::new();
    locks.take(B, range(0, 0), Shared).unwrap();
    assert!(locks.lease(LEASE).is_none(), "another session has a lock");
    locks.give(B, LockRange::WHOLE);
    locks.take(A, range(0, 0), Exclusive).unwrap();
    assert_eq!(locks.wait(posix(SESSION, 2), range(0, 0), Shared, 1), WAITS);
    assert!(locks.lease(LEASE).is_none(), "a request waits");
    locks.give(A, LockRange::WHOLE);
    assert_eq!(locks.lease(LEASE).unwrap().held().len(), 1);
    assert!(locks.lease(LockLease { number: 8, ..LEASE }).is_none(), "there is a lease");
}

#[test]
fn the_ministry_changes_and_tests_no_leased_locks() {
    let mut locks = Locks::new();
    locks.take(A, range(0, 9), Exclusive).unwrap();
    locks.lease(LEASE).unwrap();
    assert_eq!(locks.take(B, range(20, 29), Shared), LEASED);
    assert_eq!(locks.take(flock(OTHER, 1), LockRange::WHOLE, Shared), LEASED);
    assert_eq!(locks.take(A, range(20, 29), Shared), LEASED, "a late request of the holder");
    let (inode, owner, range) = (locks.file, owned(1, LockRange::WHOLE).owner, LockRange::WHOLE);
    let unlock = Operation::Unlock { inode, owner, range, waiting_too: true };
    assert_eq!(locks.change(SESSION, unlock), LEASED);
    let test = Query::TestLock { inode, session: OTHER, owner, range, mode: Shared };
    assert_eq!(locks.world.query(&Caller::root(), &test), Ok(Answer::LocksLeased(LEASE)));
    assert_eq!(locks.end_lease(LEASE, None), DONE);
    assert_eq!(locks.take(B, range, Shared), DENIED, "an unused lease leaves the locks");
}

#[test]
fn the_returned_locks_replace_the_old_ones_once() {
    let mut locks = Locks::new();
    locks.take(A, range(0, 9), Exclusive).unwrap();
    locks.lease(LEASE).unwrap();
    for other in [LockLease { number: 6, ..LEASE }, LockLease { session: OTHER, ..LEASE }] {
        assert_eq!(locks.end_lease(other, Some(Vec::new())), DONE);
        assert_eq!(locks.take(B, range(0, 0), Shared), LEASED, "{other:?} does not end it");
    }
    let in_conflict = vec![owned(1, range(20, 29)), owned(2, range(29, 30))];
    assert_eq!(locks.end_lease(LEASE, Some(in_conflict)), Err(FsError::Invalid));
    assert_eq!(locks.end_lease(LEASE, Some(vec![owned(2, range(20, 29))])), DONE);
    assert_eq!(locks.settled, [(SESSION, LEASE.number)]);
    assert_eq!(locks.take(B, range(0, 9), Exclusive), DONE);
    assert_eq!(locks.end_lease(LEASE, Some(Vec::new())), DONE);
    assert_eq!(locks.take(B, range(20, 20), Shared), DENIED);
    assert_eq!(locks.count(), (2, 0));
}

#[test]
fn a_lease_ends_with_its_session() {
    let mut locks = Locks::new();
    locks.take(A, range(0, 9), Shared).unwrap();
    locks.lease(LEASE).unwrap();
    locks.end(SESSION);
    assert_eq!((locks.count(), &locks.settled[..]), ((0, 0), &[(SESSION, LEASE.number)][..]));
    assert_eq!(locks.take(B, LockRange::WHOLE, Exclusive), DONE);
}

#[test]
fn a_client_holds_no_more_locks_than_it_can_return() {
    let mut locks = Locks::new();
    let mut leased = locks.lease(LEASE).unwrap();
    let lock = |at: u64| {
        let OwnedLock { owner, pid, mode, range } = owned(1, range(2 * at, 2 * at));
        Operation::Lock { inode: locks.file, owner, pid, range, mode, wait: LockWait::No }
    };
    let granted = (0..1000).map_while(|at| leased.change(&lock(at))).count();
    assert!(granted > LEASED_LOCKS_MAX / 2);
    assert_eq!(locks.end_lease(LEASE, Some(leased.held())), DONE);
    assert_eq!(locks.count(), (granted as u64, 0));
}

/// An owner, a range, and the mode of a lock or `None` for a release.
fn call() -> impl Strategy<Value = (LockOwner, LockRange, Option<LockMode>)> {
    let mode = prop::sample::select(&[None, Some(Shared), Some(Exclusive)][..]);
    (0..3u64, prop::option::weighted(0.7, (0..8u64, 0..4u64)), mode).prop_map(
        |(number, bytes, mode)| {
            let kind = if bytes.is_some() { LockKind::Posix } else { LockKind::Flock };
            let bytes = bytes.map_or(LockRange::WHOLE, |(first, more)| range(first, first + more));
            (LockOwner { number, kind }, bytes, mode)
        },
    )
}

proptest! {
    #[test]
    fn a_client_answers_as_the_ministry_does(calls in prop::collection::vec(call(), 0..25)) {
        let mut ministry = Locks::new();
        let mut client = LeasedLocks::new(SESSION, &[]).unwrap();
        let inode = ministry.file;
        for (pid, (owner, range, mode)) in (1..).zip(calls) {
            let who = Who { session: SESSION, number: owner.number, kind: owner.kind };
            let expected = ministry.in_the_way(who, range, Exclusive);
            prop_assert_eq!(client.test(owner, range, Exclusive), expected);
            let operation = match mode {
                Some(mode) => Operation::Lock { inode, owner, pid, range, mode, wait: LockWait::No },
                None => Operation::Unlock { inode, owner, range, waiting_too: false },
            };
            prop_assert_eq!(client.change(&operation), ministry.change(SESSION, operation).ok());
        }
        let mut held = [client.held(), ministry.lease(LEASE).unwrap().held()];
        held.iter_mut().for_each(|held| held.sort_by_key(|lock| (lock.owner, lock.range)));
        prop_assert_eq!(&held[0], &held[1]);
    }
}
