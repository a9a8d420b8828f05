//! Makes the new subdirectories of a spread directory in the ministries where they belong, so that nothing is copied later.
//!
//! # Failure modes
//!
//! If that ministry does not answer, or too many are made, they are made here like any directory.

use std::time::Duration;

use ministry_types::balance::Holder;
use ministry_types::migration::MigrationKind;
use ministry_types::operations::Operation;
use ministry_types::transactions::{Prepared, TransactionId};
use ministry_types::{FileKind, MinistryId};
use ministry_wire::minister::{ChangeRequest, Refusal, RequestId};
use ministry_wire::transactions::{TransactionReply, TransactionRequest};
use tokio::time::{Instant, timeout};

use super::Transactions;
use crate::minister::state::leases::busy;

/// How long a `mkdir` waits for the other ministry.
const ANSWERS_WITHIN: Duration = Duration::from_secs(1);

/// Where a new directory goes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Place {
    pub ministry: MinistryId,
    bucket: u8,
}

impl Transactions {
    /// Returns whether a request makes a subdirectory of a spread directory.
    pub(crate) fn may_place(&self, request: &ChangeRequest) -> Result<bool, Refusal> {
        let Operation::Create { parent, kind: FileKind::Directory, .. } = request.operation else {
            return Ok(false);
        };
        let is_spread = self.member.context.map.borrow().spreads.placing(parent).is_some();
        Ok(is_spread && self.would_create(request)?)
    }

    /// Returns whether a creation is new, and its name is free in a directory of this ministry.
    pub(super) fn would_create(&self, request: &ChangeRequest) -> Result<bool, Refusal> {
        let Operation::Create { parent, name, .. } = &request.operation else { return Ok(false) };
        let (namespace, RequestId { session, slot, sequence }) =
            (self.member.machine.namespace(), request.id);
        let is_new = self.reign.read_served(*parent, |state| {
            Ok(namespace.replayed(state, session, slot, sequence)?.is_none()
                && namespace.exists(state, *parent)?
                && namespace.find(state, *parent, name)?.is_none())
        });
        Ok(is_new?.here() == Some(true))
    }

    /// Chooses the place for such a subdirectory. `None`: it is made here.
    pub(crate) fn next_place(&self, request: &ChangeRequest) -> Option<Place> {
        let (map, me) = (self.member.context.map.borrow().clone(), self.member.ministry);
        let (dealer, now) = (&self.dealer, Instant::now());
        let bucket = dealer.next_bucket(now)?;
        let ministry =
            match map.spreads.placing(request.operation.routing_inode())?.holder(bucket, me) {
                Holder::Ministry(id) => id,
                // The split that moves it will make its holder.
                Holder::Owner | Holder::Planned(_) => me,
            };
        let pool = |id| map.ministries.get(&id).map(|entry| entry.pool);
        // If such a split ends, its target is deleted as empty.
        let is_tentative = map
            .migrations
            .values()
            .any(|of| (of.kind, of.target, of.moved) == (MigrationKind::Split, ministry, 0));
        (pool(ministry) == pool(me) && !is_tentative && !dealer.avoids(ministry, now))
            .then_some(Place { ministry, bucket: bucket as u8 })
    }

    pub(super) async fn number_at(
        &self,
        id: TransactionId,
        place: Place,
    ) -> Result<Prepared, Refusal> {
        let asked = self.ask(place.ministry, TransactionRequest::PrepareNumber(id, place.bucket));
        if let Ok(Ok(TransactionReply::Prepared { prepared, .. })) =
            timeout(ANSWERS_WITHIN, asked).await
        {
            return Ok(prepared);
        }
        self.dealer.note_failure(place.ministry, Instant::now());
        Err(busy())
    }
}
