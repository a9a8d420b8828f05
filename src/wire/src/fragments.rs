//! Service `Fragments`: the files in which nodes hold the fragments of coded pieces.
//!
//! It has its own connections, so that its large messages delay no ping.

use bytes::Bytes;
use ministry_types::cold::{HolderRoom, SegmentId};
use serde::{Deserialize, Serialize};

/// The most bytes in one message.
pub const PART_BYTES_MAX: u64 = 2 << 20;

/// A piece, and the serial number of one of its fragments.
pub type FragmentName = (SegmentId, u32);

/// Why a holder has not done a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum FragmentError {
    /// It lacks the fragment, or has a damaged one.
    Missing,
    /// It may work later.
    Unavailable(String),
}

/// Requests of nodes to a holder.
#[tarpc::service]
pub trait Fragments {
    /// Writes a part of a new fragment. The last part makes all durable.
    async fn write(
        name: FragmentName,
        offset: u64,
        bytes: Bytes,
        is_last: bool,
    ) -> Result<(), FragmentError>;

    /// Returns stored bytes, as far as the fragment has them. The caller verifies them.
    async fn read(name: FragmentName, offset: u64, length: u64) -> Result<Bytes, FragmentError>;

    /// Verifies the checksums of a part of a fragment.
    async fn verify(name: FragmentName, offset: u64, length: u64) -> Result<(), FragmentError>;

    /// Deletes a fragment durably, if it exists.
    async fn delete(name: FragmentName) -> Result<(), FragmentError>;

    /// Returns the space that new fragments may use.
    async fn room() -> Result<HolderRoom, FragmentError>;
}
