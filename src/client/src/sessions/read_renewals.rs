//! The task of a session that renews its read lease when calls ask for that.

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;

use super::session::Session;
use crate::cache::read_lease::ReadLease;
use crate::cluster::retry::Attempt;
use crate::cluster::routing::Ministries;

/// Runs until it is dropped. It retries nothing: after a failure, calls ask the minister and handle its refusal.
pub(super) async fn renew_read_lease(
    session: Weak<Session>,
    lease: Arc<ReadLease>,
    ministries: Arc<Ministries>,
) {
    let (session, ministries) = (&session, &ministries);
    let mut under_way = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some((sent, lasts)) = under_way.next() => lease.renewed(sent, lasts),
            sent = lease.renewal_due() => under_way.push(async move {
                (sent, request(session, ministries).await.unwrap_or_default())
            }),
        }
    }
}

async fn request(session: &Weak<Session>, ministries: &Ministries) -> Option<Duration> {
    // The session must be able to end during the request.
    let (ministry, id, reign) =
        session.upgrade().and_then(|of| Some((of.ministry, of.id, of.cache.reign()?)))?;
    let attempt = ministries.attempt(ministry, |client, context| async move {
        client.renew_read_lease(context, ministry, id, reign).await
    });
    match attempt.await {
        Attempt::Done(lasts) => Some(lasts),
        Attempt::NotDone(_) | Attempt::Unknown(_) => None,
    }
}
