//! The lease oracle: it knows the leases of all clients, and checks them against each other and against the log.
//!
//! The workloads check the reads that they make. The oracle also finds a stale answer that nobody has asked for. It uses each client's own
//! view ([`HeldLeases`]), by that client's clock. So it also sees a lease that the minister has forgotten.
//!
//! # Invariants
//!
//! * When a change is first applied anywhere, no client can answer about its objects from a cache ([`check_change`]).
//! * No client caches an inode or has it in its journal, from its lock by a transaction up to the commit or finish ([`check_locked`]).
//! * No client has any lease on an inode of a frozen batch ([`check_frozen`]).
//! * No client caches bytes that another client may write.
//! * No client has any lease on an object that another client changes in its journal.
//! * If a client may write bytes later, no other client may write them or cache the attributes of the file.
//!
//! Sizes, times and inline data of files are logged after their writes have returned. Only the workloads check them.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use ministry_client::{Client, HeldLease, HeldLeases};
use ministry_types::{Attributes, FileKind, InodeId};

use crate::counters::Counters;
use crate::trace;

/// Interval between two comparisons of all leases, in milliseconds.
const INTERVAL: u64 = 10;
/// For this long after a recall, leases are compared each millisecond. A grant that has not waited for the recall conflicts
/// only until the recall arrives.
const AFTER_RECALL: u64 = 5;

#[derive(Default)]
struct Oracle {
    /// All clients, with the names of their hosts.
    clients: Vec<(String, HeldLeases)>,
    counts: OracleCounts,
}

/// Numbers of checks.
#[derive(Debug, Clone, Copy, Default)]
pub struct OracleCounts {
    /// Changed objects.
    pub changes: u64,
    /// Inodes with a transaction lock.
    pub locked: u64,
    /// Frozen inodes.
    pub frozen: u64,
    /// Pairs of leases on one object, of which one allows changes.
    pub pairs: u64,
}

thread_local! {
    static ORACLE: RefCell<Oracle> = RefCell::default();
}

/// Adds a client of the running host.
pub fn watch(client: &Client) {
    ORACLE.with_borrow_mut(|oracle| oracle.clients.push((trace::host(), client.held_leases())));
}

/// Removes the clients of a process that has ended.
pub fn forget(name: &str) {
    ORACLE.with_borrow_mut(|oracle| oracle.clients.retain(|(host, _)| **host != *name));
}

/// Returns the numbers of checks so far.
pub fn counts() -> OracleCounts {
    ORACLE.with_borrow(|oracle| oracle.counts)
}

/// Returns whether a change of an object must take the leases on it back before it is logged.
fn is_visible(old: &Attributes, new: &Attributes) -> bool {
    let shown = |of: &Attributes| {
        // The ctime of a directory grows with each change of its names.
        let ctime = (of.kind == FileKind::Directory).then_some(of.ctime);
        (of.permissions, of.uid, of.gid, of.links, ctime)
    };
    shown(old) != shown(new)
}

/// Checks a change of an object that no node has applied before.
pub fn check_change(old: &Attributes, new: &Attributes) {
    if !is_visible(old, new) {
        return;
    }
    ORACLE.with_borrow_mut(|oracle| {
        oracle.counts.changes += 1;
        for (host, held) in oracle.clients.iter().filter(|(_, held)| held.on(old.inode).has_records)
        {
            // A `chmod` that only adds rights is logged after its client has cached the result.
            let is_own_change = held.ahead_of_log(old.inode).is_some_and(|cached| {
                let permissions = cached.permissions & new.permissions;
                cached.ctime >= new.ctime && !is_visible(&Attributes { permissions, ..cached }, new)
            });
            if is_own_change {
                continue;
            }
            trace::breach(format_args!("{host} has a stale lease: {old:?} has become {new:?}"));
        }
    });
}

/// Checks an inode that has a transaction lock before or after an entry that no node has applied before.
pub fn check_locked(inode: InodeId) {
    ORACLE.with_borrow_mut(|oracle| {
        oracle.counts.locked += 1;
        for (host, held) in &oracle.clients {
            let lease = held.on(inode);
            if lease.has_records || lease.is_own {
                trace::breach(format_args!(
                    "{host} has a stale lease on the locked inode {inode}: {lease:?}"
                ));
            }
        }
    });
}

/// Checks an inode that no ministry serves, because it is migrating.
pub fn check_frozen(inode: InodeId) {
    ORACLE.with_borrow_mut(|oracle| {
        oracle.counts.frozen += 1;
        for (host, held) in &oracle.clients {
            let lease = held.on(inode);
            if lease != HeldLease::default() {
                trace::breach(format_args!(
                    "{host} has a lease on the frozen inode {inode}: {lease:?}"
                ));
            }
        }
    });
}

/// Returns whether the first lease allows a change that the second one would miss.
fn excludes(writer: &HeldLease, other: &HeldLease) -> bool {
    let is_kept_from_other = other.has_records || writer.writes.overlaps(&other.writes);
    writer.is_own
        || writer.writes.overlaps(&other.reads)
        || (writer.writes_later && is_kept_from_other)
}

/// Decides when the leases of all clients are compared. Doing it at each step would take too long.
pub struct Comparisons {
    recalls: Arc<AtomicU64>,
    /// The number of recalls at the last step, and when it last grew.
    seen: (u64, u64),
}

impl Comparisons {
    /// Follows the recalls of all ministers.
    pub fn new(counters: &Counters) -> Comparisons {
        Comparisons { recalls: counters.one("ministry_minister_recalls_total"), seen: (0, 0) }
    }

    /// Compares the leases if that is due.
    pub fn step(&mut self, now: u64) {
        let recalls = self.recalls.load(Ordering::Relaxed);
        if recalls > self.seen.0 {
            self.seen = (recalls, now);
        }
        if now <= self.seen.1 + AFTER_RECALL || now.is_multiple_of(INTERVAL) {
            check_conflicts();
        }
    }
}

/// Checks that the leases of all clients fit together.
fn check_conflicts() {
    ORACLE.with_borrow_mut(|Oracle { clients, counts }| {
        let inodes: BTreeSet<InodeId> =
            clients.iter().flat_map(|(_, held)| held.changeable()).collect();
        for inode in inodes {
            let leases = clients.iter().map(|(host, held)| (host, held.on(inode)));
            let leases: Vec<_> = leases.filter(|(_, lease)| *lease != HeldLease::default()).collect();
            for (place, (host, lease)) in leases.iter().enumerate() {
                for (other_host, other) in &leases[..place] {
                    counts.pairs += 1;
                    if excludes(lease, other) || excludes(other, lease) {
                        trace::breach(format_args!(
                            "leases on inode {inode} conflict: {host} has {lease:?}, {other_host} has {other:?}"
                        ));
                    }
                }
            }
        }
    });
}
