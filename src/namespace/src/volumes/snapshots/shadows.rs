//! Begins, ends and forgets the shadows of files.
//!
//! A shadow is *needed* while it is the first one after the marks of a version. Any other is pruned, once storage has
//! confirmed a later mark and so saves nothing more into it.

use ministry_types::kv::{KvError, KvRead};
use ministry_types::shadows::{SHADOW_SLOTS, Shadow};
use ministry_types::{FsError, InodeId, Layout, TruncateMark};
use serde::{Deserialize, Serialize};

use crate::Namespace;
use crate::state::keys::Kind;
use crate::state::records::{InodeRecord, Records, Ruled, Work};

#[derive(Debug, Default, Serialize, Deserialize)]
struct ShadowsRecord {
    /// The oldest first, each with the sequence of the mark that has ended it.
    all: Vec<(Shadow, Option<u64>)>,
    /// All shadows have had lower slots. It never falls, so a reader can check afterwards that it has missed none.
    slots: u16,
}

impl ShadowsRecord {
    fn end_current(&mut self, sequence: u64) {
        if let Some((_, ended)) = self.all.last_mut() {
            ended.get_or_insert(sequence);
        }
    }
}

/// The next step with the shadows of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pruning {
    /// None is needed: [`crate::SnapshotStep::EndShadows`].
    End,
    /// Storage must first confirm a mark.
    Wait,
    /// Storage can prune one.
    Prune {
        /// Size of the file's chunks.
        chunk_bytes: u64,
        /// The shadow.
        shadow: Shadow,
        /// The one before it.
        heir: Option<Shadow>,
    },
}

impl Namespace {
    /// Returns whether a change of a file's data must wait for [`crate::SnapshotStep::BeginShadows`].
    pub fn needs_shadow(&self, state: &dyn KvRead, inode: InodeId) -> Result<bool, KvError> {
        let records = self.records(state);
        records.inode_here(inode)?.map_or(Ok(false), |record| records.needs_shadow(&record))
    }

    /// Returns a number above the slots of all shadows of a file.
    pub fn shadow_slots(&self, state: &dyn KvRead, inode: InodeId) -> Result<u16, KvError> {
        Ok(self.records(state).shadows(inode)?.slots)
    }

    /// Returns the shadows of a file, the oldest first.
    pub fn shadows(&self, state: &dyn KvRead, inode: InodeId) -> Result<Vec<Shadow>, KvError> {
        Ok(self.records(state).shadows(inode)?.all.into_iter().map(|(shadow, _)| shadow).collect())
    }

    /// Returns at most `max` files with a shadow that can be pruned, from a number on.
    pub fn prunable(
        &self,
        state: &dyn KvRead,
        from: InodeId,
        max: usize,
    ) -> Result<Vec<InodeId>, KvError> {
        let range = (self.keys.prunable(from), self.keys.tag_range(Kind::Prunable).1);
        if max == 0 { Ok(Vec::new()) } else { self.records(state).numbers(&range, max) }
    }

    /// Returns the next step for such a file.
    pub fn pruning(&self, state: &dyn KvRead, inode: InodeId) -> Result<Option<Pruning>, KvError> {
        self.records(state).pruning(inode)
    }
}

impl Records<'_> {
    fn shadows(&self, inode: InodeId) -> Result<ShadowsRecord, KvError> {
        Ok(self.read(&self.keys.shadows(inode))?.unwrap_or_default())
    }

    pub(crate) fn shadow_sequences(&self, inode: InodeId) -> Result<Vec<u64>, KvError> {
        Ok(self.shadows(inode)?.all.iter().map(|(shadow, _)| shadow.sequence).collect())
    }

    pub(crate) fn needs_shadow(&self, record: &InodeRecord) -> Result<bool, KvError> {
        Ok(self.due_shadow(record)?.is_some())
    }

    /// Returns the end of the shadow that a file needs, if a snapshot still reads its present data.
    fn due_shadow(&self, record: &InodeRecord) -> Result<Option<u64>, KvError> {
        let layout = &record.attributes.layout;
        let mut shown =
            if layout.is_chunked() { self.snapshot_attributes(record)? } else { Vec::new() };
        shown.retain(|of| of.layout.is_chunked());
        let newest = Shadow::current(layout.marks()).map_or(0, |shadow| shadow.sequence);
        let is_due = shown.iter().any(|of| of.layout.truncate_sequence() >= newest);
        // A cut saves no holes, so an earlier snapshot of a longer file reads them through this shadow.
        let sizes = shown.iter().map(|of| of.size);
        Ok(sizes.max().filter(|_| is_due))
    }

    fn pruning(&self, inode: InodeId) -> Result<Option<Pruning>, KvError> {
        let all = self.shadows(inode)?.all;
        let Some((_, last_ended)) = all.last() else { return Ok(None) };
        let Some(record) = self.inode_here(inode)? else { return Ok(None) };
        let Layout::Chunked { chunk_bytes, .. } = record.attributes.layout else { return Ok(None) };
        let versions = self.named_versions(inode)?.into_iter().filter(|of| of.layout.is_chunked());
        let first_after = |layout: Layout| {
            all.iter().position(|(of, _)| of.sequence > layout.truncate_sequence())
        };
        let needed = Vec::from_iter(versions.filter_map(|of| first_after(of.layout)));
        if needed.is_empty() && last_ended.is_none() {
            return Ok(Some(Pruning::End));
        }
        let Some(at) = (0..all.len()).find(|at| !needed.contains(at)) else { return Ok(None) };
        let ((shadow, ended), heir) = (all[at], all[..at].last().map(|(heir, _)| *heir));
        Ok(ended.map(|ended| match ended <= record.cuts_confirmed {
            true => Pruning::Prune { chunk_bytes, shadow, heir },
            false => Pruning::Wait,
        }))
    }
}

impl Work<'_> {
    pub(super) fn begin_shadows(&mut self, inodes: &[InodeId]) -> Ruled<bool> {
        if self.records().has_frozen(inodes)? {
            return Ok(false);
        }
        for inode in inodes {
            if let Some(mut record) = self.records().inode_here(*inode)?
                && self.begin_shadow(&mut record)?
            {
                self.write_inode(&record);
            }
        }
        Ok(true)
    }

    /// Adds a shadow mark if the file needs one, and returns whether it does. The caller writes the record.
    pub(crate) fn begin_shadow(&mut self, record: &mut InodeRecord) -> Ruled<bool> {
        let Some(end) = self.records().due_shadow(record)? else { return Ok(false) };
        let inode = record.attributes.inode;
        let mut shadows = self.records().shadows(inode)?;
        let is_free = |slot: &u16| shadows.all.iter().all(|(of, _)| of.slot != *slot);
        let slot = (0..SHADOW_SLOTS).find(is_free).ok_or(FsError::Overloaded)?;
        self.add_mark(record, Shadow { sequence: 0, slot, end }.mark().size)?;
        let sequence = record.attributes.layout.truncate_sequence();
        if !shadows.all.is_empty() {
            // The version for the new shadow does not exist yet, so only the ended ones are judged.
            shadows.end_current(sequence);
            self.write(self.keys.shadows(inode), &shadows);
            self.review_shadows(inode)?;
        }
        shadows.all.push((Shadow { sequence, slot, end }, None));
        shadows.slots = shadows.slots.max(slot + 1);
        self.write(self.keys.shadows(inode), &shadows);
        Ok(true)
    }

    pub(super) fn end_shadows(&mut self, inode: InodeId) -> Ruled<bool> {
        let records = self.records();
        if records.has_frozen([&inode])? || records.pruning(inode)? != Some(Pruning::End) {
            return Ok(false);
        }
        let (mut record, mut shadows) = (records.inode(inode)?, records.shadows(inode)?);
        let size = record.attributes.size;
        // Not by `add_mark`: on a full disk, the list may be full of cuts that cannot be saved.
        let sequence = record.attributes.layout.truncate_sequence() + 1;
        if let Layout::Chunked { truncates, .. } = &mut record.attributes.layout {
            truncates.retain(|mark| mark.shadow().is_none());
            truncates.push(TruncateMark { sequence, size });
        }
        self.state.put(self.keys.truncated(inode), Vec::new());
        shadows.end_current(sequence);
        self.write(self.keys.shadows(inode), &shadows);
        self.write_inode(&record);
        Ok(true)
    }

    pub(super) fn forget_shadow(&mut self, inode: InodeId, sequence: u64) -> Ruled<bool> {
        if self.records().has_frozen([&inode])? {
            return Ok(false);
        }
        let (mut shadows, key) = (self.records().shadows(inode)?, self.keys.shadows(inode));
        shadows.all.retain(|(shadow, _)| shadow.sequence != sequence);
        if shadows.all.is_empty() {
            self.state.delete(key)
        } else {
            self.write(key, &shadows)
        }
        self.review_shadows(inode)?;
        self.release_if_unneeded(inode).map(|()| true)
    }

    /// Records whether a file has a shadow to prune.
    pub(super) fn review_shadows(&mut self, inode: InodeId) -> Result<(), KvError> {
        if self.records().pruning(inode)?.is_none() {
            return self.delete_if_present(self.keys.prunable(inode));
        }
        self.state.put(self.keys.prunable(inode), Vec::new());
        Ok(())
    }
}
