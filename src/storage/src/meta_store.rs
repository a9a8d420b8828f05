//! The state of the ministries and of the cluster log, in RocksDB.
//!
//! The state machines of a node use it through [`ministry_types::kv::Kv`]. Each has its own key
//! prefix, so that all share one database and one flush.
//!
//! # Invariants
//!
//! There is one column family and no write-ahead log. Batches fill one memtable at a time, and
//! memtables are flushed in order. So a crash keeps a prefix of the batches, which contains at
//! least those before the last [`Kv::flush`]. The Raft log is synced, and purged only below the
//! flushed state. After a crash its entries are applied again.
//!
//! # Failure modes
//!
//! Every error contains the folder and is returned to the caller. After a failed write of its own,
//! RocksDB becomes read-only, and the process ends.
//!
//! A read waits for the disk if its block is not in memory. Async tasks first limit their view to
//! memory ([`KvRead::limit_to_memory`]). If that is not enough, they repeat the read on a blocking
//! thread.

mod row_cache;

use std::fmt;
use std::mem::ManuallyDrop;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ministry_types::kv::{Batch, Kv, KvError, KvRead, Step, Visit};
use ministry_types::text::PathText;
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, DB, DBCompressionType, ErrorKind, FlushOptions,
    Options, ReadOptions, ReadTier, Snapshot, WriteBatch, WriteOptions,
};

use row_cache::{RowCache, Version};

/// Size of a memtable in bytes. There are at most [`WRITE_BUFFERS`]. A node has only tens of
/// mebibytes for its state, and a small memtable makes a short flush.
const WRITE_BUFFER_BYTES: usize = 8 << 20;
const WRITE_BUFFERS: i32 = 2;
/// Smallest size of the cache for blocks, indexes and filters.
const CACHE_BYTES: usize = 16 << 20;
/// The number of open table files: one for each MiB of the cache, within this range.
const OPEN_FILES: (usize, usize) = (128, 8192);

/// The part of a table file that is written at a time.
const SYNCED_PART_BYTES: u64 = 256 << 10;
/// A table file with so many deletions in a row is compacted.
const DELETED_RUN: usize = 2048;

/// The state store. Clones share the database.
#[derive(Clone)]
pub struct RocksKv {
    store: Arc<Store>,
}

struct Store {
    db: DB,
    rows: RowCache,
    folder: PathBuf,
}

/// A failed read.
struct ReadFailure {
    /// Whether the read was limited to memory and needs the disk.
    needs_disk: bool,
    error: KvError,
}

impl From<ReadFailure> for KvError {
    fn from(failure: ReadFailure) -> KvError {
        failure.error
    }
}

impl Store {
    fn failed(&self, action: &str, error: &rocksdb::Error) -> KvError {
        KvError(format!("cannot {action} the state in {}: {error}", self.folder.text()))
    }

    fn read_failed(&self, error: &rocksdb::Error) -> ReadFailure {
        ReadFailure {
            needs_disk: error.kind() == ErrorKind::Incomplete,
            error: self.failed("read", error),
        }
    }

    fn get(&self, key: &[u8], view: Option<&View>) -> Result<Option<Vec<u8>>, ReadFailure> {
        let version = view.map_or_else(|| self.rows.version(), |view| view.version);
        if let Some(value) = self.rows.get(key, version) {
            return Ok(value);
        }
        let options = view.map(View::options).unwrap_or_default();
        let value = self.db.get_opt(key, &options).map_err(|error| self.read_failed(&error))?;
        if view.is_none_or(|view| view.fills_cache) {
            self.rows.fill(key, value.as_deref(), version);
        }
        Ok(value)
    }

    fn write(&self, batch: &Batch, options: &WriteOptions) -> Result<(), rocksdb::Error> {
        self.rows.write(batch, || self.db.write_opt(write_batch(batch), options))
    }

    fn scan(
        &self,
        from: &[u8],
        to: &[u8],
        mut options: ReadOptions,
        visit: Visit<'_>,
    ) -> Result<(), ReadFailure> {
        if from >= to {
            return Ok(());
        }
        options.set_iterate_upper_bound(to);
        let mut records = self.db.raw_iterator_opt(options);
        records.seek(from);
        while let Some((key, value)) = records.item() {
            if let ControlFlow::Break(()) = visit(key, value) {
                return Ok(());
            }
            records.next();
        }
        // An iterator also ends at a damaged block.
        records.status().map_err(|error| self.read_failed(&error))
    }
}

fn options(cache_bytes: usize, scale: usize) -> Options {
    let buffer_bytes = scale * WRITE_BUFFER_BYTES;
    let mut tables = BlockBasedOptions::default();
    tables.set_block_cache(&Cache::new_lru_cache(cache_bytes.max(CACHE_BYTES)));
    tables.set_cache_index_and_filter_blocks(true);
    tables.set_pin_l0_filter_and_index_blocks_in_cache(true);
    tables.set_bloom_filter(10.0, false);
    // Partition indexes and filters. The whole filter of a file with some hundred thousand records
    // is larger than a shard of the cache. It would never be cached, and every lookup would read it
    // again.
    tables.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    tables.set_partition_filters(true);
    tables.set_pin_top_level_index_and_filter(true);
    tables.set_format_version(5);
    // Flushes and compactions wait for each small part to reach the disk. Otherwise a sync of the log would queue behind
    // megabytes, which on a slow disk looks like a failed minister.
    // Preallocation would take the last space of a full disk, and btrfs does not return the unused part.
    let named = "strict_bytes_per_sync=true;allow_fallocate=false";
    let mut options =
        Options::default().get_options_from_string(named).expect("RocksDB has these options");
    options.set_bytes_per_sync(SYNCED_PART_BYTES);
    options.set_writable_file_max_buffer_size(SYNCED_PART_BYTES);
    options.create_if_missing(true);
    options.set_block_based_table_factory(&tables);
    options.set_write_buffer_size(buffer_bytes);
    options.set_max_write_buffer_number(WRITE_BUFFERS);
    // Half of all lookups are for missing keys, such as new names or inode numbers.
    options.set_memtable_prefix_bloom_ratio(0.05);
    options.set_memtable_whole_key_filtering(true);
    options.set_max_open_files((cache_bytes >> 20).clamp(OPEN_FILES.0, OPEN_FILES.1) as i32);
    options.set_paranoid_checks(true);
    options.set_compression_type(DBCompressionType::Lz4);
    options.set_max_background_jobs(scale.max(2) as i32);
    options.set_level_compaction_dynamic_level_bytes(true);
    // Each compaction of the flushed files rewrites the whole level below them, so it must be about as small as they are.
    options.set_max_bytes_for_level_base(buffer_bytes as u64);
    options.set_target_file_size_base(buffer_bytes as u64 / 4);
    options.set_target_file_size_multiplier(2);
    // A migration or a removal deletes long runs of keys. No later write comes there, so their space would stay in use.
    options.add_compact_on_deletion_collector_factory(DELETED_RUN, DELETED_RUN, 0.0);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(1 << 20);
    options.set_stats_dump_period_sec(0);
    options
}

fn open_read_only(folder: &Path) -> Result<DB, rocksdb::Error> {
    let mut options = options(CACHE_BYTES, 1);
    options.create_if_missing(false);
    DB::open_for_read_only(&options, folder, false)
}

impl RocksKv {
    /// Opens the state in `folder`, or creates it.
    pub fn open(folder: &Path) -> Result<RocksKv, KvError> {
        RocksKv::with_cache(folder, CACHE_BYTES, 1)
    }

    /// Like [`RocksKv::open`], with a larger cache. `scale` multiplies the write buffers.
    pub fn with_cache(folder: &Path, cache_bytes: usize, scale: usize) -> Result<RocksKv, KvError> {
        let db = DB::open(&options(cache_bytes, scale), folder).map_err(|error| {
            KvError(format!("cannot open the state in {}: {error}", folder.text()))
        })?;
        Ok(RocksKv {
            store: Arc::new(Store { db, rows: RowCache::new(), folder: folder.to_owned() }),
        })
    }

    /// Opens a state that is not open, and changes nothing. Writes fail.
    pub fn open_for_reading(folder: &Path) -> Result<RocksKv, KvError> {
        let db = open_read_only(folder).map_err(|error| {
            KvError(format!("cannot open the state in {}: {error}", folder.text()))
        })?;
        Ok(RocksKv {
            store: Arc::new(Store { db, rows: RowCache::new(), folder: folder.to_owned() }),
        })
    }

    /// Reads a whole state that is not open, and returns what is damaged. Errors of the operating system are no
    /// damage. Changes nothing. Blocks.
    pub fn find_damage(folder: &Path) -> Option<String> {
        let read = open_read_only(folder).and_then(|db| {
            db.iterator(rocksdb::IteratorMode::Start).try_for_each(|record| record.map(drop))
        });
        let error = read.err()?;
        let is_damage =
            error.kind() == ErrorKind::Corruption || error.as_ref().contains("No such file");
        is_damage.then(|| error.into_string())
    }

    /// Returns the folder of the database.
    pub fn folder(&self) -> &Path {
        &self.store.folder
    }
}

impl fmt::Debug for RocksKv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RocksKv({})", self.store.folder.text())
    }
}

impl KvRead for RocksKv {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        Ok(self.store.get(key, None)?)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), KvError> {
        Ok(self.store.scan(from, to, ReadOptions::default(), visit)?)
    }
}

fn write_batch(batch: &Batch) -> WriteBatch {
    let mut steps = WriteBatch::default();
    for step in &batch.steps {
        match step {
            Step::Put(key, value) => steps.put(key, value),
            Step::Delete(key) => steps.delete(key),
            Step::DeleteRange(from, to) if from < to => {
                steps.delete_range(from.as_slice(), to.as_slice());
            }
            Step::DeleteRange(..) => {}
        }
    }
    steps
}

impl Kv for RocksKv {
    fn write(&self, batch: Batch) -> Result<(), KvError> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        let written = self.store.write(&batch, &options);
        written.map_err(|error| self.store.failed("write", &error))
    }

    /// Writes into the memtable, unless it is full and the previous one is not flushed yet.
    fn write_at_once(&self, batch: &Batch) -> Result<bool, KvError> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        options.set_no_slowdown(true);
        match self.store.write(batch, &options) {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == ErrorKind::Incomplete => Ok(false),
            Err(error) => Err(self.store.failed("write", &error)),
        }
    }

    fn flush(&self) -> Result<(), KvError> {
        let mut options = FlushOptions::default();
        options.set_wait(true);
        self.store.db.flush_opt(&options).map_err(|error| self.store.failed("flush", &error))
    }

    /// Reads only indexes. Leaves the memtables out, and counts deleted records until their compaction.
    fn stored_bytes(&self, from: &[u8], to: &[u8]) -> Result<u64, KvError> {
        Ok(self.store.db.get_approximate_sizes(&[rocksdb::Range::new(from, to)]).iter().sum())
    }

    /// A failure makes the next write fail.
    fn compact(&self, from: &[u8], to: &[u8]) {
        self.store.db.compact_range(Some(from), Some(to));
    }

    fn view(&self) -> Box<dyn KvRead + Send> {
        Box::new(View::new(Arc::clone(&self.store), true))
    }

    fn view_for_snapshot(&self) -> Box<dyn KvRead + Send> {
        Box::new(View::new(Arc::clone(&self.store), false))
    }
}

/// A consistent view, which keeps the database open.
struct View {
    snapshot: ManuallyDrop<Snapshot<'static>>,
    store: Arc<Store>,
    /// Taken before the snapshot.
    version: Version,
    /// Whether reads add blocks to the cache.
    fills_cache: bool,
    limited_to_memory: AtomicBool,
    needs_disk: AtomicBool,
}

impl View {
    fn new(store: Arc<Store>, fills_cache: bool) -> View {
        let version = store.rows.version();
        let snapshot = store.db.snapshot();
        // SAFETY: the snapshot borrows `store.db`, which is behind the `Arc` in this value. So the
        // database does not move, and lives until `drop` below has dropped the snapshot. The
        // extended lifetime does not leave this type.
        let snapshot = unsafe { std::mem::transmute::<Snapshot<'_>, Snapshot<'static>>(snapshot) };
        View {
            snapshot: ManuallyDrop::new(snapshot),
            store,
            version,
            fills_cache,
            limited_to_memory: AtomicBool::new(false),
            needs_disk: AtomicBool::new(false),
        }
    }

    fn options(&self) -> ReadOptions {
        let mut options = ReadOptions::default();
        options.set_snapshot(&*self.snapshot);
        options.fill_cache(self.fills_cache);
        if self.limited_to_memory.load(Ordering::Relaxed) {
            options.set_read_tier(ReadTier::BlockCache);
        }
        options
    }

    fn note<T>(&self, result: Result<T, ReadFailure>) -> Result<T, KvError> {
        result.map_err(|failure| {
            self.needs_disk.fetch_or(failure.needs_disk, Ordering::Relaxed);
            failure.error
        })
    }
}

impl Drop for View {
    fn drop(&mut self) {
        // SAFETY: dropped only here and not used afterwards. `store` is dropped later.
        unsafe { ManuallyDrop::drop(&mut self.snapshot) }
    }
}

impl KvRead for View {
    fn get(&self, key: &[u8]) -> Result<Option<Vec<u8>>, KvError> {
        self.note(self.store.get(key, Some(self)))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), KvError> {
        self.note(self.store.scan(from, to, self.options(), visit))
    }

    fn limit_to_memory(&self, limited: bool) {
        self.limited_to_memory.store(limited, Ordering::Relaxed);
    }

    fn needs_disk(&self) -> bool {
        self.needs_disk.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::kv::MemoryKv;
    use proptest::prelude::*;
    use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};

    use super::*;

    fn all(kv: &dyn KvRead) -> Vec<(Vec<u8>, Vec<u8>)> {
        let mut records = Vec::new();
        kv.scan(&[], &[0xff; 8], &mut |key, value| {
            records.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        })
        .unwrap();
        records
    }

    fn put(kv: &dyn Kv, key: &[u8], value: &[u8]) {
        let mut batch = Batch::default();
        batch.put(key.to_vec(), value.to_vec());
        kv.write(batch).unwrap();
    }

    /// Returns a copy of the folder of an open database, as a crash would leave it.
    fn crashed_copy(kv: &RocksKv) -> (tempfile::TempDir, RocksKv) {
        let copy = tempfile::tempdir().unwrap();
        for entry in std::fs::read_dir(kv.folder()).unwrap() {
            let entry = entry.unwrap();
            if entry.file_name() != "LOCK" {
                std::fs::copy(entry.path(), copy.path().join(entry.file_name())).unwrap();
            }
        }
        let kv = RocksKv::open(copy.path()).unwrap();
        (copy, kv)
    }

    /// The bytes that a lookup reads must not grow with the number of records.
    #[test]
    fn a_look_among_very_many_records_reads_a_few_blocks() {
        let folder = tempfile::tempdir().unwrap();
        let kv = RocksKv::open(folder.path()).unwrap();
        let key = |number: u64| number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes();
        let records = 1_000_000;
        for first in (0..records).step_by(1000) {
            let mut batch = Batch::default();
            (first..first + 1000).for_each(|number| batch.put(key(number).to_vec(), vec![7; 40]));
            kv.write(batch).unwrap();
        }
        kv.flush().unwrap();
        kv.store.db.compact_range(None::<&[u8]>, None::<&[u8]>);
        let looks = 1000;
        let mut counted = PerfContext::default();
        set_perf_stats(PerfStatsLevel::EnableCount);
        counted.reset();
        for look in 0..looks {
            assert!(kv.get(&key(look * (records / looks))).unwrap().is_some());
            assert!(kv.get(&key(records + look)).unwrap().is_none());
        }
        let read = counted.metric(PerfMetric::BlockReadByte) / looks;
        set_perf_stats(PerfStatsLevel::Disable);
        assert!(read < 32 << 10, "{read} bytes for one that is there and one that is not");
    }

    #[test]
    fn what_was_just_read_or_written_is_not_searched_again() {
        let folder = tempfile::tempdir().unwrap();
        let kv = RocksKv::open(folder.path()).unwrap();
        let mut counted = PerfContext::default();
        set_perf_stats(PerfStatsLevel::EnableCount);
        counted.reset();
        for number in 0..100 {
            put(&kv, b"counter", &[number]);
            assert_eq!(kv.view().get(b"counter").unwrap(), Some(vec![number]));
            assert_eq!(kv.get(b"absent").unwrap(), None);
        }
        assert_eq!(counted.metric(PerfMetric::GetFromMemtableCount), 1);
        set_perf_stats(PerfStatsLevel::Disable);
    }

    #[test]
    fn a_compaction_frees_the_space_of_scattered_deletions() {
        let folder = tempfile::tempdir().unwrap();
        let kv = RocksKv::open(folder.path()).unwrap();
        let value = |n: u64| {
            Vec::from_iter(
                (0..64).flat_map(|at| ministry_types::placement::mix(n << 8 | at).to_be_bytes()),
            )
        };
        (0..4000).for_each(|n: u64| put(&kv, &n.to_be_bytes(), &value(n)));
        kv.flush().unwrap();
        let bytes = || kv.stored_bytes(&[0], &[1]).unwrap();
        let (before, mut batch) = (bytes(), Batch::default());
        (0..4000).step_by(2).for_each(|n: u64| batch.delete(n.to_be_bytes().to_vec()));
        kv.write(batch).unwrap();
        assert_eq!(bytes(), before);
        kv.compact(&[0], &[1]);
        assert!(bytes() < before * 6 / 10, "{} of {before} bytes", bytes());
        assert_eq!(all(&kv).len(), 2000);
    }

    fn step() -> impl Strategy<Value = Step> {
        let key = || proptest::collection::vec(0u8..4, 0..3);
        prop_oneof![
            4 => (key(), proptest::collection::vec(any::<u8>(), 0..4))
                .prop_map(|(key, value)| Step::Put(key, value)),
            2 => key().prop_map(Step::Delete),
            1 => (key(), key()).prop_map(|(a, b)| {
                let (from, to) = if a <= b { (a, b) } else { (b, a) };
                Step::DeleteRange(from, to)
            }),
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(12))]

        #[test]
        fn it_holds_what_the_map_in_memory_holds(
            batches in proptest::collection::vec(
                (proptest::collection::vec(step(), 0..6), any::<bool>()), 1..40)
        ) {
            let folder = tempfile::tempdir().unwrap();
            let (rocks, memory) = (RocksKv::open(folder.path()).unwrap(), MemoryKv::default());
            let mut views = Vec::new();
            for (steps, flush) in batches {
                rocks.write(Batch { steps: steps.clone() }).unwrap();
                memory.write(Batch { steps }).unwrap();
                if flush {
                    rocks.flush().unwrap();
                    views.push((rocks.view(), memory.view()));
                }
                prop_assert_eq!(all(&rocks), all(&memory));
                for key in [&[][..], &[1], &[1, 2]] {
                    prop_assert_eq!(rocks.get(key).unwrap(), memory.get(key).unwrap());
                }
            }
            for (rocks, memory) in &views {
                prop_assert_eq!(all(&**rocks), all(&**memory));
                for key in [&[][..], &[1], &[1, 2]] {
                    prop_assert_eq!(rocks.get(key).unwrap(), memory.get(key).unwrap());
                }
            }
        }
    }

    #[test]
    fn a_crash_leaves_a_beginning_of_the_batches_with_all_that_was_flushed() {
        let folder = tempfile::tempdir().unwrap();
        let kv = RocksKv::open(folder.path()).unwrap();
        let pad = vec![7; 32 << 10];
        // Batch `n` has two records, to detect partial batches. Together they are larger than a
        // memtable, which RocksDB then flushes by itself.
        let flushed = 100u32;
        for number in 0..500u32 {
            let mut batch = Batch::default();
            batch.put([&[1], &number.to_be_bytes()[..]].concat(), pad.clone());
            batch.put([&[2], &number.to_be_bytes()[..]].concat(), Vec::new());
            kv.write(batch).unwrap();
            if number + 1 == flushed {
                kv.flush().unwrap();
            }
        }
        let (_copy, kv) = crashed_copy(&kv);
        let records = all(&kv);
        let count = (records.len() / 2) as u32;
        assert!(count >= flushed && records.len().is_multiple_of(2), "{} records", records.len());
        let keys: Vec<Vec<u8>> = records.into_iter().map(|(key, _)| key).collect();
        let wanted: Vec<Vec<u8>> = [1u8, 2]
            .into_iter()
            .flat_map(|first| (0..count).map(move |n| [&[first], &n.to_be_bytes()[..]].concat()))
            .collect();
        assert_eq!(keys, wanted);
    }

    #[test]
    fn a_view_outlives_the_store_and_errors_name_the_folder() {
        let folder = tempfile::tempdir().unwrap();
        let kv = RocksKv::open(folder.path()).unwrap();
        put(&kv, b"a", b"1");
        let view = kv.view();
        put(&kv, b"a", b"2");
        let error = RocksKv::open(folder.path()).unwrap_err().to_string();
        assert!(error.contains(&folder.path().display().to_string()), "{error}");
        drop(kv);
        assert_eq!(view.get(b"a").unwrap(), Some(b"1".to_vec()));
    }

    #[test]
    fn a_view_limited_to_memory_says_when_it_needs_the_disk_and_what_it_read_stays_in_memory() {
        let folder = tempfile::tempdir().unwrap();
        {
            let kv = RocksKv::open(folder.path()).unwrap();
            (0..1000u32).for_each(|n| put(&kv, &n.to_be_bytes(), &[n as u8; 100]));
            kv.flush().unwrap();
        }
        let key = 500u32.to_be_bytes();
        let found = Some(vec![500u32 as u8; 100]);
        type Read<'a> = &'a dyn Fn(&dyn KvRead) -> Result<bool, KvError>;
        let get: Read<'_> = &|view| Ok(view.get(&key)? == found);
        let scan: Read<'_> = &|view| {
            let mut records = 0;
            view.scan(&key, &510u32.to_be_bytes(), &mut |_, _| {
                records += 1;
                ControlFlow::Continue(())
            })?;
            Ok(records == 10)
        };
        for read in [get, scan] {
            let kv = RocksKv::open(folder.path()).unwrap();
            let limited = |view: Box<dyn KvRead + Send>| {
                view.limit_to_memory(true);
                view
            };
            let view = limited(kv.view());
            assert!(read(&*view).is_err() && view.needs_disk());
            let once = kv.view_for_snapshot();
            assert!(read(&*once).unwrap());
            let next = limited(kv.view());
            assert!(read(&*next).is_err(), "a snapshot leaves nothing in memory");
            view.limit_to_memory(false);
            assert!(read(&*view).unwrap());
            let next = limited(kv.view());
            assert!(read(&*next).unwrap() && !next.needs_disk());
        }
    }

    #[test]
    fn a_damaged_table_is_an_error_and_not_an_absence() {
        let folder = tempfile::tempdir().unwrap();
        {
            let kv = RocksKv::open(folder.path()).unwrap();
            (0..1000u32).for_each(|n| put(&kv, &n.to_be_bytes(), &[n as u8; 100]));
            kv.flush().unwrap();
        }
        let entries = std::fs::read_dir(folder.path()).unwrap();
        let table = entries
            .map(|entry| entry.unwrap().path())
            .find(|path| path.extension().is_some_and(|ending| ending == "sst"))
            .unwrap();
        let mut bytes = std::fs::read(&table).unwrap();
        bytes[100] ^= 1;
        std::fs::write(&table, bytes).unwrap();
        let read = RocksKv::open(folder.path())
            .and_then(|kv| kv.scan(&[], &[0xff], &mut |_, _| ControlFlow::Continue(())));
        assert!(read.is_err());
    }
}
