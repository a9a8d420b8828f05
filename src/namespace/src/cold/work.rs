//! Finds the files that can cool, and the records that need a step.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use ministry_types::cold::{Segment, is_marked};
use ministry_types::kv::{KvError, KvRead};
use ministry_types::limits::CHUNK_BYTES;
use ministry_types::tiers::{Tier, TierId};
use ministry_types::volumes::VolumeId;
use ministry_types::{ChunkNumber, InodeId, Timestamp};

use crate::Namespace;
use crate::state::keys::Kind;
use crate::state::records::{InodeRecord, Records, read_number, read_value};

/// A named file with data at storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QuietFile {
    /// Its number.
    pub inode: InodeId,
    /// Its volume.
    pub volume: VolumeId,
    /// Its last change.
    pub ctime: Timestamp,
}

/// A segment that is in no tier, in a file without a shadow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct HotSegment {
    /// Its first byte.
    pub start: u64,
    /// The file's truncate sequence.
    pub sequence: u64,
    /// The file is marked, storage has confirmed all its marks, and no earlier record is left.
    pub is_ready: bool,
}

/// A record, after all cuts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentRow {
    /// Its file.
    pub inode: InodeId,
    /// The record.
    pub segment: Segment,
    /// `None`: nobody can read it, so it can be dropped.
    pub volume: Option<VolumeId>,
}

impl Records<'_> {
    /// Returns the allocated bytes of a chunk that are not cold, or 0 if they are too few for a tier.
    fn hot_bytes(
        &self,
        file: &InodeRecord,
        chunk: ChunkNumber,
        allocated: u64,
        tier: &Tier,
    ) -> Result<u64, KvError> {
        let hot = allocated.saturating_sub(self.cold_bytes(file, chunk)?);
        Ok(if hot < tier.data_bytes_min() { 0 } else { hot })
    }
}

impl Namespace {
    /// Looks at `max` inodes from a number on. Returns the files among them that were last changed `before` a time, and the
    /// number at which the next page begins.
    pub fn quiet_files(
        &self,
        state: &dyn KvRead,
        from: InodeId,
        max: usize,
        before: Timestamp,
    ) -> Result<(Vec<QuietFile>, Option<InodeId>), KvError> {
        let (records, mut found, mut seen, mut next) = (self.records(state), Vec::new(), 0, None);
        records.each(&self.keys.inodes(&(from..InodeId(u64::MAX))), |key, value| {
            let record: InodeRecord = read_value(key, value)?;
            let (of, inode) = (&record.attributes, record.attributes.inode);
            if seen == max {
                next = Some(inode);
                return Ok(ControlFlow::Break(()));
            }
            seen += 1;
            if record.can_cool() && of.links > 0 && of.allocated_bytes > 0 && of.ctime <= before {
                found.push(QuietFile { inode, volume: records.volume_of(inode)?, ctime: of.ctime });
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok((found, next))
    }

    /// Returns the first segment of a file from an offset on that may have enough data for a tier.
    pub fn hot_segment(
        &self,
        state: &dyn KvRead,
        inode: InodeId,
        from: u64,
        tier: &Tier,
    ) -> Result<Option<HotSegment>, KvError> {
        let (records, keys, mut found) = (self.records(state), self.keys, None);
        let Some(file) = records.inode_here(inode)? else { return Ok(None) };
        let history = records.history(&file)?;
        if !history.shadows.is_empty() {
            return Ok(None);
        }
        let (length, sequence) = (tier.segment_bytes, history.sequence());
        let chunks = (keys.allocation(inode, from / CHUNK_BYTES), keys.allocation(inode, u64::MAX));
        records.each(&chunks, |key, value| {
            let chunk = read_number(key)?;
            if records.hot_bytes(&file, chunk, read_value(key, value)?, tier)? == 0 {
                return Ok(ControlFlow::Continue(()));
            }
            let mut taken = records.cold_chunk(&file, chunk)?.segments;
            let leaving = Vec::from_iter(taken.extract_if(.., |of| !of.is_in_tier()));
            let first = from.next_multiple_of(length).max(chunk * CHUNK_BYTES);
            let end = file.attributes.size.min((chunk + 1) * CHUNK_BYTES);
            let is_beside = |all: &[Segment], start: u64| {
                all.iter().all(|of| of.bytes.end <= start || start + length <= of.bytes.start)
            };
            let start =
                (first..end).step_by(length as usize).find(|start| is_beside(&taken, *start));
            found = start.map(|start| (start, is_beside(&leaving, start)));
            Ok(if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
        let is_ready = is_marked(sequence) && history.confirmed == sequence;
        Ok(found.map(|(start, is_free)| HotSegment {
            start,
            sequence,
            is_ready: is_ready && is_free,
        }))
    }

    /// Returns the bytes of a file that may be able to go to a tier.
    pub fn hot_bytes(
        &self,
        state: &dyn KvRead,
        inode: InodeId,
        tier: &Tier,
    ) -> Result<u64, KvError> {
        let (records, keys, mut sum) = (self.records(state), self.keys, 0);
        let Some(file) = records.inode_here(inode)? else { return Ok(0) };
        records.each(
            &(keys.allocation(inode, 0), keys.allocation(inode, u64::MAX)),
            |key, value| {
                sum +=
                    records.hot_bytes(&file, read_number(key)?, read_value(key, value)?, tier)?;
                Ok(ControlFlow::Continue(()))
            },
        )?;
        Ok(sum)
    }

    /// Returns the bytes of a file in each tier.
    pub fn tiers_of(
        &self,
        state: &dyn KvRead,
        inode: InodeId,
    ) -> Result<BTreeMap<TierId, u64>, KvError> {
        let (records, mut sums) = (self.records(state), BTreeMap::new());
        let Some(file) = records.inode_here(inode)? else { return Ok(sums) };
        let history = records.history(&file)?;
        records.each_segment(inode, 0..u64::MAX, |stored| {
            let segment = history.update(stored);
            if segment.is_in_tier() {
                *sums.entry(segment.tier).or_default() += segment.allocated(u64::MAX);
            }
            ControlFlow::Continue(())
        })?;
        Ok(sums)
    }

    /// Returns at most `max` records, from a file and an offset on. Those of a frozen batch can be wrong.
    pub fn segment_page(
        &self,
        state: &dyn KvRead,
        (inode, start): (InodeId, u64),
        max: usize,
    ) -> Result<Vec<SegmentRow>, KvError> {
        let (records, keys, mut stored) = (self.records(state), self.keys, Vec::new());
        let range = (keys.segment(inode, start), keys.tag_range(Kind::Segment).1);
        records.each(&range, |key, value| {
            let segment: Segment = read_value(key, value)?;
            stored.extend(keys.subject(key).map(|(_, inode)| (inode, segment)));
            Ok(if stored.len() < max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })?;
        let mut rows = Vec::new();
        for of_file in stored.chunk_by(|one, other| one.0 == other.0) {
            let inode = of_file[0].0;
            let history = records.inode_here(inode)?.map(|of| records.history(&of)).transpose()?;
            let volume = records.volume_of(inode)?;
            for (_, segment) in of_file.iter().cloned() {
                let segment = history.iter().fold(segment, |stored, of| of.update(stored));
                let is_needed = history.as_ref().is_some_and(|of| !of.has_outlived(&segment));
                rows.push(SegmentRow { inode, segment, volume: is_needed.then_some(volume) });
            }
        }
        Ok(rows)
    }
}
