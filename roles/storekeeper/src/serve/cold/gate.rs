//! Compares a request with the records of its file, while it has its turn. If it needs anything else first, it leaves the
//! queue meanwhile.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ministry_cold::UNIT_BLOCKS;
use ministry_types::Epoch;
use ministry_types::cold::{Segment, Stage, is_marked};
use ministry_types::limits::{BLOCK_BYTES, CHUNK_BYTES};
use ministry_types::mutant;
use ministry_wire::data::cold::ColdOrder;
use ministry_wire::data::{DataAction, DataError, DataOutcome, DataRequest, SnapshotAction};
use tokio::time::{Instant, timeout_at};

use super::ColdData;
use super::errands::Errand;
use super::master::{Master, waiting};
use super::units::UnitId;
use crate::disk::local::Local;
use crate::recovery::on_demand::written_ranges;
use crate::replication::range_locks::{Place, claim};

/// How long a write waits for its minister. It holds memory that other writes need.
const WRITE_PATIENCE: Duration = Duration::from_millis(100);
/// Chunks of its object that one search looks at, and chunks of the file among which it finds them.
const SEARCHED_CHUNKS_MAX: usize = 32;
const PASSED_CHUNKS_MAX: usize = 8192;

/// What a request must know of the records. It holds while the request has its turn.
#[derive(Default)]
pub struct Passage {
    /// The records of its chunks that answer for their segments, in order.
    pub(super) cold: Vec<Segment>,
    /// The units that a read needs.
    pub(super) units: BTreeMap<UnitId, Bytes>,
    /// These records tell nothing about the object from this offset on.
    pub(super) horizon: Option<u64>,
}

impl Passage {
    /// Returns whether the disk has all that a read or a search needs.
    pub fn is_hot(&self) -> bool {
        self.cold.is_empty() && self.horizon.is_none()
    }

    /// Returns the first cold byte from an offset on. A hole there is no data, so it must not be saved for a snapshot.
    pub fn hot_until(&self, offset: u64) -> u64 {
        let starts = self.cold.iter().map(|segment| segment.bytes.start);
        starts.filter(|start| *start >= offset).chain(self.horizon).min().unwrap_or(u64::MAX)
    }

    /// Makes the reply to a change count the cold segments of its chunk: from their records, and not from the disk.
    pub async fn count(
        &self,
        local: &Local,
        request: &DataRequest,
        outcome: DataOutcome,
    ) -> Result<DataOutcome, DataError> {
        let (DataOutcome::Written { allocated_bytes }, false) =
            (&outcome, self.cold.is_empty() || mutant!("allocation-omits-cold-bytes"))
        else {
            return Ok(outcome);
        };
        let segments = self.cold.iter().map(|segment| segment.bytes.clone()).collect();
        let unreleased = local.allocated_in(request.object(), segments).await?;
        let cold: u64 = self.cold.iter().map(|of| of.allocated(request.truncate_sequence())).sum();
        Ok(DataOutcome::Written {
            allocated_bytes: allocated_bytes.saturating_sub(unreleased) + cold,
        })
    }
}

/// How a request uses its bytes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Use {
    Read,
    Search,
    Write,
}

impl ColdData {
    /// Returns whether the file of a request can have records. The marks of a snapshot can be from before the file was marked.
    pub fn concerns(&self, request: &DataRequest) -> bool {
        is_marked(request.truncate_sequence())
            || (is_of_snapshot(request)
                && (self.environment.tiers)().were_used()
                && !mutant!("early-snapshot-passes-the-gate"))
    }

    /// Returns when a request may go on, and has its place again. This node is its master since this epoch.
    pub async fn admit(
        self: &Arc<Self>,
        (request, payload): (&DataRequest, usize),
        since: Epoch,
        place: &mut Option<Place>,
        until: Instant,
    ) -> Result<Passage, DataError> {
        let master = self.master(request.object(), since);
        let (Some((usage, bytes)), Some(claim)) =
            (use_of(request, payload), claim(request, payload))
        else {
            return Ok(Passage::default());
        };
        loop {
            let errands = match master.check(request, usage, bytes.clone())? {
                Ok(passage) => return Ok(passage),
                Err(errands) => errands,
            };
            *place = None;
            let begun = errands.iter().map(|errand| master.begin(*errand));
            for (errand, begun) in errands.iter().zip(begun.collect::<Result<Vec<_>, _>>()?) {
                let (patience, text) = match errand.uses_tier() {
                    true => (Duration::ZERO, "the data is being fetched from its tier"),
                    false => (WRITE_PATIENCE, "the minister of the file has not answered yet"),
                };
                // A request that waits takes a slot of its connection, which hot files need too.
                let seat = errand.uses_tier().then(|| self.waiting.try_acquire());
                let is_patient = usage != Use::Write && !matches!(seat, Some(Err(_)));
                let until = if is_patient { until } else { until.min(Instant::now() + patience) };
                let ended = begun.ended(until).await.unwrap_or_else(|| Err(waiting(text)));
                if ended.is_err() && usage == Use::Read && !is_of_snapshot(request) {
                    master.check_uncut(request.truncate_sequence()).await?;
                }
                ended?;
            }
            master.check_serves()?;
            let entered = master.replication().ranges.enter(master.object, claim.clone())?;
            if Instant::now() >= until
                || timeout_at(until, place.insert(entered).granted()).await.is_err()
            {
                return Err(waiting("an earlier request for the same bytes is not complete yet"));
            }
        }
    }
}

fn is_of_snapshot(request: &DataRequest) -> bool {
    matches!(
        request.action,
        DataAction::Snapshot(SnapshotAction::Read { .. } | SnapshotAction::Seek { .. })
    )
}

/// `None`: the request ignores records. So cuts and purges wait for nothing.
fn use_of(request: &DataRequest, payload: usize) -> Option<(Use, Range<u64>)> {
    match request.action {
        DataAction::Read { offset, length }
        | DataAction::Snapshot(SnapshotAction::Read { offset, length, .. }) => {
            Some((Use::Read, offset..offset + u64::from(length)))
        }
        DataAction::Seek { offset, end, .. } => Some((Use::Search, offset..end)),
        DataAction::Snapshot(SnapshotAction::Seek { ref bytes, .. }) => {
            Some((Use::Search, bytes.clone()))
        }
        ref action => {
            let written = written_ranges(action, payload);
            Some((Use::Write, written.first()?.start..written.last()?.end))
        }
    }
}

/// The inner error has what must be done first.
type Checked<T> = Result<Result<T, Vec<Errand>>, DataError>;

impl Master {
    /// Ends a waiting read after a cut, which passes the gate unseen. The kernel of the cutting program can be waiting for it.
    async fn check_uncut(&self, sequence: u64) -> Result<(), DataError> {
        let current = self.replication().local.position(self.object, 0).await?.0;
        (current <= sequence).then_some(()).ok_or(DataError::StaleTruncate { current })
    }

    /// Returns the records of the chunks that a request uses, and the horizon.
    fn look_up(
        &self,
        usage: Use,
        bytes: &Range<u64>,
        sequence: u64,
    ) -> Checked<(Vec<Segment>, Option<u64>)> {
        let mut all = bytes.start / CHUNK_BYTES..bytes.end.div_ceil(CHUNK_BYTES);
        let known = |chunk| self.known(chunk, sequence).ok_or(Errand::Load { chunk, sequence });
        let first = match known(all.start) {
            Ok(first) => first,
            Err(load) => return Ok(Err(vec![load])),
        };
        if first.segments.is_empty() && first.next.is_none() {
            return Ok(Ok(Default::default()));
        }
        if usage != Use::Search {
            self.check_has(bytes.start)?;
            if all.end > all.start + 1 {
                return Err(DataError::Invalid("the request exceeds its chunk".to_owned()));
            }
            return Ok(Ok((first.segments.clone(), first.next)));
        }
        let (mut segments, mut loads) = (Vec::new(), Vec::new());
        let passed = all.by_ref().take(PASSED_CHUNKS_MAX);
        for chunk in passed.filter(|chunk| self.has(chunk * CHUNK_BYTES)).take(SEARCHED_CHUNKS_MAX)
        {
            match known(chunk) {
                Ok(found) => segments.extend_from_slice(&found.segments),
                Err(load) => loads.push(load),
            }
        }
        let horizon = all.next().map(|chunk| chunk * CHUNK_BYTES);
        Ok(if loads.is_empty() { Ok((segments, horizon)) } else { Err(loads) })
    }

    fn check(&self, request: &DataRequest, usage: Use, bytes: Range<u64>) -> Checked<Passage> {
        let sequence = request.truncate_sequence();
        let (segments, horizon) = match self.look_up(usage, &bytes, sequence)? {
            Ok(found) => found,
            Err(loads) => return Ok(Err(loads)),
        };
        let touched = || {
            segments.iter().filter(|of| of.bytes.start < bytes.end && bytes.start < of.bytes.end)
        };
        // The object may lack the cut, and so would accept the request.
        let current = touched().map(Segment::last_cut).max().unwrap_or(0);
        if sequence < current && !is_of_snapshot(request) {
            return Err(DataError::StaleTruncate { current });
        }
        let cold = segments.iter().filter(|of| of.answers(sequence)).cloned().collect();
        let (mut passage, mut errands) =
            (Passage { cold, horizon, ..Passage::default() }, Vec::new());
        for segment in touched() {
            let (start, id) = (segment.bytes.start, segment.id);
            match usage {
                Use::Write
                    if segment.stage == Stage::Copying
                        && !mutant!("write-ignores-a-copying-segment") =>
                {
                    errands.push(Errand::Abandon { start, id })
                }
                Use::Write if segment.is_in_tier() => {
                    errands.push(Errand::Order { start, order: ColdOrder::Thaw(id) });
                }
                Use::Read if segment.answers(sequence) => {
                    for unit in units_of(segment, &bytes, sequence) {
                        match self.cold.units.get((id, unit)) {
                            Some(blocks) => _ = passage.units.insert((id, unit), blocks),
                            None => errands.push(Errand::Fetch { start, id, unit }),
                        }
                    }
                }
                _ => {}
            }
        }
        Ok(if errands.is_empty() { Ok(passage) } else { Err(errands) })
    }
}

/// Returns the units of a piece that have any of these bytes.
fn units_of(segment: &Segment, bytes: &Range<u64>, sequence: u64) -> Range<u64> {
    let (start, end) = (bytes.start.max(segment.bytes.start), bytes.end.min(segment.end(sequence)));
    let ranks = [start, end.next_multiple_of(BLOCK_BYTES as u64)]
        .map(|offset| segment.content.rank(segment.block_of(offset)));
    if start < end && ranks[0] < ranks[1] {
        ranks[0] / UNIT_BLOCKS..ranks[1].div_ceil(UNIT_BLOCKS)
    } else {
        0..0
    }
}
