//! Lets a node whose log, state or snapshot is damaged join again under a new identity.
//!
//! [`crate::run`] calls this after a failed start, and before the start that follows a storage failure. The president
//! retires the old id and refills the new one. The file data stays in place and is compared with the other replicas.
//!
//! # Invariants
//!
//! The old id never runs with empty stores. Nothing is deleted, and nothing is moved before the president has
//! confirmed that the cluster works without this node.
//!
//! # Failure modes
//!
//! If the president refuses or does not answer, the node ends, and its next start tries again. A node rejoins only once
//! until an operator removes the folder `damaged`, so a bad disk is not refilled again and again.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use ministry_roles_node::node::Node;
use ministry_transport::join::enroll;
use ministry_transport::{
    Dialer, JoinToken, Peers, PrivateKey, Revocations, Role, Security, Service, TcpConnector,
};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::text::PathText;
use ministry_wire::admin::{AdminClient, AdminError};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep, timeout};

use crate::damage;
use crate::folder::{DAMAGED_FOLDER, DataFolder};

/// How long the node waits for the president in each of the two steps. After a restart of all nodes, the others first wait
/// 30 s for this one.
const PATIENCE: Duration = Duration::from_secs(45);
/// Pause between two rounds of requests.
const PAUSE: Duration = Duration::from_millis(200);
/// Interval at which a node looks whether its damaged stores are still there.
const LOOK_INTERVAL: Duration = Duration::from_secs(2);

/// Reads all stores except the file data. If one is damaged, gets a new identity and returns `true`. The folder must
/// then be opened again.
pub async fn if_damaged(folder: &Arc<DataFolder>) -> anyhow::Result<bool> {
    let examined = Arc::clone(folder);
    let find = move || examined.has_stores().then(|| damage::find(&examined.path))?;
    let Some(damage) = spawn_blocking(find).await? else {
        return Ok(false);
    };
    rejoin(folder, &damage)
        .await
        .with_context(|| format!("{damage}, and the node cannot be refilled"))?;
    tracing::error!(
        damage,
        "this node joins again as a new one: check its disk, then remove the folder 'damaged'"
    );
    Ok(true)
}

/// Lets `doctor` name this node until an operator has removed the damaged stores. Cancel safe.
pub async fn report(node: &Node, folder: &DataFolder) -> ! {
    loop {
        let damaged = folder.store(DAMAGED_FOLDER);
        let exists = spawn_blocking(move || damaged.exists()).await.unwrap_or(false);
        node.set_rejoined(exists);
        if !exists {
            std::future::pending::<!>().await;
        }
        sleep(LOOK_INTERVAL).await;
    }
}

async fn rejoin(folder: &Arc<DataFolder>, damage: &str) -> anyhow::Result<()> {
    let earlier = folder.store(DAMAGED_FOLDER);
    if earlier.exists() {
        bail!("it was damaged before; check its disk, then remove {}", earlier.text());
    }
    let token = retire(folder, damage).await?;
    let joining = enroll(&TcpConnector, &token, PrivateKey::generate()?, Role::Node, None);
    let joined = timeout(PATIENCE, joining).await.context("the president does not answer")??;
    let folder = Arc::clone(folder);
    spawn_blocking(move || folder.save_successor(&joined.identity, joined.level)).await?
}

/// Asks the president to retire this node. Returns the token for the new identity.
async fn retire(folder: &DataFolder, damage: &str) -> anyhow::Result<JoinToken> {
    let security = Security::tls(folder.identity.clone())?.with_stores(folder.stores_are_made()?);
    let dialer = Dialer::new(Arc::new(TcpConnector), Arc::new(security), Revocations::default());
    let peers = Peers::new(Arc::new(dialer));
    let (began, mut addresses, mut reason) = (Instant::now(), folder.addresses(), None);
    while began.elapsed() < PATIENCE {
        for address in addresses.clone() {
            let request = async |client: AdminClient, context| {
                client.retire(context, folder.node, damage.to_owned()).await
            };
            match peers.call_at(&address, Service::Admin, ATTEMPT_TIMEOUT, request).await {
                Ok(Ok(invitation)) => return Ok(invitation.token.parse()?),
                Ok(Err(AdminError::NotPresident { address, .. })) => {
                    addresses.extend(address.filter(|new| !addresses.contains(new)));
                }
                Ok(Err(error)) => reason = Some(error.to_string()),
                Err(error) => reason = reason.or(Some(error.to_string())),
            }
        }
        sleep(PAUSE).await;
    }
    let reason = reason.as_deref().unwrap_or("no president answers");
    Err(anyhow!("{reason}; start it again when the other nodes work; nothing was changed"))
}
