//! Resolves host names.
//!
//! # Invariants
//!
//! At most one lookup of a name runs at a time. While the name service is slow or fails, its last answer stays in use.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::Duration;

use ministry_types::Address;
use ministry_types::limits::PEER_CONNECTIONS_MAX;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::task::AbortOnDropHandle;

use crate::stream::Connector;

/// Least time between two lookups of a name. A node that is down is dialled much more often.
const LOOKUP_INTERVAL: Duration = Duration::from_secs(1);
/// How long a caller waits that has no other address. The C library asks its second server after 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(7);
/// How long a caller waits that has one. A failover must not wait for the name service.
const LOOKUP_PATIENCE: Duration = Duration::from_millis(50);
/// Addresses of one name that are tried.
const ANSWERS_MAX: usize = 16;

/// A host name has no usable address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("cannot resolve {address}: {reason}; check the name, and DNS or /etc/hosts")]
pub struct Unresolved {
    address: Address,
    reason: String,
}

type Answer = Result<Vec<SocketAddr>, Unresolved>;

fn late(address: &Address) -> Answer {
    Err(Unresolved {
        address: address.clone(),
        reason: "the name service does not answer".to_owned(),
    })
}

async fn ask(connector: &dyn Connector, address: &Address) -> Answer {
    let Some(name) = address.host_name() else { return Ok(Vec::from_iter(address.numeric())) };
    let failed = |reason| Unresolved { address: address.clone(), reason };
    let found = connector.resolve(name, address.port()).await;
    let mut found = found.map_err(|error: io::Error| failed(error.to_string()))?;
    found.retain(|one| !one.ip().is_unspecified());
    // Name servers rotate their answers, but a node must choose the same one each time. IPv4 comes first.
    found.sort();
    found.dedup();
    found.truncate(ANSWERS_MAX);
    if found.is_empty() { Err(failed("it has no address".to_owned())) } else { Ok(found) }
}

/// Returns the socket addresses of an address, at least one.
pub async fn once(connector: &dyn Connector, address: &Address) -> Answer {
    timeout(LOOKUP_TIMEOUT, ask(connector, address)).await.unwrap_or_else(|_| late(address))
}

/// Returns one socket address to listen on or to advertise: if possible, one of this machine that others can reach.
pub async fn local(connector: &dyn Connector, address: &Address) -> Result<SocketAddr, Unresolved> {
    let mut found = once(connector, address).await?;
    found.sort_by_cached_key(|one| {
        (UdpSocket::bind((one.ip(), 0)).is_err(), one.ip().is_loopback())
    });
    Ok(found[0])
}

/// The newest lookup of a name.
struct Lookup {
    began: Instant,
    /// Has the previous answer until the lookup ends and closes the channel.
    answer: watch::Receiver<Answer>,
    task: AbortOnDropHandle<()>,
}

/// Resolves names for a process that connects again and again.
pub struct Resolver {
    connector: Arc<dyn Connector>,
    lookups: Mutex<BTreeMap<Address, Lookup>>,
}

impl Resolver {
    pub(crate) fn new(connector: Arc<dyn Connector>) -> Resolver {
        Resolver { connector, lookups: Mutex::default() }
    }

    /// Returns the socket addresses of an address, at least one. Cancel safe: the lookup continues.
    pub async fn resolve(&self, address: &Address) -> Answer {
        self.wait(address, LOOKUP_TIMEOUT).await
    }

    /// As [`Resolver::resolve`], for a caller that can do without the answer.
    pub(crate) async fn resolve_quickly(&self, address: &Address) -> Vec<SocketAddr> {
        self.wait(address, LOOKUP_PATIENCE).await.unwrap_or_default()
    }

    /// Returns the last answer without waiting, and renews it for later calls.
    pub fn last_answer(&self, address: &Address) -> Vec<SocketAddr> {
        match address.numeric() {
            Some(numeric) => vec![numeric],
            None => self.look_up(address).1.borrow().clone().unwrap_or_default(),
        }
    }

    /// Waits until the lookup has run for `limit`, or only briefly if there is an earlier answer.
    pub(crate) async fn wait(&self, address: &Address, limit: Duration) -> Answer {
        if let Some(numeric) = address.numeric() {
            return Ok(vec![numeric]);
        }
        let (began, mut answer) = self.look_up(address);
        let limit = if answer.borrow().is_ok() { LOOKUP_PATIENCE } else { limit };
        let _ended_or_late = timeout_at(began + limit, answer.changed()).await;
        answer.borrow().clone()
    }

    /// Starts a lookup, unless one runs or is recent.
    fn look_up(&self, address: &Address) -> (Instant, watch::Receiver<Answer>) {
        let mut lookups = self.lookups.lock();
        let previous = match lookups.get(address) {
            Some(last) if !last.task.is_finished() || last.began.elapsed() < LOOKUP_INTERVAL => {
                return (last.began, last.answer.clone());
            }
            Some(last) => last.answer.borrow().clone(),
            None => late(address),
        };
        if lookups.len() >= PEER_CONNECTIONS_MAX {
            lookups.pop_first();
        }
        let (sender, answer) = watch::channel(previous);
        let (connector, asked) = (Arc::clone(&self.connector), address.clone());
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            let new = ask(&*connector, &asked).await;
            if new.is_ok() || sender.borrow().is_err() {
                sender.send_modify(|answer| *answer = new);
            }
        }));
        let began = Instant::now();
        lookups.insert(address.clone(), Lookup { began, answer: answer.clone(), task });
        (began, answer)
    }
}
