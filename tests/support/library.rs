//! A client of a test's cluster in the process of the test.

use ministry_client::{Caching, Caller, Client, InodeId, SetAttributes};
use rustix::process::{getegid, geteuid};

use crate::Cluster;

/// Connects with new credentials of this name.
pub async fn connect(cluster: &Cluster, name: &str) -> Client {
    Client::from_credentials(cluster.new_client(name), Caching::Read).await.unwrap()
}

/// Gives the top directory to the user who runs the test.
pub(crate) fn take_top_directory(cluster: &Cluster) {
    if geteuid().is_root() {
        return;
    }
    let (uid, gid) = (Some(geteuid().as_raw()), Some(getegid().as_raw()));
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let client = connect(cluster, "owner").await;
        let owner = SetAttributes { uid, gid, ..Default::default() };
        client.setattr(&Caller::root(), InodeId::ROOT, owner).await.unwrap();
        client.shutdown().await.ok();
    });
}
