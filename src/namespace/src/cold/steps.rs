//! Applies the steps of cold data. Each returns whether it is made.

use std::ops::{ControlFlow, Range};

use ministry_types::cold::{
    Content, MARKED, Segment, SegmentChange, SegmentStep, Stage, Stripe, is_marked,
};
use ministry_types::format::FeatureLevel;
use ministry_types::limits::{BLOCK_BYTES, CHUNK_BYTES};
use ministry_types::mutant;
use ministry_types::tiers::SEGMENT_BYTES;
use ministry_types::{InodeId, Layout};

use super::Garbage;
use super::records::History;
use crate::state::records::{InodeRecord, Ruled, Work};
use crate::{ColdStep, CommandReply, Moment};

/// Records that get their cuts in one command.
const CUT_AT_ONCE: usize = 1024;

impl Work<'_> {
    pub(crate) fn change_cold(&mut self, inode: InodeId, step: &ColdStep) -> Ruled<CommandReply> {
        let records = self.records();
        let is_open = records.level()? >= FeatureLevel::TIERS
            && records.owns(inode)?
            && !records.has_frozen([&inode])?;
        let is_made = is_open
            && match step {
                ColdStep::Mark => self.mark(inode)?,
                ColdStep::Segment(change, now) => self.change_segment(inode, change, *now)?,
                ColdStep::Deleted(id) => {
                    self.state.delete(self.keys.garbage(inode, &id.0));
                    true
                }
            };
        Ok(if is_made { CommandReply::Done } else { CommandReply::Retry })
    }

    fn mark(&mut self, inode: InodeId) -> Ruled<bool> {
        let records = self.records();
        let Some(file) = records.inode_here(inode)?.filter(InodeRecord::can_cool) else {
            return Ok(false);
        };
        if is_marked(file.attributes.layout.truncate_sequence()) {
            return Ok(true);
        }
        // A journal can have the present mark in its digests. No recall reaches an absent client, or a file without a name.
        if file.attributes.links == 0 || records.may_be_journaled(inode)? {
            return Ok(false);
        }
        self.fence(inode)?;
        self.renumber_fence(inode, |sequence| sequence | MARKED).map(|()| true)
    }

    fn change_segment(
        &mut self,
        inode: InodeId,
        change: &SegmentChange,
        now: Moment,
    ) -> Ruled<bool> {
        let (records, SegmentChange { start, id, step }) = (self.records(), change);
        let file = records.inode_here(inode)?;
        if let SegmentStep::Begin { end, tier, sequence, ref holders } = *step {
            let (bytes, id, cuts, content) = (*start..end, *id, Vec::new(), Content::default());
            let (stage, stripe) = (Stage::Copying, Stripe::new(holders));
            let new = Segment { bytes, id, tier, stage, sequence, cuts, content, stripe };
            return file.map_or(Ok(false), |file| self.begin_segment(&file, &new));
        }
        let key = self.keys.segment(inode, *start);
        let Some(stored) = records.read::<Segment>(&key)?.filter(|of| of.id == *id) else {
            return Ok(false);
        };
        let history = file.map(|file| records.history(&file)).transpose()?;
        let mut segment = history.iter().fold(stored, |stored, history| history.update(stored));
        let is_garbage = match step {
            SegmentStep::Abandon => segment.stage == Stage::Copying,
            SegmentStep::Drop => history.as_ref().is_none_or(|of| of.has_outlived(&segment)),
            _ => false,
        };
        if is_garbage {
            self.state.delete(key);
            self.write(self.keys.garbage(inode, &id.0), &Garbage { segment, since: now });
            return Ok(true);
        }
        let is_made = history.is_some_and(|history| advance(&mut segment, step, &history));
        if is_made {
            self.write(key, &segment);
        }
        Ok(is_made)
    }

    fn begin_segment(&mut self, file: &InodeRecord, new: &Segment) -> Ruled<bool> {
        let (records, Range { start, end }) = (self.records(), new.bytes.clone());
        let (history, length) = (records.history(file)?, end.saturating_sub(start));
        let is_segment = length.is_power_of_two()
            && (BLOCK_BYTES as u64..=SEGMENT_BYTES).contains(&length)
            && start.is_multiple_of(length);
        // Without a shadow, each snapshot shows the present bytes.
        let is_at_rest = is_marked(new.sequence)
            && (history.sequence(), history.confirmed) == (new.sequence, new.sequence)
            && history.shadows.is_empty();
        let others = records.cold_chunk(file, start / CHUNK_BYTES)?.segments;
        let is_free = others.iter().all(|of| of.bytes.end <= start || end <= of.bytes.start);
        let is_made = file.can_cool() && is_segment && is_at_rest && is_free;
        if is_made {
            self.write(self.keys.segment(file.attributes.inode, start), new);
        }
        Ok(is_made)
    }

    /// Stores the cuts that the records of a file lack. Returns whether all have them now, so that it may forget its marks.
    pub(crate) fn store_cuts(&mut self, inode: InodeId) -> Ruled<bool> {
        let records = self.records();
        let is_concerned = |of: &InodeRecord| is_marked(of.attributes.layout.truncate_sequence());
        let Some(file) = records.inode_here(inode)?.filter(is_concerned) else { return Ok(true) };
        if mutant!("confirmation-forgets-a-cut") {
            return Ok(true);
        }
        if records.has_frozen([&inode])? {
            return Ok(false);
        }
        let (history, mut shortened) = (records.history(&file)?, Vec::new());
        let unconfirmed = history.marks.iter().filter(|mark| mark.sequence > history.confirmed);
        let Some(size) = unconfirmed.map(|mark| mark.size).min() else { return Ok(true) };
        records.each_segment(
            inode,
            size.saturating_sub(SEGMENT_BYTES)..u64::MAX,
            |mut segment| {
                if segment.cut(&history.marks, &history.shadows) {
                    shortened.push(segment);
                }
                if shortened.len() < CUT_AT_ONCE {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                }
            },
        )?;
        for segment in &shortened {
            self.write(self.keys.segment(inode, segment.bytes.start), segment);
        }
        Ok(shortened.len() < CUT_AT_ONCE)
    }
}

impl InodeRecord {
    /// Masters find the records of a request by its offset, so they must know the size of a chunk.
    pub(super) fn can_cool(&self) -> bool {
        matches!(self.attributes.layout, Layout::Chunked { chunk_bytes: CHUNK_BYTES, .. })
    }
}

/// Gives a record its next stage, if the step follows its present one.
fn advance(segment: &mut Segment, step: &SegmentStep, history: &History) -> bool {
    segment.stage = match (segment.stage, step) {
        (Stage::Copying, SegmentStep::Commit(content))
            if history.sequence() == segment.sequence =>
        {
            segment.content = content.clone();
            Stage::Cold { is_released: false }
        }
        (Stage::Copying, SegmentStep::Repair(_)) => return false,
        (_, SegmentStep::Repair(step)) => return segment.stripe.apply(*step),
        (Stage::Cold { .. }, SegmentStep::Released) => Stage::Cold { is_released: true },
        (Stage::Cold { .. }, &SegmentStep::Thaw { round }) => Stage::Thawing { round },
        (Stage::Thawing { round: last }, &SegmentStep::Thaw { round }) if round > last => {
            Stage::Thawing { round }
        }
        (Stage::Thawing { round: last }, &SegmentStep::Thawed { round, is_held })
            if round == last =>
        {
            Stage::Retired { is_held }
        }
        _ => return false,
    };
    true
}
