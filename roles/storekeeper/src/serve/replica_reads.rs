//! Slaves answer reads, so that a large read uses the disks and links of all members.
//!
//! A slave does not know whether it is still in sync. So it asks the master for each read, with a small message,
//! as in CRAQ (Terrace and Freedman, USENIX ATC 2009). The master treats the question as a read without data: it
//! waits for earlier changes of the bytes, and needs its loans.
//!
//! # Invariants
//!
//! The reply has every change that was complete when the request arrived. A slave makes no truncation for a read,
//! because only the master orders changes.
//!
//! # Failure modes
//!
//! After any error, the client asks the master. A slave reports a damaged block to the master, which repairs it.

use std::sync::Arc;

use bytes::Bytes;
use ministry_transport::data_stream::ANSWER_WITHIN;
use ministry_types::Incarnation;
use ministry_types::cold::is_marked;
use ministry_wire::data::{DataAction, DataError, DataOutcome, DataRequest};
use ministry_wire::hello::PeerIdentity;

use crate::recovery::{Recovery, recount, scrub};
use crate::replication::Replication;

/// Answers a read as a slave.
pub(super) async fn read(
    replication: &Replication,
    request: &DataRequest,
    offset: u64,
    length: u32,
) -> Result<(DataOutcome, Bytes), DataError> {
    let current = request.truncate_sequence();
    // A release can make a hole here after the master has vouched for the bytes.
    if is_marked(current) {
        return Err(DataError::StaleTruncate { current });
    }
    let (map, before) = (replication.view.map(), replication.view.standing(request.pg));
    let master =
        map.pgs.get(request.pg).and_then(|group| Some((group.master, map.address(group.master)?)));
    let (master, address) = master
        .filter(|_| before.is_in_sync)
        .ok_or(DataError::WrongEpoch { current: before.epoch })?;
    let ask = async |is_damaged| {
        let action = DataAction::Vouch { offset, length, is_damaged };
        let question = DataRequest { action, change: None, forwarded: None, ..request.clone() };
        let vouched =
            replication.streams.request(master, address, question, Bytes::new(), ANSWER_WITHIN);
        vouched.await.map_err(|error| DataError::Waiting(error.to_string()))?.0.result
    };
    ask(false).await?;
    let found = replication.local.read_replica(request, offset, length).await;
    if let Err(DataError::Damaged { .. }) = found {
        ask(true).await?;
    }
    let found = found?;
    // A node that has left the group may have removed the object.
    let after = replication.view.standing(request.pg);
    if after == before { Ok(found) } else { Err(DataError::WrongEpoch { current: after.epoch }) }
}

/// Answers the question of a slave. The request has its turn, and the caller confirms the loans afterwards.
pub(super) fn vouch(
    recovery: &Arc<Recovery>,
    peer: &PeerIdentity,
    request: &DataRequest,
) -> Result<DataOutcome, DataError> {
    let replication = &recovery.replication;
    let map = replication.view.map();
    let process = peer.node().and_then(|node| map.pgs.get(request.pg)?.in_sync.get(&node));
    if process != Some(&Incarnation(request.source.incarnation)) {
        return Err(DataError::WrongEpoch { current: replication.view.standing(request.pg).epoch });
    }
    if replication.changes.has_given_up_of(request.object()) {
        return Err(DataError::Waiting("a change is not complete at all members yet".to_owned()));
    }
    if let DataAction::Vouch { offset, length, is_damaged } = request.action {
        let bytes = offset..offset + u64::from(length);
        recount::before_read(recovery, request.object(), bytes.clone())?;
        if is_damaged {
            scrub::repair(recovery, request.object(), bytes);
        }
    }
    Ok(DataOutcome::Done)
}
