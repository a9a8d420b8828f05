//! This node as the master of one object: its locks, and its changes at all members.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ministry_transport::data_stream::ANSWER_WITHIN;
use ministry_types::limits::CHUNK_BYTES;
use ministry_types::{Epoch, ObjectId, PgId};
use ministry_wire::data::{DataAction, DataError, DataOutcome, DataRequest};
use tokio::time::{Instant, timeout};

use super::ColdData;
use crate::recovery::presence;
use crate::replication::forwarding::{Missing, Share};
use crate::replication::range_locks::{Claim, Place};
use crate::replication::{Replication, syncs};
use crate::serve::changes::change_all;

/// See the module. All its calls fail once the mastership has ended.
#[derive(Clone)]
pub(super) struct Master {
    pub(super) cold: Arc<ColdData>,
    pub(super) object: ObjectId,
    /// Epoch since which this node is master.
    pub(super) since: Epoch,
}

pub(super) fn waiting(text: &str) -> DataError {
    DataError::Waiting(text.to_owned())
}

impl Master {
    pub(super) fn replication(&self) -> &Arc<Replication> {
        &self.cold.recovery.replication
    }

    pub(super) fn pg(&self) -> PgId {
        self.replication().view.group_of(self.object)
    }

    fn replaced(&self) -> DataError {
        DataError::WrongEpoch { current: self.replication().view.standing(self.pg()).epoch }
    }

    /// Returns whether the object has the chunk with this offset.
    pub(super) fn has(&self, offset: u64) -> bool {
        let map = self.replication().view.map();
        map.object_of(self.object.inode, offset / CHUNK_BYTES) == Some(self.object)
    }

    pub(super) fn check_has(&self, offset: u64) -> Result<(), DataError> {
        let error = || DataError::Invalid("the chunk belongs to another object".to_owned());
        self.has(offset).then_some(()).ok_or_else(error)
    }

    /// Fails unless this node is master and has taken the group over. A takeover waits for all locks, so none is taken then.
    pub(super) fn check_serves(&self) -> Result<(), DataError> {
        let (Replication { view, groups, .. }, pg) = (&**self.replication(), self.pg());
        let serves = view.is_master_since(pg, self.since) && groups.serves(pg, self.since);
        serves.then_some(()).ok_or_else(|| self.replaced())
    }

    /// Waits for a call to another machine, which is dropped after `limit` or with the mastership.
    pub(super) async fn call<T>(
        &self,
        whom: &str,
        limit: Duration,
        call: impl Future<Output = T>,
    ) -> Result<T, DataError> {
        let view = &self.replication().view;
        let mut maps = view.watch();
        let replaced = async {
            while view.is_master_since(self.pg(), self.since) && maps.changed().await.is_ok() {}
        };
        tokio::select! {
            biased;
            () = replaced => Err(self.replaced()),
            done = timeout(limit, call) => done.map_err(|_| waiting(&format!("{whom} does not answer"))),
        }
    }

    /// Waits until no request for the object is running, and keeps those for these bytes and all live ones away.
    pub(super) async fn lock(&self, bytes: &Range<u64>) -> Result<Place, DataError> {
        self.check_serves()?;
        let replication = self.replication();
        let mut place = replication.ranges.enter(self.object, Claim::of_region(bytes.clone()))?;
        place.granted().await;
        self.check_serves()?;
        if replication.changes.has_given_up_of(self.object) {
            return Err(waiting("an earlier change is not complete at all members yet"));
        }
        Ok(place)
    }

    fn request(&self, action: DataAction) -> DataRequest {
        let pg = self.pg();
        DataRequest::new(pg, self.object, self.replication().view.standing(pg).epoch, action)
    }

    /// Makes a change at all members, under a lock. It must not be cancelled.
    pub(super) async fn change(&self, action: DataAction, payload: Bytes) -> Result<(), DataError> {
        let (recovery, request) = (&self.cold.recovery, self.request(action));
        let Replication { groups, backlogs, .. } = &**self.replication();
        let members = groups.members_for_change(request.pg)?;
        let shares =
            backlogs.reserve(&members, payload.len(), Instant::now() + ANSWER_WITHIN).await?;
        let members = Vec::from_iter(shares.iter().map(Share::node));
        presence::before_change(recovery, self.since, self.object, &members).await?;
        self.check_serves()?;
        let missing = Missing::default();
        change_all(recovery, &request, &payload, self.since, &shares, &missing).await.map(drop)
    }

    /// Makes the object durable at all in-sync members.
    pub(super) async fn sync(&self) -> Result<(), DataError> {
        let (request, mut ticket) = (self.request(DataAction::Sync { ticket: None }), None);
        loop {
            self.check_serves()?;
            let until = Instant::now() + ANSWER_WITHIN;
            match syncs::sync(self.replication(), &request, Some(self.since), ticket, until).await?
            {
                DataOutcome::Syncing { ticket: next, .. } => ticket = Some(next),
                _ => return self.check_serves(),
            }
        }
    }

    /// Encrypts or decrypts on another thread.
    pub(super) async fn compute<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, DataError> {
        self.cold.threads.call(work).await.ok_or_else(|| waiting("the node is stopping"))
    }
}
