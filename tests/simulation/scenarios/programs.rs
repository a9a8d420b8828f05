//! Starts the clients and operators of scenarios.

use std::sync::Arc;

use ministry_client::{Caching, Client, NewObject};
use ministry_transport::{Security, Subject};
use ministry_types::{FsError, InodeId};
use rand::rngs::SmallRng;

use crate::clients::{WorldClock, connect, connect_by, me};
use crate::network::{HostId, Link};
use crate::operator::Operator;
use crate::run::Run;
use crate::trace;

/// Timeout of a program, in milliseconds.
const ENDS: u64 = 10_000;
/// Number of ministries that [`create_ministries`] adds. Most nodes are then minister of several.
pub const MINISTRIES: usize = 12;

/// Runs a program with a new client without caches.
pub fn start<F>(
    run: &mut Run,
    name: &str,
    program: impl FnOnce(Client) -> F + Send + 'static,
) -> HostId
where
    F: Future<Output = Result<Client, FsError>> + Send,
{
    let shared = run.shared.clone();
    shared.works(true);
    run.world.start_client(
        name,
        |link: Link, security: Arc<Security>, mut rng: SmallRng| async move {
            let clock = Arc::new(WorldClock::default());
            match program(connect_by(link, security, &mut rng, clock, Caching::None).await).await {
                Ok(client) => client.shutdown().await,
                Err(error) => trace::breach(format_args!("a call has failed: {error}")),
            }
            shared.works(false);
        },
    )
}

/// Stops a program for ever, without a word to the cluster.
pub fn stop(run: &mut Run, host: HostId) {
    run.world.pause(host, u64::from(u32::MAX));
    run.shared.works(false);
}

/// Runs until only so many programs are left.
pub fn until_working(run: &mut Run, programs: usize) -> bool {
    run.until("a client ends", ENDS, |run| run.shared.working() == programs)
}

/// Starts an operator who begins or ends the drain of a node.
pub fn drain(run: &mut Run, node: usize, draining: bool) {
    let id = run.world.id(node);
    run.world.start_guest("operator", Subject::Operator, |link, security, _| async move {
        Operator::new(link, security).drain(id, draining).await;
    });
}

/// Starts an operator who creates ministries for directories of the root.
pub fn create_ministries(run: &mut Run) {
    let shared = run.shared.clone();
    shared.works(true);
    run.world.start_guest("operator", Subject::Operator, |link, security, mut rng| async move {
        let operator = Operator::new(link.clone(), Arc::clone(&security));
        let client = connect(link, security, &mut rng).await;
        for number in 0..MINISTRIES {
            let (name, new) = (format!("ministry-{number}"), NewObject::directory(0o755));
            let made = client.create(&me(), InodeId::ROOT, name.as_bytes(), new).await;
            let Ok(attributes) = made else {
                return trace::breach(format_args!("{name} cannot be made: {made:?}"));
            };
            operator.create_ministry(attributes.inode, &name).await;
        }
        client.shutdown().await;
        shared.works(false);
    });
}
