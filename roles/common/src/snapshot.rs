//! Converts records of the state store into blocks of a snapshot, and back.
//!
//! Both state machines use it. A block is a postcard list of (key, value), so that the receiver
//! needs memory for one block only. The `raft` crate adds header and checksums.

use std::ops::ControlFlow;

use bytes::Bytes;
use ministry_raft::{Blocks, StateError};
use ministry_types::encoding;
use ministry_types::format::FeatureLevel;
use ministry_types::kv::{Batch, Kv, KvError, KvRead};
use ministry_types::limits::SNAPSHOT_BLOCK_BYTES;

/// A key and its value.
pub type Record = (Vec<u8>, Vec<u8>);

/// Upper bound of the encoded lengths of a record.
const RECORD_OVERHEAD: usize = 16;

/// Converts an error of the state store.
pub fn kv_failed(error: KvError) -> StateError {
    StateError(error.to_string())
}

/// Fails if this version does not have the rules of the level.
pub fn check_level(level: FeatureLevel, max: FeatureLevel) -> Result<(), StateError> {
    level.check(max).map_err(|error| StateError(error.to_string()))
}

/// Less than a block may have, because heartbeats wait behind each one on a slow link.
const BLOCK_BYTES: usize = SNAPSHOT_BLOCK_BYTES / 4;

/// Reads the records from `from` to `to` of a fixed view, block by block.
pub fn blocks(view: Box<dyn KvRead + Send>, from: Vec<u8>, to: Vec<u8>) -> Blocks {
    blocks_of(BLOCK_BYTES, view, from, to)
}

/// The same for a digest. That covers the borders between the blocks, so all releases must cut at one size.
pub fn digest_blocks(view: Box<dyn KvRead + Send>, from: Vec<u8>, to: Vec<u8>) -> Blocks {
    blocks_of(SNAPSHOT_BLOCK_BYTES, view, from, to)
}

fn blocks_of(max: usize, view: Box<dyn KvRead + Send>, from: Vec<u8>, to: Vec<u8>) -> Blocks {
    let mut next = Some(from);
    Box::new(std::iter::from_fn(move || {
        let from = next.take()?;
        match one_block(max, &*view, &from, &to) {
            Ok((records, _)) if records.is_empty() => None,
            Ok((records, rest)) => {
                next = rest;
                let bytes = postcard::to_vec(&records).expect("plain data always encodes");
                Some(Ok(Bytes::from(bytes)))
            }
            Err(error) => Some(Err(error)),
        }
    }))
}

/// Returns the records of one block, and the key at which the next one starts.
fn one_block(
    max: usize,
    view: &dyn KvRead,
    from: &[u8],
    to: &[u8],
) -> Result<(Vec<Record>, Option<Vec<u8>>), StateError> {
    let mut records: Vec<Record> = Vec::new();
    let mut rest = None;
    let mut size = RECORD_OVERHEAD;
    view.scan(from, to, &mut |key, value| {
        size += key.len() + value.len() + RECORD_OVERHEAD;
        if size > max && !records.is_empty() {
            rest = Some(key.to_vec());
            return ControlFlow::Break(());
        }
        records.push((key.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    })
    .map_err(kv_failed)?;
    Ok((records, rest))
}

/// Replaces the records from `from` to `to` with those of the blocks. `last` is written at the end:
/// while it is absent, the state is incomplete.
pub fn install(
    kv: &dyn Kv,
    from: Vec<u8>,
    to: Vec<u8>,
    blocks: Blocks,
    last: Record,
) -> Result<(), StateError> {
    let mut batch = Batch::default();
    batch.delete_range(from.clone(), to.clone());
    kv.write(batch).map_err(kv_failed)?;
    for block in blocks {
        let records: Vec<Record> = encoding::decode_first(&block?)
            .map_err(|error| StateError(format!("a snapshot cannot be decoded: {error}")))?;
        let mut batch = Batch::default();
        for (key, value) in records {
            if key < from || key >= to {
                return Err(StateError("a snapshot has records of another group".to_owned()));
            }
            if key != last.0 {
                batch.put(key, value);
            }
        }
        kv.write(batch).map_err(kv_failed)?;
    }
    let mut batch = Batch::default();
    batch.put(last.0, last.1);
    kv.write(batch).map_err(kv_failed)
}

#[cfg(test)]
mod tests {
    use ministry_types::kv::MemoryKv;

    use super::*;

    #[test]
    fn a_digest_cuts_the_state_as_all_releases_do() {
        let (kv, mut batch) = (MemoryKv::default(), Batch::default());
        (0..200).for_each(|key| batch.put(vec![key], vec![0; 10_000]));
        kv.write(batch).unwrap();
        let records = |block: Result<Bytes, _>| {
            postcard::from_bytes::<Vec<Record>>(&block.unwrap()).unwrap().len()
        };
        let blocks = digest_blocks(kv.view_for_snapshot(), vec![0], vec![255]);
        assert_eq!(Vec::from_iter(blocks.map(records)), [104, 96]);
    }
}
