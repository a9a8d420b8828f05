//! A second process with the id of a running node registers at another address.

use std::sync::Arc;

use ministry_transport::{Dialer, Peers, Revocations, Service, Subject, Target};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_wire::node::{NodeClient, NodeRefusal};

use super::programs::{self, president, until_working};
use crate::network::address;
use crate::run::Run;
use crate::trace;
use crate::world::node_count;

pub fn play(run: &mut Run) -> bool {
    if !run.come_up() {
        return false;
    }
    let Some(president) = president(run) else { return false };
    let original = (president + 1) % node_count();
    let id = run.world.id(original);
    let (mut profile, shared) = (run.map().nodes[&id].profile.clone(), run.shared.clone());
    profile.address.set_port(1);
    shared.works(true);
    run.world.start_guest(
        "clone",
        |_| Subject::Node(id),
        |link, security, _| async move {
            let peers =
                Peers::new(Arc::new(Dialer::new(Arc::new(link), security, Revocations::default())));
            let register = |client: NodeClient, context| async move {
                let own = profile.address.into();
                client.register(context, id, profile, own).await
            };
            let target = Target::any(address(president));
            match peers.call(target, Service::Node, ATTEMPT_TIMEOUT, register).await {
                Ok(Err(NodeRefusal::Failed(why)))
                    if why.contains(&address(original).to_string()) => {}
                other => trace::breach(format_args!("the clone is told {other:?}")),
            }
            shared.works(false);
        },
    );
    if until_working(run, 0) && run.map().address(id) != Some(address(original)) {
        trace::breach("the clone has displaced the original");
    }
    programs::recover(run)
}
