//! Orders that members of a ministry must reject.

use std::sync::Arc;

use ministry_client::NewObject;
use ministry_transport::{Dialer, Peers, Revocations, Security, Service, Subject, Target};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{Epoch, InodeId, MinistryId, NodeId};
use ministry_wire::node::{Appointment, Handover, NodeClient, NodeRefusal};
use rand::rngs::SmallRng;

use crate::clients::{connect, me};
use crate::history::Shared;
use crate::network::{Link, address};
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

/// Timeout of one order, in milliseconds.
const STEP: u64 = 10_000;

pub fn play(run: &mut Run) -> bool {
    if !run.come_up() || !run.steps(1_000) {
        return false;
    }
    let minister = run.map().ministries[&MinistryId::ROOT].minister.expect("it is served");
    let target = Target::node(minister, address(run.world.number(minister).expect("a node")));
    let node = |presides: bool| {
        let mut statuses = (0..node_count()).filter_map(|node| run.world.status(node));
        let found = statuses.find(|status| status.president == presides && status.node != minister);
        found.expect("the president is no member of the first ministry").node
    };
    let (president, other) = (node(true), node(false));
    let appoint = |shared, link, security, _| appoint(shared, peers(link, security), target, other);
    let give = |shared, link, security, rng| give(shared, link, security, rng, target);
    run.guest("appoint", |_| Subject::Node(other), appoint, STEP)
        && run.guest("give", |_| Subject::Node(president), give, STEP)
}

fn peers(link: Link, security: Arc<Security>) -> Peers {
    Peers::new(Arc::new(Dialer::new(Arc::new(link), security, Revocations::default())))
}

/// With this epoch, the member would reject all later appointments.
async fn appoint(shared: Shared, peers: Peers, target: Target, minister: NodeId) {
    let (ministry, epoch) = (MinistryId::ROOT, Epoch(u64::MAX));
    let appointment = Appointment { ministry, epoch, minister, members: [minister].into() };
    let call = async |node: NodeClient, context| node.appoint(context, appointment).await;
    let reply = peers.call(target, Service::Node, ATTEMPT_TIMEOUT, call).await;
    if reply != Ok(Err(NodeRefusal::NotFromPresident)) {
        trace::breach(format_args!("an appointment by an ordinary node is answered: {reply:?}"));
    }
    shared.works(false);
}

/// Gives a directory to a ministry that does not exist, as after its dissolution.
async fn give(
    shared: Shared,
    link: Link,
    security: Arc<Security>,
    mut rng: SmallRng,
    target: Target,
) {
    let client = connect(link.clone(), Arc::clone(&security), &mut rng).await;
    let made = client.create(&me(), InodeId::ROOT, b"empty", NewObject::directory(0o755)).await;
    let inode = made.expect("the cluster is at peace").inode;
    let step = Handover::Give { from: MinistryId::ROOT, inode, to: MinistryId(2), generation: 2 };
    let call = async |node: NodeClient, context| node.hand_over(context, step).await;
    let reply = peers(link, security).call(target, Service::Node, ATTEMPT_TIMEOUT, call).await;
    if reply != Ok(Err(NodeRefusal::NotServing(MinistryId::ROOT))) {
        return trace::breach(format_args!("a late handover is answered: {reply:?}"));
    }
    let made = client.create(&me(), inode, b"file", NewObject::file(0o644)).await;
    made.expect("the directory is still in its ministry");
    client.shutdown().await.ok();
    shared.works(false);
}
