//! The processes that have opened the store.
//!
//! Other nodes know which process of this node had all data. If that process is in this list, the
//! store still has its data, apart from the regions that [`super::ChunkStore::uncertain`] names. If
//! not, the disk was replaced, and everything must be compared.
//!
//! # Failure modes
//!
//! A lost record only causes a complete comparison, or a needless error of `fsync`. A backup that was
//! made while the process ran has its record too, but older data. The module `generations` detects that.

use std::sync::Arc;

use ministry_types::Incarnation;

use super::ChunkError;
use super::record_log::{Record, RecordLog};
use crate::disk::Disk;

pub(super) const PATH: &str = "processes";
pub(super) const KIND: u32 = 0x7072_6f63;
/// Number of records at which the older half is dropped. A process has up to two.
const RECORDS_MAX: usize = 128;
/// The second number of a record tells what the process did.
const OPENED: u64 = 0;
const CLOSED: u64 = 1;

/// The list of processes. See the module.
#[derive(Debug)]
pub(super) struct Processes {
    log: RecordLog,
    pub(super) current: Incarnation,
    /// The newest last.
    pub(super) earlier: Vec<Incarnation>,
    /// The newest process that synced all its changes at its end.
    pub(super) closed: Option<Incarnation>,
}

/// Returns the processes that have opened the store, the newest last.
pub(super) fn opened(records: &[Record]) -> impl Iterator<Item = Incarnation> {
    records.iter().filter(|record| record[1] == OPENED).map(|record| Incarnation(record[0]))
}

/// Returns whether the last process has closed the store, so that no write was interrupted.
pub(super) fn was_closed(disk: &Arc<dyn Disk>) -> Result<bool, ChunkError> {
    let (_, records) = RecordLog::open(Arc::clone(disk), PATH, KIND)?;
    Ok(records.last().is_some_and(|record| record[1] == CLOSED))
}

/// Forgets the earlier processes, because it is unknown what they have left.
pub(super) fn forget(disk: &dyn Disk) -> Result<(), ChunkError> {
    super::record_log::replace(disk, PATH, KIND, &[]).map(drop)
}

impl Processes {
    /// Adds a process to the list.
    pub(super) fn open(disk: Arc<dyn Disk>, current: Incarnation) -> Result<Processes, ChunkError> {
        let (log, mut records) = RecordLog::open(disk, PATH, KIND)?;
        let earlier = opened(&records).collect();
        let closed = records.iter().rfind(|record| record[1] == CLOSED);
        let closed = closed.map(|record| Incarnation(record[0]));
        let record = [current.0, OPENED, 0];
        if records.len() < RECORDS_MAX {
            log.append(&[record])?;
        } else {
            records.drain(..RECORDS_MAX / 2);
            records.push(record);
            log.rewrite(|| records)?;
        }
        Ok(Processes { log, current, earlier, closed })
    }

    /// Records that this process has synced all its changes and makes no more.
    pub(super) fn close(&self) -> Result<(), ChunkError> {
        self.log.append(&[[self.current.0, CLOSED, 0]])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory_disk::MemoryDisk;

    #[test]
    fn the_newest_processes_are_remembered_and_the_last_that_closed_the_store() {
        let disk = MemoryDisk::default();
        let mut closed = None;
        for number in 0..300 {
            let processes = Processes::open(Arc::new(disk.clone()), Incarnation(number)).unwrap();
            assert_eq!(processes.closed, closed);
            if number % 3 > 0 {
                processes.close().unwrap();
                closed = Some(Incarnation(number));
            }
            disk.crash(None);
            let earlier = processes.earlier;
            assert!(earlier.len() <= RECORDS_MAX);
            let expected = (0..number).map(Incarnation).rev();
            assert!(expected.zip(earlier.iter().rev()).all(|(expected, found)| expected == *found));
            assert!(earlier.len() >= (number as usize).min(RECORDS_MAX / 4));
        }
    }
}
