//! A node renews its certificate by itself, with the authority's key from its own copy of the
//! cluster log. So a cluster starts even if all its certificates have expired.

use std::sync::Arc;

use anyhow::{anyhow, bail};
use ministry_raft::{FileSpool, RocksLog, SnapshotSpool, StateMachine};
use ministry_roles_node::government::{Government, GovernmentMachine};
use ministry_roles_node::node::Node;
use ministry_transport::renewal::CHECK_INTERVAL;
use ministry_transport::{Authority, Renewal, Security};
use ministry_types::GroupId;
use ministry_types::kv::{Kv, MemoryKv};
use tokio::task::block_in_place;

use crate::failure::Failure;
use crate::folder::{DataFolder, IDENTITY_FOLDER, now_seconds};

/// Renews the certificate before the node starts, if that is due. Fails if it stays expired.
pub async fn at_start(
    folder: &DataFolder,
    security: &Arc<Security>,
    state: Arc<dyn Kv>,
    log: &RocksLog,
    spool: &FileSpool,
) -> Result<Renewal, Failure> {
    let mut renewal = Renewal::new(Arc::clone(security), &folder.store(IDENTITY_FOLDER));
    if !renewal.is_due(now_seconds()) {
        return Ok(renewal);
    }
    let signed = match folder.founding()? {
        Some(founding) => sign_with(folder, &founding.authority),
        None => block_in_place(|| sign(folder, &*stored_government(state, log, spool)?)),
    };
    if let Err(error) = &signed
        && folder.identity.validity().1 <= now_seconds()
    {
        return Err(Failure::folder(anyhow!(
            "the certificate of this node has expired and cannot be renewed ({error:#}): check the \
             clock of this machine; if it is right, keep this data folder, start the other nodes, \
             and let a new node join in another folder"
        )));
    }
    renewal
        .check(now_seconds(), async {
            signed.map(Into::into).map_err(|error| format!("{error:#}"))
        })
        .await;
    Ok(renewal)
}

/// Renews the certificate whenever that is due. Cancel safe.
pub async fn keep_fresh(mut renewal: Renewal, node: &Node, folder: &DataFolder) -> ! {
    loop {
        let signed = async {
            sign(folder, &node.government()).map(Into::into).map_err(|error| format!("{error:#}"))
        };
        renewal.check(now_seconds(), signed).await;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

/// Reads the government without changing a store. Blocks.
fn stored_government(
    state: Arc<dyn Kv>,
    log: &RocksLog,
    spool: &FileSpool,
) -> anyhow::Result<Arc<Government>> {
    let copy = GovernmentMachine::open(Arc::new(MemoryKv::default()))?;
    if let Some(spooled) = spool.marked(GroupId::CLUSTER)? {
        copy.install(spooled.applied, spooled.blocks)?;
        return Ok(copy.government());
    }
    let stored = GovernmentMachine::open(state)?.government();
    if stored.is_founded() {
        return Ok(stored);
    }
    // The node was killed before its state was first flushed. Raft would wait for a president.
    log.replay(GroupId::CLUSTER, None, &mut |batch| copy.apply(batch).map(drop))?;
    Ok(copy.government())
}

fn sign(folder: &DataFolder, government: &Government) -> anyhow::Result<String> {
    if !government.is_founded() {
        bail!("it has never received the cluster log");
    }
    if government.revoked().contains(&folder.node.to_string()) {
        bail!("it is revoked");
    }
    sign_with(folder, government.authority())
}

fn sign_with(folder: &DataFolder, authority: &str) -> anyhow::Result<String> {
    let (request, holder) = (folder.identity.signing_request()?, folder.identity.peer().subject);
    Ok(Authority::from_pem(authority)?.renew(&request, holder, now_seconds())?)
}
