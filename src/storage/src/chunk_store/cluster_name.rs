//! The cluster that a store belongs to. Inode numbers repeat between clusters, so the objects and tombstones of another one
//! would pass for those of this one.
//!
//! # Failure modes
//!
//! A store of an old release, and one whose file is damaged, has no name. Any node can open it then.

use std::path::Path;

use ministry_types::ClusterId;

use super::record_log::{self, RECORD_BYTES, Record};
use super::{ChunkError, ChunkStore};

const PATH: &str = "cluster";
const KIND: u32 = 0x636c_7573;

fn name_in(bytes: &[u8]) -> Option<ClusterId> {
    let [low, high, _] = record_log::decode(KIND, bytes.get(RECORD_BYTES..)?.first_chunk()?)?;
    Some(ClusterId((u128::from(high) << 64 | u128::from(low)).to_le_bytes()))
}

fn record_of(cluster: ClusterId) -> Record {
    let number = u128::from_le_bytes(cluster.0);
    [number as u64, (number >> 64) as u64, 0]
}

/// Returns the cluster that the store in this folder names, if any. Changes nothing.
pub fn read_cluster(chunks: &Path) -> Option<ClusterId> {
    name_in(&std::fs::read(chunks.join(PATH)).ok()?)
}

impl ChunkStore {
    /// Records the cluster of this store durably, unless it names one.
    pub fn name_cluster(&self, cluster: ClusterId) -> Result<(), ChunkError> {
        self.watched(|| match self.cluster() {
            Some(_) => Ok(()),
            None => record_log::replace(&*self.disk, PATH, KIND, &[record_of(cluster)]).map(drop),
        })
    }

    /// Returns the cluster that this store names, if any.
    pub fn cluster(&self) -> Option<ClusterId> {
        let mut bytes = Vec::new();
        self.disk.open(PATH, false).ok()??.read_into(&mut bytes, 0, 2 * RECORD_BYTES).ok()?;
        name_in(&bytes)
    }
}
