//! `node trust`: chooses the store with which placement groups go on, when none is current.

use ministry_report::text::counted;
use ministry_transport::{CallError, Service, Target};
use ministry_types::format::WIRE_VERSION_OF_LEVEL_3;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_wire::admin::{AdminClient, AdminError};

use super::{node, print};
use crate::access::Access;
use crate::cli::{Global, NodeTrustArgs};
use crate::failure::{Failure, Kind};

/// `node trust`.
pub async fn run(global: &Global, args: &NodeTrustArgs) -> Result<(), Failure> {
    let mut access = Access::open(global)?;
    let status = access.status().await?;
    let node = node::find(&status.map, &args.node)?;
    let president = status.president.and_then(|id| Some(Target::node(id, status.map.address(id)?)));
    let president = president.ok_or(Failure::new(Kind::Unreachable, AdminError::NoPresident))?;
    let request =
        |client: AdminClient, context| async move { client.trust_store(context, node).await };
    // One attempt only: the next president may see other choices.
    let (peers, limit) = (access.peers(), 2 * ATTEMPT_TIMEOUT);
    let groups = match peers
        .call_since(WIRE_VERSION_OF_LEVEL_3, president, Service::Admin, limit, request)
        .await
    {
        Ok(Ok(groups)) => groups,
        Ok(Err(error @ AdminError::Refused(_))) => return Err(error.into()),
        Ok(Err(error @ AdminError::Unknown)) => return Err(Failure::new(Kind::Unknown, error)),
        Ok(Err(error)) => {
            return Err(Failure::text(Kind::Unreachable, format!("{error}; try again")));
        }
        Err(error @ CallError::Unsendable { .. }) => return Err(Failure::new(Kind::Failed, error)),
        Err(error) if error.was_not_done() => return Err(Failure::new(Kind::Unreachable, error)),
        Err(error) => {
            return Err(Failure::text(Kind::Unknown, format!("{error}; {}", AdminError::Unknown)));
        }
    };
    let out = serde_json::json!({ "node": node.to_string(), "placement_groups": groups });
    print(global, &out, |_| {
        let groups = counted(groups.into(), "placement group goes", "placement groups go");
        format!("{groups} on with the file data of node {}\n", node.short())
    })
}
