//! Replaces the certificate authority, and admits the certificates that a rotation has left out.

use std::time::Duration;

use ministry_wire::authority::{AuthorityStatus, RotationRequest};
use ministry_wire::hello::Subject;
use ministry_wire::register::Sighting;
use tokio::time::{Instant, sleep};

use crate::access::Repeat;
use crate::{Access, Failure, Kind};

const POLL: Duration = Duration::from_millis(100);

/// Returns the state of the authority.
pub async fn status(access: &mut Access) -> Result<AuthorityStatus, Failure> {
    access
        .change(Repeat::Harmless, |client, context| async move { client.authority(context).await })
        .await
}

/// Checks a rotation, and begins it unless `is_dry_run`. Returns the certificates that it blocks.
pub async fn rotate(
    access: &mut Access,
    request: &RotationRequest,
    is_dry_run: bool,
) -> Result<Vec<Subject>, Failure> {
    let repeat = if is_dry_run { Repeat::Harmless } else { Repeat::Never };
    access
        .change(repeat, |client, context| async move {
            client.rotate(context, request.clone(), is_dry_run).await
        })
        .await
}

/// Waits until a rotation is complete.
pub async fn wait(
    access: &mut Access,
    request: &RotationRequest,
) -> Result<AuthorityStatus, Failure> {
    loop {
        let found = status(access).await?;
        if found.phase.is_none() && found.rotations > request.rotations {
            return Ok(found);
        }
        if Instant::now() >= access.deadline() {
            let text =
                "the rotation goes on: see 'ministryctl authority status' and 'ministryctl doctor'";
            return Err(Failure::text(Kind::Unknown, text));
        }
        sleep(POLL).await;
    }
}

/// Accepts a certificate of an earlier authority.
pub async fn admit(access: &mut Access, subject: Subject) -> Result<(), Failure> {
    access
        .change(
            Repeat::Harmless,
            |client, context| async move { client.admit(context, subject).await },
        )
        .await
}

/// Returns the callers that nodes have refused lately as unknown or blocked, the oldest first. Several nodes can name one.
pub async fn strangers(access: &mut Access) -> Result<Vec<(Subject, Sighting)>, Failure> {
    let map = access.status().await?.map;
    let asked =
        access.ask_all(&map, |client, context| async move { client.strangers(context).await });
    let mut all = Vec::from_iter(asked.await.into_values().flatten().flatten());
    all.sort_by_key(|(_, seen)| seen.time);
    Ok(all)
}
