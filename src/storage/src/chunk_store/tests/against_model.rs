//! Random calls, with crashes that keep an arbitrary part of the unsynced changes. A model knows
//! the possible values of each byte. `MINISTRY_STORAGE_CASES` sets the number of cases.

use proptest::prelude::*;

use super::*;

const SPAN: u64 = 3 << 20;

#[derive(Debug, Clone)]
enum Call {
    Write {
        inode: u64,
        offset: u64,
        length: usize,
        seed: u64,
    },
    Read {
        inode: u64,
        offset: u64,
        length: usize,
    },
    Space {
        inode: u64,
        offset: u64,
        length: u64,
        change: SpaceChange,
    },
    Seek {
        inode: u64,
        offset: u64,
        hole: bool,
    },
    Cut {
        inode: u64,
        size: u64,
        confirm: bool,
    },
    Sync {
        inode: u64,
    },
    Maintain,
    Close,
    /// Loss of power. With a seed, a part of the unsynced changes survives.
    Crash {
        seed: Option<u64>,
    },
    /// Syncs fail after the given number, until the store has noticed.
    FailSyncs {
        after: u64,
    },
    /// The process ends. Its writes stay in the page cache.
    Kill,
}

fn offset() -> impl Strategy<Value = u64> {
    prop_oneof![
        3 => 0..SPAN,
        3 => (0..SPAN / BLOCK).prop_map(|block| block * BLOCK),
        2 => (0..SPAN / BLOCK).prop_map(|block| block * BLOCK + BLOCK - 1),
        2 => 0..10_000u64,
    ]
}

fn length() -> impl Strategy<Value = usize> {
    prop_oneof![
        3 => 1..200usize,
        3 => 1..20_000usize,
        2 => (1..6usize).prop_map(|blocks| blocks * BLOCK_BYTES),
        1 => Just(1 << 20),
    ]
}

fn change() -> impl Strategy<Value = SpaceChange> {
    prop_oneof![Just(SpaceChange::Allocate), Just(SpaceChange::Zero), Just(SpaceChange::Punch)]
}

fn call() -> impl Strategy<Value = Call> {
    let inode = || 1..3u64;
    prop_oneof![
        10 => (inode(), offset(), length(), any::<u64>())
            .prop_map(|(inode, offset, length, seed)| Call::Write { inode, offset, length, seed }),
        5 => (inode(), offset(), length())
            .prop_map(|(inode, offset, length)| Call::Read { inode, offset, length }),
        5 => (inode(), offset(), length(), change()).prop_map(|(inode, offset, length, change)| {
            Call::Space { inode, offset, length: length as u64, change }
        }),
        3 => (inode(), offset(), any::<bool>())
            .prop_map(|(inode, offset, hole)| Call::Seek { inode, offset, hole }),
        3 => (inode(), offset(), any::<bool>())
            .prop_map(|(inode, size, confirm)| Call::Cut { inode, size, confirm }),
        4 => inode().prop_map(|inode| Call::Sync { inode }),
        2 => Just(Call::Maintain),
        1 => Just(Call::Close),
        2 => any::<Option<u64>>().prop_map(|seed| Call::Crash { seed }),
        1 => Just(Call::Kill),
        1 => (0..6u64).prop_map(|after| Call::FailSyncs { after }),
    ]
}

/// A file: its content at the last sync and after each change since. The last version is the
/// present one. After a crash, each byte may have any of these versions.
struct Model {
    versions: Vec<Vec<u8>>,
    marks: Vec<TruncateMark>,
    /// Number of marks that were sent to the store.
    made: usize,
}

impl Model {
    fn new() -> Model {
        Model { versions: vec![Vec::new()], marks: Vec::new(), made: 0 }
    }

    fn now(&self) -> &Vec<u8> {
        self.versions.last().unwrap()
    }

    fn now_at(&self, offset: u64, length: usize) -> Vec<u8> {
        let mut bytes: Vec<u8> =
            self.now().iter().skip(offset as usize).take(length).copied().collect();
        bytes.resize(length, 0);
        bytes
    }

    fn write(&mut self, offset: u64, data: &[u8]) {
        let (from, to) = (offset as usize, offset as usize + data.len());
        let mut next = self.now().clone();
        if next.len() < to {
            next.resize(to, 0);
        }
        next[from..to].copy_from_slice(data);
        self.versions.push(next);
    }

    fn zero(&mut self, offset: u64, length: u64) {
        let mut next = self.now().clone();
        let end = next.len();
        let (from, to) = (offset as usize, (offset + length) as usize);
        next[from.min(end)..to.min(end)].fill(0);
        self.versions.push(next);
    }

    /// Checks that the result is in the right place and that the search skipped no match.
    fn check(&self, offset: u64, hole: bool, searched: Searched) -> Result<(), ChunkError> {
        let zeros = |from: u64, to: u64| {
            self.now_at(from, (to - from) as usize).iter().all(|byte| *byte == 0)
        };
        let Searched { at, found } = searched;
        let right = match hole {
            true => !found || zeros(at, (at + 1).next_multiple_of(BLOCK)),
            false => zeros(offset, at),
        };
        let text = format!("looked for (hole: {hole}) from {offset} on: {searched:?}");
        if right && at >= offset { Ok(()) } else { Err(ChunkError::Invalid(text)) }
    }

    fn cut(&mut self, size: u64) {
        let mut next = self.now().clone();
        next.truncate(size as usize);
        self.versions.push(next);
        let sequence = self.marks.last().map_or(0, |mark| mark.sequence) + 1;
        self.marks.push(mark(sequence, size));
    }

    /// The store has applied the marks. Data behind them must never return.
    fn cuts_made(&mut self) {
        for mark in &self.marks[self.made..] {
            self.versions.iter_mut().for_each(|bytes| bytes.truncate(mark.size as usize));
        }
        self.made = self.marks.len();
    }

    fn sync(&mut self) {
        self.versions.drain(..self.versions.len() - 1);
    }

    /// Checks the content after a stop, and continues with it. All of it is durable now, either by
    /// recovery or because it was before.
    fn stopped(&mut self, found: Vec<u8>) -> Result<(), String> {
        self.cuts_made();
        let mut wrong: Vec<usize> = (0..found.len()).collect();
        for version in &self.versions {
            let now = |at: &usize| version.get(*at).copied().unwrap_or(0);
            wrong.retain(|at| found[*at] != now(at));
        }
        if let Some(at) = wrong.first() {
            return Err(format!("byte {at} was never {} since the last sync", found[*at]));
        }
        let end = found.iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1);
        self.versions = vec![found[..end].to_vec()];
        Ok(())
    }
}

/// Opens the store with a small set, so that using one inode closes the files of another.
fn open_few(disk: &MemoryDisk) -> ChunkStore {
    ChunkStore::open(Arc::new(disk.clone()), ChunkStoreOptions { open_objects_max: 1, ..OPTIONS })
        .unwrap()
}

struct Run {
    disk: MemoryDisk,
    store: ChunkStore,
    models: BTreeMap<u64, Model>,
}

impl Run {
    fn new() -> Run {
        let disk = MemoryDisk::default();
        let store = open_few(&disk);
        let models = (1..3).map(|inode| (inode, Model::new())).collect();
        Run { disk, store, models }
    }

    fn carry_out(&mut self, call: &Call) -> Result<(), String> {
        match self.try_out(call) {
            // A failed sync ends the process. For the next one, the disk works again, and the page
            // cache still has the content of the previous one.
            Err(ChunkError::Fatal(_)) => {
                self.disk.fail_syncs_after(u64::MAX);
                self.reopen().map_err(|error| format!("after a failed sync: {error}"))
            }
            Err(error) => Err(format!("{call:?}: {error}")),
            Ok(()) if matches!(call, Call::Close | Call::Crash { .. } | Call::Kill) => {
                self.disk.fail_syncs_after(u64::MAX);
                self.reopen()
            }
            Ok(()) => Ok(()),
        }
    }

    fn try_out(&mut self, call: &Call) -> Result<(), ChunkError> {
        match call {
            Call::Write { inode, offset, length, seed } => {
                let model = self.models.get_mut(inode).unwrap();
                let data = pattern(*length, *seed);
                let sums = crcs(*offset, &data);
                let sums = (seed % 2 == 0).then_some(&sums[..]);
                self.store.write(object(*inode), *offset, &data, sums, &model.marks)?;
                model.cuts_made();
                model.write(*offset, &data);
            }
            Call::Read { inode, offset, length } => {
                let model = self.models.get_mut(inode).unwrap();
                let out = self.store.read(object(*inode), *offset, *length, &model.marks)?;
                let wanted = model.now_at(*offset, *length);
                if out.data != wanted || out.checksums != crcs(*offset, &wanted) {
                    return Err(ChunkError::Invalid("it reads other bytes".to_owned()));
                }
            }
            Call::Space { inode, offset, length, change } => {
                let model = self.models.get_mut(inode).unwrap();
                let (id, bytes) = (object(*inode), *offset..offset + length);
                self.store.change_space(id, bytes, *change, &model.marks)?;
                // If there is nothing to punch, the truncation may not have been applied either.
                let seen = self.store.read(id, 0, 1, &model.marks)?;
                drop(seen);
                model.cuts_made();
                if *change != SpaceChange::Allocate {
                    model.zero(*offset, *length);
                }
            }
            Call::Seek { inode, offset, hole } => {
                let model = self.models.get_mut(inode).unwrap();
                let bytes = *offset..SPAN + (2 << 20);
                let id = object(*inode);
                let all = |_| true;
                let searched = self.store.seek(id, bytes, *hole, 1 << 20, all, &model.marks)?;
                model.check(*offset, *hole, searched)?;
            }
            Call::Cut { inode, size, confirm } => {
                let model = self.models.get_mut(inode).unwrap();
                model.cut(*size);
                if *confirm {
                    self.store.truncate(object(*inode), &model.marks)?;
                    model.cuts_made();
                    // Of the confirmed truncate marks, only the newest is still sent.
                    model.marks.drain(..model.marks.len() - 1);
                    model.made = 1;
                }
            }
            Call::Sync { inode } => {
                self.store.sync(object(*inode))?;
                self.models.get_mut(inode).unwrap().sync();
            }
            Call::Maintain => self.store.maintain()?,
            Call::Close => self.store.close()?,
            Call::Crash { seed } => self.disk.crash(*seed),
            Call::FailSyncs { after } => self.disk.fail_syncs_after(*after),
            Call::Kill => {}
        }
        Ok(())
    }

    fn reopen(&mut self) -> Result<(), String> {
        self.store = open_few(&self.disk);
        for (inode, model) in &mut self.models {
            let longest = model.versions.iter().map(Vec::len).max().unwrap_or(0);
            let mut found = Vec::new();
            while found.len() < longest + BLOCK_BYTES {
                let offset = found.len() as u64;
                let out = self.store.read(object(*inode), offset, 1 << 20, &model.marks);
                found.extend_from_slice(&out.map_err(|e| format!("after a stop: {e}"))?.data);
            }
            model.stopped(found)?;
        }
        Ok(())
    }
}

/// The intent of the first write stays in the page cache. The next process finds it there, and
/// writes no intent for the second write.
#[test]
fn an_intent_whose_sync_failed_is_written_again() {
    let write = Call::Write { inode: 1, offset: 0, length: 1, seed: 0 };
    for seed in 0..200 {
        let crash = Call::Crash { seed: Some(seed) };
        let mut run = Run::new();
        for call in [&Call::FailSyncs { after: 0 }, &write, &write, &crash] {
            run.carry_out(call).unwrap();
        }
    }
}

#[test]
fn files_that_a_mark_creates_do_not_look_damaged_after_a_crash() {
    let cut = Call::Cut { inode: 2, size: 0, confirm: true };
    for seed in 0..50 {
        let crash = Call::Crash { seed: Some(seed) };
        let mut run = Run::new();
        for call in [&Call::FailSyncs { after: seed % 8 }, &cut, &crash] {
            run.carry_out(call).unwrap();
        }
        let mut run = Run::new();
        let model = run.models.get_mut(&1).unwrap();
        model.cut(0);
        run.store.fence(object(1), &model.marks).unwrap();
        run.carry_out(&crash).unwrap();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(
        std::env::var("MINISTRY_STORAGE_CASES").ok().and_then(|n| n.parse().ok()).unwrap_or(150)
    ))]

    #[test]
    fn every_row_of_calls_and_crashes_leaves_what_was_promised(
        calls in proptest::collection::vec(call(), 1..40)
    ) {
        let mut run = Run::new();
        for call in &calls {
            if let Err(error) = run.carry_out(call) {
                return Err(TestCaseError::fail(error));
            }
        }
    }
}
