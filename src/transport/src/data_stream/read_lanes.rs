//! Spreads the read-ahead of a file over several connections, because one task does all the encryption of each.

use std::time::Duration;

use bytes::Bytes;
use ministry_types::limits::DATA_REQUESTS_PER_STREAM_MAX;
use ministry_wire::data::{DATA_LANES, DataReply, DataRequest};
use tokio::time::timeout;

use super::{DataPeer, DataStreamError, lane_of};

/// Lanes to a node that only these reads use. They open on demand, and close when they are idle.
pub(super) const READ_LANES: usize = 6;
/// So many requests keep a lane busy.
const BUSY_FROM: usize = 2;

impl DataPeer {
    /// As [`DataPeer::request`], for a read that needs no order. It uses no more lanes than there are `workers`.
    pub(super) async fn read_unordered(
        &self,
        request: DataRequest,
        workers: usize,
        patience: Duration,
    ) -> Result<(DataReply, Bytes), DataStreamError> {
        let load = |number: &usize| {
            (DATA_REQUESTS_PER_STREAM_MAX - self.lanes[*number].slots.available_permits())
                / BUSY_FROM
        };
        let own = lane_of(request.inode);
        let lanes = [own].into_iter().chain(DATA_LANES..self.lanes.len()).take(workers);
        let asked = self.exchange(lanes.min_by_key(load).unwrap_or(own), request, Bytes::new());
        timeout(patience, asked).await.unwrap_or(Err(DataStreamError::TimedOut { node: self.node }))
    }
}
