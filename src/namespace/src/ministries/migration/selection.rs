//! Turns the inodes that should migrate into intervals of numbers.
//!
//! An inode takes the unused numbers and the orphans behind it along, and those before it if they
//! begin an owned interval. So the intervals of a tree join, in whatever order they move.

use std::ops::{ControlFlow, Range};

use ministry_types::InodeId;
use ministry_types::cold::is_marked;
use ministry_types::inode_set::InodeSet;
use ministry_types::kv::{KvError, KvRead};
use ministry_types::limits::{BATCH_BYTES_MAX, BATCH_INTERVALS_MAX, BLOCK_BYTES, CHUNK_BYTES};
use ministry_types::tiers::SEGMENT_BYTES;

use crate::Namespace;
use crate::state::records::{InodeRecord, Records, read_value};

/// Estimated bytes of an inode's own records, and of a dentry.
const INODE_BYTES: u64 = 160;
const DENTRY_BYTES: u64 = 64;
/// The same for a backlink, and for the allocation record of a chunk.
const SMALL_RECORD_BYTES: u64 = 40;
/// The same for the record of a cold segment.
const SEGMENT_RECORD_BYTES: u64 = 640;

/// What a batch may have.
#[derive(Clone, Copy)]
pub struct SelectionLimits<'a> {
    /// Number of inodes.
    pub inodes: usize,
    /// Entries of a directory.
    pub entries: u64,
    /// Returns whether an inode must stay, for a reason that is not in the state.
    pub is_in_use: &'a dyn Fn(InodeId) -> bool,
}

/// Numbers that can migrate together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Selection {
    /// The numbers.
    pub numbers: InodeSet,
    /// All inodes that have one of them, in order.
    pub inodes: Vec<InodeId>,
    /// Inodes that are left out because they have locks.
    pub locked: Vec<InodeId>,
}

/// Inodes in order, each with its number of entries.
pub type InodePage = Vec<(InodeId, u64)>;

impl Namespace {
    /// Selects the first batch of the wanted inodes, which are sorted. It is empty if none can move.
    pub fn select(
        &self,
        state: &dyn KvRead,
        wanted: &[InodeId],
        limits: SelectionLimits<'_>,
    ) -> Result<Selection, KvError> {
        let records = self.records(state);
        let mut selector = Selector {
            records,
            wanted,
            limits,
            found: Selection::default(),
            bytes: 0,
            is_full: false,
        };
        let (fixed, mut runs, mut from) = (records.fixed_numbers()?, Vec::new(), InodeId(0));
        // The movable numbers around the last run.
        let mut region = from..from;
        while let Some(&first) = wanted.get(wanted.partition_point(|inode| *inode < from))
            && !selector.is_full
            && runs.len() < BATCH_INTERVALS_MAX
        {
            // Otherwise an inode of this region has ended the last run, and stays.
            let enters = !region.contains(&first);
            if enters {
                let Some(owned) = records.owned_from(first)? else { break };
                let movable = InodeSet::from_iter([owned.clone()]).without(&fixed);
                let Some(found) = movable.intervals().iter().find(|of| of.contains(&first)) else {
                    from = owned.start.max(InodeId(first.0 + 1));
                    continue;
                };
                region = found.clone();
            }
            let before = selector.found.inodes.len();
            let end = selector.take_run(first..region.end)?;
            if selector.found.inodes.len() > before {
                let gap = self.keys.inodes(&(region.start..first));
                let is_first = enters && records.numbers(&gap, 1)?.is_empty();
                runs.push(if is_first { region.start } else { first }..end);
            }
            from = InodeId(end.0 + 1);
        }
        Ok(Selection { numbers: runs.into(), ..selector.found })
    }

    /// As [`Namespace::select`], among the numbers of an earlier selection. The other wanted inodes cost no read.
    pub fn select_within(
        &self,
        state: &dyn KvRead,
        wanted: &[InodeId],
        numbers: &InodeSet,
        limits: SelectionLimits<'_>,
    ) -> Result<Selection, KvError> {
        let mut wanted = wanted.to_vec();
        wanted.retain(|inode| numbers.contains(*inode));
        let is_in_use = &|inode| !numbers.contains(inode) || (limits.is_in_use)(inode);
        let found = self.select(state, &wanted, SelectionLimits { is_in_use, ..limits })?;
        Ok(Selection { numbers: found.numbers.intersection(numbers), ..found })
    }

    /// Returns at most `max` inodes of the ministry, from a number on.
    pub fn inode_page(
        &self,
        state: &dyn KvRead,
        from: InodeId,
        max: usize,
    ) -> Result<InodePage, KvError> {
        self.page(state, from, max, InodeRecord::entries)
    }

    /// As [`Namespace::inode_page`], with the estimated bytes of each inode's records.
    pub fn size_page(
        &self,
        state: &dyn KvRead,
        from: InodeId,
        max: usize,
    ) -> Result<InodePage, KvError> {
        self.page(state, from, max, estimated_bytes)
    }

    fn page(
        &self,
        state: &dyn KvRead,
        from: InodeId,
        max: usize,
        figure: fn(&InodeRecord) -> u64,
    ) -> Result<InodePage, KvError> {
        let mut page = Vec::new();
        self.records(state).each(&self.keys.inodes(&(from..InodeId(u64::MAX))), |key, value| {
            let record: InodeRecord = read_value(key, value)?;
            page.push((record.attributes.inode, figure(&record)));
            Ok(if page.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        Ok(page)
    }

    /// Returns those of these intervals that the ministry owns, and in which it has no inode and no range for new ones.
    pub fn vacant(
        &self,
        state: &dyn KvRead,
        intervals: &[Range<InodeId>],
    ) -> Result<Vec<Range<InodeId>>, KvError> {
        let (records, mut found) = (self.records(state), Vec::new());
        let fixed = records.fixed_numbers()?;
        for of in intervals.iter().filter(|of| !fixed.overlaps(of)) {
            if records.numbers(&self.keys.inodes(of), 1)?.is_empty()
                && records
                    .owned_from(of.start)?
                    .is_some_and(|all| all.start <= of.start && of.end <= all.end)
            {
                found.push(of.clone());
            }
        }
        Ok(found)
    }

    /// Returns the number of entries of an inode, if it is here.
    pub fn entry_count(&self, state: &dyn KvRead, inode: InodeId) -> Result<Option<u64>, KvError> {
        Ok(self.records(state).inode_here(inode)?.map(|record| record.entries()))
    }
}

/// Returns about how many bytes the records of an inode have.
fn estimated_bytes(record: &InodeRecord) -> u64 {
    let of = &record.attributes;
    let chunks = (of.size / CHUNK_BYTES).min(of.allocated_bytes / BLOCK_BYTES as u64);
    let segments = match is_marked(of.layout.truncate_sequence()) {
        true => of.allocated_bytes.div_ceil(SEGMENT_BYTES) * SEGMENT_RECORD_BYTES,
        false => 0,
    };
    let content =
        if of.layout.is_chunked() { chunks * SMALL_RECORD_BYTES + segments } else { of.size };
    let backlinks = if record.directory.is_some() { 0 } else { of.links.saturating_sub(1) };
    let names = u64::from(backlinks) * SMALL_RECORD_BYTES + record.entries() * DENTRY_BYTES;
    INODE_BYTES + content + u64::from(record.xattr_bytes) + names
}

struct Selector<'a> {
    records: Records<'a>,
    wanted: &'a [InodeId],
    limits: SelectionLimits<'a>,
    found: Selection,
    bytes: u64,
    is_full: bool,
}

impl Selector<'_> {
    /// Takes inodes until one must stay. Returns its number, or the end.
    fn take_run(&mut self, numbers: Range<InodeId>) -> Result<InodeId, KvError> {
        let (records, mut end) = (self.records, numbers.end);
        records.each(&records.keys.inodes(&numbers), |key, value| {
            let record: InodeRecord = read_value(key, value)?;
            if self.take(&record)? {
                return Ok(ControlFlow::Continue(()));
            }
            end = record.attributes.inode;
            Ok(ControlFlow::Break(()))
        })?;
        Ok(end)
    }

    fn take(&mut self, record: &InodeRecord) -> Result<bool, KvError> {
        let inode = record.attributes.inode;
        let is_wanted = record.is_orphan() || self.wanted.binary_search(&inode).is_ok();
        if !is_wanted || record.entries() > self.limits.entries || (self.limits.is_in_use)(inode) {
            return Ok(false);
        }
        if self.records.state.get(&self.records.keys.locks(inode))?.is_some() {
            self.found.locked.push(inode);
            return Ok(false);
        }
        self.bytes +=
            estimated_bytes(record) + self.records.version_bytes(inode, BATCH_BYTES_MAX)?;
        if record.is_directory() {
            let most = BATCH_BYTES_MAX / DENTRY_BYTES as usize;
            self.bytes += self.records.trash_count(inode, most)? as u64 * DENTRY_BYTES;
        }
        let count = self.found.inodes.len();
        self.is_full =
            count > 0 && (count >= self.limits.inodes || self.bytes > BATCH_BYTES_MAX as u64);
        if !self.is_full {
            self.found.inodes.push(inode);
        }
        Ok(!self.is_full)
    }
}
