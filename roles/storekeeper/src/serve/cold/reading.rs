//! Answers reads and searches that meet cold segments. Those come from their records, and the bytes between from the disk.

use std::ops::Range;

use bytes::Bytes;
use ministry_cold::UNIT_BLOCKS;
use ministry_types::cold::Segment;
use ministry_types::limits::BLOCK_BYTES;
use ministry_wire::data::{
    DataAction, DataError, DataOutcome, DataRequest, SnapshotAction, checksums,
};

use super::gate::Passage;
use crate::serve::reads;
use crate::serve::shadows::Blocks;

const BLOCK: u64 = BLOCK_BYTES as u64;

type Answered = Result<(DataOutcome, Bytes), DataError>;

/// Answers a read or a search of a file or its snapshot. The request has its turn.
pub async fn answer(of: Blocks<'_>, passage: &Passage) -> Answered {
    if passage.is_hot() { from_disk(of).await } else { Box::pin(mixed(of, passage)).await }
}

async fn from_disk(of: Blocks<'_>) -> Answered {
    match &of.request.action {
        DataAction::Snapshot(action) => Box::pin(of.answer(action)).await,
        _ => reads::answer(of.recovery, of.request, of.since).await,
    }
}

/// Makes the same request for other bytes.
async fn hot_part(of: Blocks<'_>, part: Range<u64>) -> Answered {
    let mut request = of.request.clone();
    match &mut request.action {
        DataAction::Read { offset, length }
        | DataAction::Snapshot(SnapshotAction::Read { offset, length, .. }) => {
            (*offset, *length) = (part.start, (part.end - part.start) as u32);
        }
        DataAction::Seek { offset, end, .. } => (*offset, *end) = (part.start, part.end),
        DataAction::Snapshot(SnapshotAction::Seek { bytes, .. }) => *bytes = part,
        _ => unreachable!("only reads and searches have parts"),
    }
    from_disk(Blocks { request: &request, ..of }).await
}

async fn mixed(of: Blocks<'_>, passage: &Passage) -> Answered {
    if !matches!(of.request.action, DataAction::Snapshot(_)) {
        // Only the object knows of a newer cut or a purge, if no request has brought it to the gate.
        let action = DataAction::Read { offset: 0, length: 0 };
        from_disk(Blocks { request: &DataRequest { action, ..of.request.clone() }, ..of }).await?;
    }
    match of.request.action {
        DataAction::Read { offset, length }
        | DataAction::Snapshot(SnapshotAction::Read { offset, length, .. }) => {
            read(of, passage, offset..offset + u64::from(length)).await
        }
        DataAction::Seek { offset, end, hole, .. } => search(of, passage, offset..end, hole).await,
        DataAction::Snapshot(SnapshotAction::Seek { ref bytes, hole, .. }) => {
            search(of, passage, bytes.clone(), hole).await
        }
        _ => unreachable!("the gate has records only for reads, searches and writes"),
    }
}

/// Splits a range at the ends of the cold segments.
fn parts(passage: &Passage, bytes: Range<u64>) -> Vec<(Range<u64>, Option<&Segment>)> {
    let (mut parts, mut at) = (Vec::new(), bytes.start);
    for segment in &passage.cold {
        let [start, end] =
            [segment.bytes.start, segment.bytes.end].map(|edge| edge.clamp(at, bytes.end));
        parts.extend([(at..start, None), (start..end, Some(segment))]);
        at = end;
    }
    parts.push((at..bytes.end, None));
    parts.retain(|(part, _)| !part.is_empty());
    parts
}

/// Returns the first of these bytes in each block.
fn blocks(bytes: Range<u64>) -> impl Iterator<Item = u64> {
    (bytes.start / BLOCK..bytes.end.div_ceil(BLOCK))
        .map(move |block| bytes.start.max(block * BLOCK))
}

async fn read(of: Blocks<'_>, passage: &Passage, bytes: Range<u64>) -> Answered {
    let sequence = of.request.truncate_sequence();
    let mut data = Vec::with_capacity((bytes.end - bytes.start) as usize);
    for (part, segment) in parts(passage, bytes.clone()) {
        let Some(segment) = segment else {
            data.extend_from_slice(&hot_part(of, part).await?.1);
            continue;
        };
        let end = segment.end(sequence).min(part.end);
        for at in blocks(part.start..end).filter(|at| *at < end && segment.has_data(*at, sequence))
        {
            let rank = segment.content.rank(segment.block_of(at));
            let unit = &passage.units[&(segment.id, rank / UNIT_BLOCKS)];
            let (first, length) =
                (rank % UNIT_BLOCKS * BLOCK + at % BLOCK, (BLOCK - at % BLOCK).min(end - at));
            data.resize((at - bytes.start) as usize, 0);
            data.extend_from_slice(&unit[first as usize..][..length as usize]);
        }
        data.resize((part.end - bytes.start) as usize, 0);
    }
    Ok((DataOutcome::Data { checksums: checksums(bytes.start, &data) }, data.into()))
}

async fn search(of: Blocks<'_>, passage: &Passage, bytes: Range<u64>, hole: bool) -> Answered {
    let (sequence, end) =
        (of.request.truncate_sequence(), bytes.end.min(passage.horizon.unwrap_or(u64::MAX)));
    let searched = |at, found| Ok((DataOutcome::Searched { at, found }, Bytes::new()));
    for (part, segment) in parts(passage, bytes.start..end) {
        if let Some(segment) = segment {
            if let Some(at) = blocks(part).find(|at| segment.has_data(*at, sequence) != hole) {
                return searched(at, true);
            }
            continue;
        }
        let answer = hot_part(of, part.clone()).await?;
        if answer.0 != (DataOutcome::Searched { at: part.end, found: false }) {
            return Ok(answer);
        }
    }
    searched(end, false)
}
