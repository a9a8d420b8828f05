//! Tells the cluster when a mount could not apply changes that it had accepted, so that `doctor` can name the machine.

use std::sync::Arc;
use std::time::Duration;

use ministry_client::Client;
use ministry_transport::{Dialer, Peers, Revocations, Security, Service, Target, TcpConnector};
use ministry_types::government::NodeCondition;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_wire::join::JoinClient;
use tokio::time::sleep;

/// Pause between two looks at the client, and after the first report that fails.
const PAUSE: Duration = Duration::from_secs(1);
/// The pause grows to this while the cluster is away, or has no register yet.
const PAUSE_MAX: Duration = Duration::from_mins(1);

/// Reports each loss until a node confirms it. Cancel safe.
pub async fn run(security: Arc<Security>, client: Client) {
    let dialer = Arc::new(Dialer::new(Arc::new(TcpConnector), security, Revocations::default()));
    let (mut reported, mut pause) = (0, PAUSE);
    loop {
        sleep(pause).await;
        let count = client.loss_count();
        if count == reported || report(&Peers::new(Arc::clone(&dialer)), &client).await {
            (reported, pause) = (count, PAUSE);
        } else {
            pause = PAUSE_MAX.min(2 * pause);
        }
    }
}

/// Stops at the first node that answers, because each would ask the same president.
async fn report(peers: &Peers, client: &Client) -> bool {
    let map = Arc::clone(&client.map().borrow());
    for (node, entry) in map.nodes.iter().filter(|(_, of)| of.condition == NodeCondition::Alive) {
        let target = Target::node(*node, entry.profile.address);
        let request =
            |client: JoinClient, context| async move { client.report_loss(context).await };
        let asked = peers.call(target, Service::Join, ATTEMPT_TIMEOUT, request);
        if let Ok(is_recorded) = asked.await {
            return is_recorded;
        }
    }
    false
}
