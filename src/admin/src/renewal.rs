//! Clients and operators renew their certificates at any node, while they are still valid.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ministry_client::Client;
use ministry_transport::renewal::{CHECK_INTERVAL, Signed};
use ministry_transport::{
    CallError, ConnectError, Dialer, Identity, Peers, Renewal, Revocations, Security, Service,
    TcpConnector,
};
use ministry_types::Address;
use ministry_types::government::NodeCondition;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_wire::join::JoinClient;
use tokio::time::Instant;

use crate::credentials::now_seconds;

/// Least time between two handshakes by which a mount looks for a new authority.
const PROBE_INTERVAL: Duration = Duration::from_mins(1);

/// Asks one node after the other for a new certificate. Returns it, or a refusal, or else the last error. It comes with the present
/// authority if `wants_authority`, or if a handshake has shown a new one.
pub async fn request(
    peers: &Peers,
    identity: &Identity,
    nodes: &[Address],
    wants_authority: bool,
) -> Result<Signed, String> {
    let request = identity.signing_request().map_err(|error| error.to_string())?;
    let (mut refusal, mut last) = (None, "no node is known".to_owned());
    for address in nodes {
        let request = request.clone();
        // This runs after the handshake, which shows whether the authority is outdated.
        let renew = |client: JoinClient, context| async move {
            if !wants_authority && !peers.dialer().is_outdated() {
                return Ok(client.renew(context, request).await?.map(Signed::from));
            }
            let renewed = client.renew_with_authority(context, request).await?;
            Ok(renewed
                .map(|of| Signed { certificate: of.certificate, authority: Some(of.authority) }))
        };
        match peers.call_at(address, Service::Join, ATTEMPT_TIMEOUT, renew).await {
            Ok(Ok(signed)) => return Ok(signed),
            Ok(Err(error)) => refusal = Some(error.to_string()),
            Err(CallError::Connect(error @ ConnectError::Refused { .. })) => {
                refusal = Some(error.to_string())
            }
            Err(error) => last = error.to_string(),
        }
    }
    Err(refusal.unwrap_or(last))
}

/// Makes a new handshake with any node, in which each end sees the authority that the other trusts. Returns whether one has answered.
pub async fn probe(dialer: &Arc<Dialer>, nodes: &[Address]) -> bool {
    let peers = Peers::new(Arc::clone(dialer));
    for address in nodes {
        if peers
            .call_at(address, Service::Join, ATTEMPT_TIMEOUT, |_: JoinClient, _| async { Ok(()) })
            .await
            .is_ok()
        {
            return true;
        }
    }
    false
}

/// Renews the certificate of a mount whenever that is due. Cancel safe.
pub async fn keep_fresh(security: Arc<Security>, folder: PathBuf, client: Client) {
    let mut renewal = Renewal::new(Arc::clone(&security), &folder);
    let identity = renewal.saved().clone();
    let trusted = || security.identity().map(|used| used.authority_hash());
    let dialer = Arc::new(Dialer::new(
        Arc::new(TcpConnector),
        Arc::clone(&security),
        Revocations::default(),
    ));
    // Connections outlast a rotation, but it changes the version of the map.
    let state = || (client.map().borrow().version, trusted());
    let (mut probed, mut next_probe) = (state(), Instant::now());
    loop {
        let now = state();
        if now != probed && (Instant::now() >= next_probe || now.1 != probed.1) {
            next_probe = Instant::now() + PROBE_INTERVAL;
            // A node that is down may have missed the rotation.
            let (map, mut nodes) = (Arc::clone(&client.map().borrow()), client.addresses());
            let is_down = |address: &Address| {
                let mut down = map.nodes.values().filter(|of| of.condition != NodeCondition::Alive);
                down.any(|of| address.numeric() == Some(of.profile.address))
            };
            nodes.sort_by_key(is_down);
            if probe(&dialer, &nodes).await {
                probed = now;
            }
        }
        let signed = async {
            request(&Peers::new(Arc::clone(&dialer)), &identity, &client.addresses(), false).await
        };
        renewal.check(now_seconds(), signed).await;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}
