//! Starts the clients and operators of scenarios.

use std::sync::Arc;

use bytes::Bytes;
use ministry_client::{Caching, Client, NewObject};
use ministry_transport::{Security, Subject};
use ministry_types::{FsError, InodeId, MinistryId};
use parking_lot::Mutex;
use rand::rngs::SmallRng;

use crate::clients::{WorldClock, connect, connect_by, me};
use crate::network::{HostId, Link};
use crate::operator::Operator;
use crate::run::Run;
use crate::trace;

/// Timeout of a program, in milliseconds.
const ENDS: u64 = 10_000;
/// With so many further ministries, most nodes are minister of several.
pub const MINISTRIES: usize = 12;
/// Number of files, so that the master of one is no member of the ministry.
const FILES: u8 = 16;

/// A file whose master is no member of its ministry.
pub struct ApartFile {
    pub inode: InodeId,
    pub master: HostId,
    pub minister: HostId,
}

/// Creates such a file in the root. `None`: that has timed out.
pub fn create_apart(run: &mut Run, content: Bytes) -> Option<ApartFile> {
    let inodes = Arc::new(Mutex::new(Vec::new()));
    let (created, tick) = (Arc::clone(&inodes), trace::tick());
    start(run, "creator", move |client| async move {
        for number in 0..FILES {
            let name = format!("{tick}-{number}");
            let file =
                client.put(&me(), InodeId::ROOT, name.as_bytes(), 0o644, content.clone()).await?;
            created.lock().push(file.inode);
        }
        Ok(client)
    });
    if !until_working(run, 0) {
        return None;
    }
    let (map, ministry) = (run.map(), &run.map().ministries[&MinistryId::ROOT]);
    let with_master =
        |inode: &InodeId| Some((*inode, map.pgs.get(map.pgs.group_of(*inode, 0)?)?.master));
    let found = inodes
        .lock()
        .iter()
        .filter_map(with_master)
        .find(|(_, master)| !ministry.members.contains(master));
    let (inode, master) = found.expect("two of five nodes are no members");
    let [master, minister] = [master, ministry.minister.expect("it is served")]
        .map(|id| run.world.number(id).expect("a node"));
    Some(ApartFile { inode, master, minister })
}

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
pub fn create_ministries(run: &mut Run, count: usize) {
    let shared = run.shared.clone();
    shared.works(true);
    run.world.start_guest("operator", Subject::Operator, |link, security, mut rng| async move {
        let operator = Operator::new(link.clone(), Arc::clone(&security));
        let client = connect(link, security, &mut rng).await;
        for number in 0..count {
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
