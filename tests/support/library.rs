//! A client of a test's cluster in the process of the test.

use std::sync::Arc;

use ministry_client::{BootClock, Caching, Caller, Client, ClientConfig, InodeId, SetAttributes};
use ministry_transport::{Identity, Role, Security, TcpConnector};
use rustix::process::{getegid, geteuid};

use crate::Cluster;

/// Connects with new credentials of this name.
pub async fn connect(cluster: &Cluster, name: &str) -> Client {
    let identity = Identity::load(&cluster.new_client(name), Role::Client).unwrap();
    let addresses = (0..cluster.nodes()).map(|node| cluster.ports().node(node).parse().unwrap());
    let config = ClientConfig {
        security: Arc::new(Security::tls(identity).unwrap()),
        connector: Arc::new(TcpConnector),
        addresses: addresses.collect(),
        rng: rand::SeedableRng::from_os_rng(),
        clock: Arc::new(BootClock),
        cache: Caching::Read,
    };
    Client::connect(config).await.unwrap()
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
        client.shutdown().await;
    });
}
