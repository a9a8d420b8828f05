//! Gives orders that must not be repeated at another president.

use ministry_transport::{Service, Target};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_wire::admin::{AdminClient, AdminError, Status};
use tarpc::client::RpcError;
use tarpc::context::Context;

use crate::{Access, Failure, Kind};

/// Makes one attempt, at the president that has given this status. The next one may see other choices.
pub async fn order_once<T, F>(
    access: &Access,
    status: &Status,
    request: impl FnOnce(AdminClient, Context) -> F,
) -> Result<T, Failure>
where
    F: Future<Output = Result<Result<T, AdminError>, RpcError>>,
{
    let president = status.president.and_then(|id| Some(Target::node(id, status.map.address(id)?)));
    let president = president.ok_or(Failure::new(Kind::Unreachable, AdminError::NoPresident))?;
    let (peers, limit) = (access.peers(), 2 * ATTEMPT_TIMEOUT);
    let reply = peers.call(president, Service::Admin, limit, request);
    Err(match reply.await {
        Ok(Ok(result)) => return Ok(result),
        Ok(Err(error @ AdminError::Refused(_))) => error.into(),
        Ok(Err(error @ AdminError::Unknown)) => Failure::new(Kind::Unknown, error),
        Ok(Err(error)) => Failure::text(Kind::Unreachable, format!("{error}; try again")),
        Err(error) if error.was_not_done() => Failure::new(Kind::Unreachable, error),
        Err(error) => Failure::text(Kind::Unknown, format!("{error}; {}", AdminError::Unknown)),
    })
}
