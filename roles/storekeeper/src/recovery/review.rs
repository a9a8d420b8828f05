//! Asks a member that has left the in-sync set whether its store is still the same, and what it was writing.

use bytes::Bytes;
use ministry_types::limits::DATA_FRAME_BYTES_MAX;
use ministry_types::{Epoch, NodeId, PgId, UncertainRegions, encoding};
use ministry_wire::data::{DataAction, DataError, DataOutcome, Returning};

use super::copies::ask_of_group;
use crate::replication::Replication;
use crate::replication::missed::Missed;

/// Returns where a member may differ from what it had when it left. `None`: anywhere, because it is new, or its store was
/// replaced or has gone back in time.
pub(super) async fn of(
    replication: &Replication,
    since: Epoch,
    pg: PgId,
    node: NodeId,
) -> Result<Option<UncertainRegions>, DataError> {
    let ask = |action| ask_of_group(replication, since, pg, node, action);
    let left =
        replication.view.map().pgs.get(pg).and_then(|group| Some(group.away.get(&node)?.process));
    let Some(process) = left else { return Ok(None) };
    if let Some(generation) = replication.local.store_history().witnessed.remove(&process) {
        ask(DataAction::Witness { process, generation }).await?;
    }
    let Some((_, payload)) = ask(DataAction::Review).await? else { return Ok(None) };
    let Returning { processes, regions } = encoding::decode_first(&payload)
        .map_err(|error| DataError::Waiting(format!("node {}: {error}", node.short())))?;
    Ok(processes.contains(&process).then_some(regions))
}

/// Returns whether the process of a member that was in sync has stopped in order, so that it has all acknowledged changes.
pub(super) async fn was_closed(
    replication: &Replication,
    since: Epoch,
    pg: PgId,
    node: NodeId,
) -> Result<bool, DataError> {
    let left =
        replication.view.map().pgs.get(pg).and_then(|group| Some(group.away.get(&node)?.process));
    let reply = ask_of_group(replication, since, pg, node, DataAction::ClosedBy).await?;
    Ok(left.is_some() && reply.is_some_and(|(outcome, _)| outcome == DataOutcome::ClosedBy(left)))
}

/// Answers the question of a master where this node's data may differ.
pub async fn answer(
    replication: &Replication,
    pg: PgId,
) -> Result<(DataOutcome, Bytes), DataError> {
    let (mut processes, left) = replication.local.history();
    let (view, history) = (&replication.view, replication.local.store_history());
    processes.retain(|process| history.is_current(*process, []));
    let absence = view.map().pgs.get(pg).and_then(|group| Some(group.away.get(&view.me)?.process));
    if absence.is_some_and(|process| !history.is_current(process, [])) {
        replication.local.damage.note_went_back();
    }
    let is_known = |process| history.processes.iter().any(|(known, _)| *known == process);
    if absence.is_some_and(|process| !history.is_current(process, []) && !is_known(process)) {
        // They would refuse the writes of files that get these numbers later.
        replication.local.distrust_tombstones().await?;
    }
    let (mut regions, objects) = (left.clone(), replication.view.range(pg));
    regions.objects.retain(|(object, _)| objects.contains(*object));
    regions.objects.extend(replication.changes.doubts(pg, replication.view.standing(pg)));
    let encode = |returning: &Returning| {
        Bytes::from(postcard::to_vec(returning).expect("plain data always encodes"))
    };
    let mut answer = Returning { processes, regions };
    let mut payload = encode(&answer);
    if payload.len() > DATA_FRAME_BYTES_MAX {
        // With the processes, because a store without them loses its copies without a further proof.
        let mut coarse = Missed::default();
        let files = answer.regions.objects.drain(..).map(|(object, _)| object.inode.0);
        coarse.add_spans(files.map(|file| file..file.saturating_add(1)));
        coarse.add_spans(answer.regions.inodes.drain(..));
        answer.regions.inodes = coarse.spans().to_vec();
        payload = encode(&answer);
    }
    Ok((DataOutcome::Done, payload))
}
