//! The requests about the certificate authority.

use ministry_transport::Authority;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{NodeId, Timestamp};
use ministry_wire::admin::AdminError;
use ministry_wire::authority::{AuthorityStatus, RotationRequest};
use ministry_wire::hello::Subject;

use super::{AdminService, refused};
use crate::government::{AuthorityOrder, Order};
use crate::president::View;

impl AdminService {
    pub(super) async fn authority_status(&self) -> Result<AuthorityStatus, AdminError> {
        self.check_president().await?;
        self.log.group.linearize(ATTEMPT_TIMEOUT).await.map_err(|_| AdminError::NoPresident)?;
        let government = self.log.government();
        let authority = Authority::from_pem(government.authority()).map_err(refused)?;
        Ok(AuthorityStatus {
            hash: authority.hash(),
            expires: Timestamp::new(authority.ends_at().cast_signed(), 0),
            rotations: government.rotation().count,
            phase: government.rotation().phase,
        })
    }

    pub(super) async fn begin_rotation(
        &self,
        request: RotationRequest,
        is_dry_run: bool,
    ) -> Result<Vec<Subject>, AdminError> {
        self.register_caller().await?;
        let checked = self.decide(|view| {
            request.theft.as_ref().map_or(Ok(()), |theft| check_majorities(view, theft.node))?;
            view.government.check_rotation(&request, self.caller, view.now)
        });
        let blocked = checked.await?;
        if !is_dry_run {
            let close = AuthorityOrder::Close { request, caller: self.caller };
            self.order(Order::Authority(close), &self.asked()).await?;
        }
        Ok(blocked)
    }
}

/// Fails if the cluster would stop or lose data when it revokes this node.
fn check_majorities(view: &View<'_>, stolen: NodeId) -> Result<(), String> {
    let (government, name) = (view.government, stolen.short());
    if government.refuses(Subject::Node(stolen)) {
        return Ok(());
    }
    let map = government.map();
    if !map.nodes.contains_key(&stolen) {
        return Err(format!("there is no node {name}, and none was removed"));
    }
    let is_lost = |members: Vec<NodeId>| {
        let left = members.iter().filter(|node| **node != stolen && view.answers(**node));
        members.contains(&stolen) && 2 * left.count() <= members.len()
    };
    let mut ministries =
        map.ministries.values().map(|of| Vec::from_iter(of.members.iter().copied()));
    if is_lost(government.electors().iter().copied().collect()) || ministries.any(is_lost) {
        return Err(format!(
            "without node {name}, the electors or a ministry would have no majority: start the other nodes"
        ));
    }
    if map.pgs.iter().any(|(_, group)| group.in_sync.keys().eq([&stolen])) {
        return Err(format!(
            "node {name} has the only current replica of some data: see 'ministryctl node drain --help' for --lost"
        ));
    }
    if stolen == view.me {
        // It would create the new key.
        return Err(format!("node {name} is the president: stop it first"));
    }
    Ok(())
}
