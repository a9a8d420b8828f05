//! Clients that change the data of files at storage: soft state of a reign.
//!
//! Storage nodes do not know who caches data. So a client asks the minister before it changes the data of a
//! file there ([`super::write_rights`]). The minister takes the leases on the file back from all other
//! clients. Until the client returns the right, the minister grants leases on the file without its data
//! ([`Writers::files_of_others`]).
//!
//! # Invariants
//!
//! A client that caches data of a file has a lease that was granted when no other client had the right to
//! change it, and each later right has taken that lease back.
//!
//! Requests can overtake each other. A client numbers its requests, and a return counts only for rights that
//! it requested before.
//!
//! # Failure modes
//!
//! Clients report their rights to a new minister ([`super::reclaim`]). A client that reports late has made no
//! change meanwhile, because its lease on the session had expired.

use std::collections::{BTreeSet, HashMap};

use ministry_types::limits::LEASED_INODES_MAX;
use ministry_types::{InodeId, SessionId};
use parking_lot::Mutex;
use tokio::time::Instant;

/// The rights to change file data.
#[derive(Debug, Default)]
pub(super) struct Writers {
    files: Mutex<HashMap<InodeId, Vec<Writer>>>,
}

/// A client that may change the data of a file.
#[derive(Debug, Clone, Copy)]
struct Writer {
    session: SessionId,
    /// Number of the client's newest request.
    requested: u64,
    since: Instant,
}

impl Writers {
    /// Records a right. `number`: the newest request of the client.
    pub fn add(&self, session: SessionId, number: u64, inodes: &[InodeId]) {
        let mut files = self.files.lock();
        for inode in inodes {
            let writers = files.entry(*inode).or_insert_with(|| Vec::with_capacity(1));
            match writers.iter_mut().find(|writer| writer.session == session) {
                Some(writer) => writer.requested = number.max(writer.requested),
                None => writers.push(Writer { session, requested: number, since: Instant::now() }),
            }
        }
        metrics::gauge!("ministry_minister_written_files").set(files.len() as f64);
    }

    /// Removes the rights that a client had requested up to a number. Returns the files of these rights.
    pub fn remove(&self, session: SessionId, number: u64, inodes: &[InodeId]) -> Vec<InodeId> {
        let mut files = self.files.lock();
        let mut removed = Vec::new();
        for inode in inodes {
            if let Some(writers) = files.get_mut(inode) {
                let before = writers.len();
                writers.retain(|of| of.session != session || of.requested > number);
                if writers.len() < before {
                    removed.push(*inode);
                }
                if writers.is_empty() {
                    files.remove(inode);
                }
            }
        }
        metrics::gauge!("ministry_minister_written_files").set(files.len() as f64);
        removed
    }

    /// Removes all rights of a session that has ended.
    pub fn forget_session(&self, session: SessionId) {
        self.files.lock().retain(|_, writers| {
            writers.retain(|writer| writer.session != session);
            !writers.is_empty()
        });
    }

    /// Returns those files whose data other clients may change.
    pub fn files_of_others(&self, session: SessionId, inodes: &BTreeSet<InodeId>) -> Vec<InodeId> {
        let files = self.files.lock();
        if files.is_empty() {
            return Vec::new();
        }
        let is_others = |inode: &&InodeId| {
            files
                .get(inode)
                .is_some_and(|writers| writers.iter().any(|writer| writer.session != session))
        };
        inodes.iter().filter(is_others).copied().collect()
    }

    /// Returns the clients that may change the data of a file, and since when.
    pub fn of_file(&self, inode: InodeId) -> Vec<(SessionId, Instant)> {
        let files = self.files.lock();
        let writers = files.get(&inode).into_iter().flatten();
        writers.map(|writer| (writer.session, writer.since)).collect()
    }

    /// Returns whether rights for further files can be recorded.
    pub fn has_room(&self) -> bool {
        self.files.lock().len() < LEASED_INODES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: SessionId = SessionId([1; 16]);
    const TWO: SessionId = SessionId([2; 16]);
    const FILE: InodeId = InodeId(7);

    fn is_written(writers: &Writers, asked_by: SessionId) -> bool {
        !writers.files_of_others(asked_by, &BTreeSet::from([FILE, InodeId(8)])).is_empty()
    }

    #[test]
    fn a_file_is_written_by_others_until_they_return_their_rights() {
        let writers = Writers::default();
        writers.add(ONE, 1, &[FILE]);
        assert!(!is_written(&writers, ONE) && is_written(&writers, TWO));
        writers.add(TWO, 1, &[FILE]);
        assert!(is_written(&writers, ONE));
        writers.remove(ONE, 1, &[FILE]);
        assert!(!is_written(&writers, TWO) && is_written(&writers, ONE));
        writers.forget_session(TWO);
        assert!(!is_written(&writers, ONE));
    }

    #[test]
    fn a_return_that_arrives_late_takes_no_newer_right() {
        let writers = Writers::default();
        writers.add(ONE, 1, &[FILE]);
        writers.add(ONE, 2, &[FILE]);
        writers.remove(ONE, 1, &[FILE]);
        assert!(is_written(&writers, TWO));
        writers.remove(ONE, 2, &[FILE]);
        assert!(!is_written(&writers, TWO));
    }
}
