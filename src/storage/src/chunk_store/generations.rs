//! The generations of this store's processes, and those of other nodes that it has witnessed.
//!
//! They show that a store is an older copy of itself: see [`StoreHistory`].
//!
//! # Invariants
//!
//! A generation is returned only when it is durable.
//!
//! # Failure modes
//!
//! A lost record of its own makes a store look older than it is, so it is compared in full. A lost record of another
//! node proves nothing.

use std::collections::{BTreeMap, VecDeque};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ministry_types::Incarnation;
use ministry_types::stores::StoreHistory;
use parking_lot::Mutex;

use super::record_log::{self, RECORD_BYTES, Record, RecordLog};
use super::{ChunkError, ChunkStore, processes};
use crate::disk::Disk;

const PATH: &str = "generations";
const KIND: u32 = 0x6765_6e73;
/// The third number of a record tells whose generation it is.
const OWN: u64 = 0;
const WITNESSED: u64 = 1;
/// Number of processes that are remembered of each kind. The one that was silent longest is forgotten.
const PROCESSES_MAX: usize = 1024;
/// Size at which the log is compacted.
const LOG_BYTES_MAX: u64 = (8 * PROCESSES_MAX * RECORD_BYTES) as u64;

/// The highest generation of each process, the one that has risen last at the end.
#[derive(Debug, Default)]
struct Highest(VecDeque<(Incarnation, u64)>);

impl Highest {
    fn get(&self, process: Incarnation) -> u64 {
        self.0.iter().rfind(|(known, _)| *known == process).map_or(0, |(_, highest)| *highest)
    }

    /// Returns whether it is higher than before.
    fn raise(&mut self, process: Incarnation, generation: u64) -> bool {
        if generation <= self.get(process) {
            return false;
        }
        self.0.retain(|(known, _)| *known != process);
        if self.0.len() == PROCESSES_MAX {
            self.0.pop_front();
        }
        self.0.push_back((process, generation));
        true
    }

    fn records(&self, whose: u64) -> impl Iterator<Item = Record> {
        self.0.iter().map(move |(process, generation)| [process.0, *generation, whose])
    }
}

#[derive(Debug, Default)]
struct Known {
    own: Highest,
    witnessed: Highest,
    /// What was witnessed, and is not in the log yet.
    unsaved: BTreeMap<Incarnation, u64>,
}

impl Known {
    fn of(records: &[Record]) -> Known {
        let mut known = Known::default();
        for &[process, generation, whose] in records {
            let highest = if whose == OWN { &mut known.own } else { &mut known.witnessed };
            highest.raise(Incarnation(process), generation);
        }
        known
    }

    fn history(&self, processes: impl Iterator<Item = Incarnation>) -> StoreHistory {
        StoreHistory {
            processes: processes.map(|process| (process, self.own.get(process))).collect(),
            witnessed: self.witnessed.0.iter().copied().collect(),
        }
    }
}

/// See the module.
#[derive(Debug)]
pub(super) struct Generations {
    /// Never held while the disk works.
    known: Mutex<Known>,
    /// `None` until the first record.
    log: Mutex<Option<RecordLog>>,
    /// Data was changed in the present generation.
    has_changed: AtomicBool,
}

impl Generations {
    pub(super) fn open(disk: &Arc<dyn Disk>) -> Result<Generations, ChunkError> {
        let exists = disk.exists(PATH).map_err(ChunkError::from_io("check for", PATH))?;
        let (log, records) = match exists.then(|| RecordLog::open(Arc::clone(disk), PATH, KIND)) {
            Some(Err(error @ ChunkError::DamagedStore(_))) => {
                tracing::error!(%error, "the generations are lost, so all data will be compared");
                disk.remove(PATH).map_err(ChunkError::from_io("remove", PATH))?;
                (None, Vec::new())
            }
            Some(opened) => opened.map(|(log, records)| (Some(log), records))?,
            None => (None, Vec::new()),
        };
        Ok(Generations {
            known: Mutex::new(Known::of(&records)),
            log: Mutex::new(log),
            has_changed: AtomicBool::new(false),
        })
    }

    pub(super) fn note_change(&self) {
        self.has_changed.store(true, Ordering::Relaxed);
    }
}

impl ChunkStore {
    /// Returns the processes of this store with their generations, and what it has witnessed. Reads only memory.
    pub fn history(&self) -> StoreHistory {
        let processes = self.earlier_processes().iter().copied().chain([self.process()]);
        self.generations.known.lock().history(processes)
    }

    /// Records that a process has reached a generation. Durable after the next [`ChunkStore::advance`].
    pub fn witness(&self, process: Incarnation, generation: u64) {
        let mut known = self.generations.known.lock();
        if known.witnessed.raise(process, generation) && known.unsaved.len() < PROCESSES_MAX {
            known.unsaved.insert(process, generation);
        }
    }

    /// Begins a new generation if data was changed in the present one, and returns the newest. Call it about once a
    /// second. Fails for good if the files of the store were replaced by older ones meanwhile.
    pub fn advance(&self) -> Result<u64, ChunkError> {
        self.watched(|| {
            let (generations, process) = (&self.generations, self.process());
            let mut log = generations.log.lock();
            if let Some(log) = &*log {
                self.verify_present(log)?;
            }
            let has_changed = generations.has_changed.swap(false, Ordering::Relaxed);
            let (generation, unsaved) = {
                let mut known = generations.known.lock();
                (
                    known.own.get(process) + u64::from(has_changed),
                    std::mem::take(&mut known.unsaved),
                )
            };
            let own = has_changed.then_some([process.0, generation, OWN]);
            let witnessed = unsaved.iter().map(|(process, seen)| [process.0, *seen, WITNESSED]);
            let records: Vec<Record> = witnessed.chain(own).collect();
            if records.is_empty() {
                return Ok(generation);
            }
            let log = match &mut *log {
                Some(log) => log,
                none => none.insert(RecordLog::open(Arc::clone(&self.disk), PATH, KIND)?.0),
            };
            log.append(&records).inspect_err(|_| generations.note_change())?;
            generations.known.lock().own.raise(process, generation);
            if log.bytes() > LOG_BYTES_MAX {
                log.rewrite(|| {
                    let known = generations.known.lock();
                    known.own.records(OWN).chain(known.witnessed.records(WITNESSED)).collect()
                })?;
            }
            Ok(generation)
        })
    }

    /// A new generation in an older store would hide that it is one.
    fn verify_present(&self, log: &RecordLog) -> Result<(), ChunkError> {
        let size =
            self.disk.open(PATH, false).and_then(|file| file.map_or(Ok(0), |file| file.size()));
        if size.map_err(ChunkError::from_io("stat", PATH))? >= log.bytes() {
            return Ok(());
        }
        let text = "the file data was removed or replaced by an older copy while the node ran";
        Err(ChunkError::Fatal(text.to_owned()))
    }
}

/// Returns the history of the store in this folder, as far as it can be read. Changes nothing.
pub fn read_history(chunks: &Path) -> StoreHistory {
    let records = |name: &str, kind| {
        let bytes = std::fs::read(chunks.join(name)).unwrap_or_default();
        let slots = bytes.as_chunks::<RECORD_BYTES>().0.iter().skip(1);
        slots.filter_map(|slot| record_log::decode(kind, slot)).collect::<Vec<_>>()
    };
    let opened = records(processes::PATH, processes::KIND);
    Known::of(&records(PATH, KIND)).history(processes::opened(&opened))
}
