//! Converts the states that release 880a9c3 has stored. Its log entries stay: the state machines still apply them.
//!
//! # Invariants
//!
//! Converting a state and applying an old entry commute, so members that stopped at different entries become equal.
//! Each record shows whether it is converted, so the work can be interrupted anywhere and repeated.

use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::Bytes;
use ministry_namespace::Namespace;
use ministry_raft::{RocksLog, SnapshotSpool, StateError, StateMachine};
use ministry_types::kv::{Batch, Kv, KvRead, MemoryKv};
use ministry_types::{GroupId, InodeId, encoding};

use crate::government::{Government, GovernmentMachine};
use crate::ministry::NamespaceMachine;
use crate::snapshot::{Record, kv_failed};

const RECORDS_AT_ONCE: usize = 256;
/// From here on, the number of an inode names another pool.
const INODES_END: InodeId = InodeId(1 << 49);

fn failed(error: impl ToString) -> StateError {
    StateError(error.to_string())
}

/// Returns a record in today's format. `None`: it has that format.
fn convert_record(key: &[u8], value: &[u8]) -> Result<Option<Vec<u8>>, StateError> {
    let Some((group, [tag, ..])) = key.split_first_chunk() else {
        return Err(failed(format!("the key {key:02x?} is too short")));
    };
    match GroupId(u64::from_be_bytes(*group)).ministry() {
        Some(id) => Namespace::new(id.0, id).convert_record(key, value).map_err(failed),
        None => Government::convert_record(*tag, value),
    }
}

/// Passes the records that change to `take`, in today's format.
fn each_converted(
    state: &dyn KvRead,
    mut take: impl FnMut(&[u8], Vec<u8>) -> Result<(), StateError>,
) -> Result<(), StateError> {
    let mut result = Ok(());
    let mut visit = |key: &[u8], value: &[u8]| {
        result =
            convert_record(key, value).and_then(|new| new.map_or(Ok(()), |new| take(key, new)));
        if result.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    };
    state.scan(&[], &[0xff], &mut visit).map_err(kv_failed)?;
    result
}

/// Fails if these stores cannot be converted. Writes no record.
pub fn check(state: &dyn Kv, log: &RocksLog, spool: &dyn SnapshotSpool) -> Result<(), StateError> {
    let mut records = Batch::default();
    each_converted(&*state.view_for_snapshot(), |key, value| {
        if key.starts_with(&GroupId::CLUSTER.0.to_be_bytes()) {
            records.put(key.to_vec(), value);
        }
        Ok(())
    })?;
    let copy: Arc<dyn Kv> = Arc::new(MemoryKv::default());
    copy.write(records).map_err(kv_failed)?;
    install_snapshot(&copy, spool, GroupId::CLUSTER)?;
    let machine = GovernmentMachine::open(copy)?;
    let after = machine.applied()?.position.map(|position| position.index);
    log.replay(GroupId::CLUSTER, after, &mut |batch| machine.apply(batch).map(drop))
        .map_err(failed)?;
    for (id, ministry) in machine.government().ministries() {
        if ministry.ranges.iter().any(|(_, end)| *end > INODES_END) {
            return Err(failed(format!(
                "ministry {id} has inode numbers from 2^49 on: copy the files through a mount of \
                 the old version into a new cluster"
            )));
        }
    }
    Ok(())
}

/// Converts the records of all groups in place. Durable on return.
pub fn convert_state(state: &dyn Kv) -> Result<(), StateError> {
    let mut batch = Batch::default();
    each_converted(&*state.view_for_snapshot(), |key, value| {
        batch.put(key.to_vec(), value);
        if batch.steps.len() >= RECORDS_AT_ONCE {
            state.write(std::mem::take(&mut batch)).map_err(kv_failed)?;
        }
        Ok(())
    })?;
    state.write(batch).and_then(|()| state.flush()).map_err(kv_failed)
}

/// Installs the marked snapshot of a group, if there is one, into a converted state. Durable on return. The mark stays.
pub fn install_snapshot(
    state: &Arc<dyn Kv>,
    spool: &dyn SnapshotSpool,
    group: GroupId,
) -> Result<(), StateError> {
    let Some(snapshot) = spool.marked(group).map_err(failed)? else { return Ok(()) };
    let machine: Box<dyn StateMachine> = match group.ministry() {
        Some(id) => Box::new(NamespaceMachine::open(id, Arc::clone(state))?),
        None => Box::new(GovernmentMachine::open(Arc::clone(state))?),
    };
    let blocks = snapshot.blocks.map(|block| convert_block(&block?));
    machine.install(snapshot.applied, Box::new(blocks))?;
    machine.flush()
}

fn convert_block(block: &[u8]) -> Result<Bytes, StateError> {
    let mut records: Vec<Record> = encoding::decode_first(block).map_err(failed)?;
    for (key, value) in &mut records {
        if let Some(converted) = convert_record(key, value)? {
            *value = converted;
        }
    }
    postcard::to_vec(&records).map(Bytes::from).map_err(failed)
}
