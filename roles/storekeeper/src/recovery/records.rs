//! Asks the members which bytes of an object have changed, to find out whose copy of them counts.
//!
//! A member that returns to a master without slaves gets the bytes that it has missed on that master's word. Its copy of them
//! is no second voice. So where an absent member has missed nothing, these two cannot outvote it.
//!
//! # Failure modes
//!
//! Only a member that has been in sync since another one left knows what that one has missed. Without it, all dirty bytes count
//! as missed.

use std::ops::Range;

use bytes::Bytes;
use ministry_types::regions::join_ranges;
use ministry_types::{Epoch, NodeId, ObjectId, encoding};
use ministry_wire::data::{DataAction, DataOutcome, DataRequest};

use super::Recovery;
use super::copies::Copies;
use super::failure::Failure;
use crate::replication::Replication;
use crate::replication::forwarding::{Delivery, deliver};

/// Byte ranges in order that do not touch.
pub(super) type Ranges = Vec<Range<u64>>;

/// Returns the bytes of `ranges` that are in none of `gaps`.
pub(super) fn without(ranges: &[Range<u64>], gaps: &[Range<u64>]) -> Ranges {
    let mut rest = Vec::new();
    for range in ranges {
        let mut start = range.start;
        for gap in gaps.iter().filter(|gap| gap.start < range.end && range.start < gap.end) {
            rest.push(start..gap.start);
            start = gap.end;
        }
        rest.push(start..range.end);
    }
    rest.retain(|range| !range.is_empty());
    rest
}

/// Answers [`DataAction::Dirty`] and [`DataAction::Missed`].
pub fn answer(recovery: &Recovery, request: &DataRequest) -> (DataOutcome, Bytes) {
    let ranges = read(recovery, request.object(), &request.action);
    (DataOutcome::Done, postcard::to_vec(&ranges).expect("plain data always encodes").into())
}

fn read(recovery: &Recovery, object: ObjectId, action: &DataAction) -> Ranges {
    let Replication { view, local, dirty, changes, .. } = &*recovery.replication;
    let start = local.history().1;
    match action {
        DataAction::Dirty(bytes) => dirty.within(changes, object, bytes),
        DataAction::Missed { bytes, left: Some(left) } => {
            // If all members were restarted, this node's own data may differ too.
            let were_equal = recovery.tenures.began_before(view.group_of(object), *left);
            dirty.since(changes, *left, (!were_equal).then_some(start), object, bytes)
        }
        DataAction::Missed { bytes, left: None } => dirty.doubtful(changes, start, object, bytes),
        _ => unreachable!("no other request asks for a record"),
    }
}

/// Asks a member that is in sync or returns. If it gives no record, all these bytes count.
async fn ask(
    copies: Copies<'_>,
    node: NodeId,
    action: DataAction,
    bytes: &Range<u64>,
) -> Result<Ranges, Failure> {
    let Copies { recovery, since, object } = copies;
    let mut ranges = if node == copies.me() {
        read(recovery, object, &action)
    } else {
        let delivery = Delivery { replication: &recovery.replication, node, since, number: 0 };
        let request = DataRequest::new(copies.pg(), object, since, action);
        let reply = deliver(&delivery, request, &Bytes::new(), |_| {}).await;
        let reply = reply.map_err(|error| Failure::at(node, error))?;
        if reply.is_none() {
            copies.ensure_present(node)?;
        }
        let ranges = reply.and_then(|(_, payload)| encoding::decode_first(&payload).ok());
        ranges.unwrap_or_else(|| vec![bytes.clone()])
    };
    join_ranges(&mut ranges);
    Ok(ranges)
}

/// Returns those of these bytes that are dirty at an in-sync member, or at `returning`. All are asked, because a disk that
/// has lost a write may have lost its record too.
pub(super) async fn dirty(
    copies: Copies<'_>,
    returning: Option<NodeId>,
    bytes: &Range<u64>,
) -> Result<Ranges, Failure> {
    let mut ranges = Vec::new();
    for node in copies.in_sync().into_iter().chain(returning) {
        ranges.extend(ask(copies, node, DataAction::Dirty(bytes.clone()), bytes).await?);
        join_ranges(&mut ranges);
        if ranges.first() == Some(bytes) {
            break;
        }
    }
    Ok(ranges)
}

/// Returns the members that have been in sync since this one left, and the epoch in which it did.
pub(super) fn witnesses(copies: Copies<'_>, node: NodeId) -> Option<(Vec<NodeId>, Epoch)> {
    let map = copies.recovery.replication.view.map();
    let absence = map.pgs.get(copies.pg())?.away.get(&node)?;
    let left = (copies.recovery.departures)(copies.pg(), node)?;
    Some((absence.witnesses.iter().copied().collect(), left))
}

/// Returns those of these bytes that have not changed since a member left, as far as a witness knows.
pub(super) async fn unchanged_since(
    copies: Copies<'_>,
    node: NodeId,
    bytes: &Range<u64>,
) -> Result<Ranges, Failure> {
    let Some((witnesses, left)) = witnesses(copies, node) else { return Ok(Vec::new()) };
    let nearest = witnesses.into_iter().min_by_key(|witness| *witness != copies.me());
    let Some(witness) = nearest else { return Ok(Vec::new()) };
    let action = DataAction::Missed { bytes: bytes.clone(), left: Some(left) };
    Ok(without(std::slice::from_ref(bytes), &ask(copies, witness, action, bytes).await?))
}

/// Returns the ranges without what a returning member has lost, or was writing when it left.
pub(super) async fn without_doubts(
    copies: Copies<'_>,
    node: NodeId,
    ranges: Ranges,
) -> Result<Ranges, Failure> {
    let Some((first, last)) = ranges.first().zip(ranges.last()) else { return Ok(ranges) };
    let bytes = first.start..last.end;
    let action = DataAction::Missed { bytes: bytes.clone(), left: None };
    Ok(without(&ranges, &ask(copies, node, action, &bytes).await?))
}

/// Returns those of these bytes that have not changed since a member left, and that a slave may have on one disk's word.
/// The member has fewer than two witnesses. If it returns, its own record counts too: the disk of its witness may have gone
/// back to before a change that only these two have got.
pub(super) async fn unconfirmed(
    copies: Copies<'_>,
    node: NodeId,
    returns: bool,
    bytes: &Range<u64>,
) -> Result<Ranges, Failure> {
    let unchanged = unchanged_since(copies, node, bytes).await?;
    if unchanged.is_empty() {
        return Ok(unchanged);
    }
    let clean = without(&unchanged, &dirty(copies, returns.then_some(node), bytes).await?);
    Ok(without(&unchanged, &clean))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_cut_ranges() {
        let rest = without(&[0..10, 20..30, 40..50], &[2..3, 8..25, 40..60]);
        assert_eq!(rest, [0..2, 3..8, 25..30]);
    }
}
