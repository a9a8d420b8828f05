//! Administrative requests to the cluster's nodes.
//!
//! Every command that needs the cluster opens one [`Access`]. Any node answers reads. Changes go to
//! the president; the other nodes return its address. The known addresses are tried in turn until
//! one answers or the command times out.
//!
//! # Failure modes
//!
//! The kind of a [`Failure`] distinguishes unreachable, refused and unknown outcome.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ministry_transport::{
    CallError, ConnectError, Dialer, Peers, Revocations, Role, Security, Service, Target,
    TcpConnector,
};
use ministry_types::NodeId;
use ministry_types::government::{ClusterMap, NodeCondition};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_wire::admin::{AdminClient, AdminError, AdminRequest, AdminResponse, Status};
use tarpc::client::RpcError;
use tarpc::context::Context;
use tokio::time::{Instant, sleep};

use crate::cli::Global;
use crate::credentials::{Credentials, admin_folder, refresh_addresses};
use crate::failure::{Failure, Kind};

/// Pause between two rounds over the addresses.
const ROUND_PAUSE: Duration = Duration::from_millis(20);

/// Whether a request may be repeated after its answer was lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repeat {
    /// Repeating has no further effect.
    Harmless,
    /// Repeating could apply the change twice.
    Never,
}

/// A connection to the cluster for one command.
#[derive(Debug)]
pub struct Access {
    /// The operator's credentials.
    pub credentials: Credentials,
    peers: Peers,
    addresses: Vec<SocketAddr>,
    deadline: Instant,
    attempt_timeout: Duration,
}

impl Access {
    /// Loads the operator's credentials. Does not connect yet.
    pub fn open(global: &Global) -> Result<Access, Failure> {
        let folder = admin_folder(global.admin.as_deref())?;
        let credentials = Credentials::load(&folder, Role::Operator, &global.address)?;
        let security = Security::tls(credentials.identity.clone())
            .map_err(|error| Failure::new(Kind::Credentials, error))?;
        let dialer =
            Dialer::new(Arc::new(TcpConnector), Arc::new(security), Revocations::default());
        let addresses = credentials.addresses.clone();
        let deadline = Instant::now() + global.timeout();
        Ok(Access {
            credentials,
            peers: Peers::new(Arc::new(dialer)),
            addresses,
            deadline,
            attempt_timeout: ATTEMPT_TIMEOUT,
        })
    }

    /// Allows the whole timeout again, for the next look of a live view.
    pub fn renew(&mut self, global: &Global) {
        self.deadline = Instant::now() + global.timeout();
    }

    /// Allows the time for moving or verifying data, from now on.
    pub fn wait_long(&mut self, global: &Global) {
        self.deadline = Instant::now() + global.long_timeout();
    }

    /// Lets each call take this long from now on, unless `--timeout` is shorter.
    pub fn allow_slow_calls(&mut self, global: &Global, time: Duration) {
        self.attempt_timeout = time;
        self.deadline = Instant::now() + global.timeout.unwrap_or(time);
    }

    /// Returns the deadline of the command.
    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Returns the status from the president, or from any node if the president does not answer.
    pub async fn status(&mut self) -> Result<Status, Failure> {
        let first =
            self.read(|client, context| async move { client.status(context).await }).await?;
        let mut best = first;
        if let Some(address) = president_address(&best).filter(|_| !speaks_for_itself(&best)) {
            let answer =
                self.ask(address, |client, context| async move { client.status(context).await });
            match answer.await {
                Ok(status) => best = status,
                // Keep the status of the first node.
                Err(error) => tracing::debug!(%address, %error, "the president does not answer"),
            }
        }
        let addresses = best.map.addresses();
        refresh_addresses(&self.credentials.folder, &addresses);
        for address in addresses {
            if !self.addresses.contains(&address) {
                self.addresses.push(address);
            }
        }
        Ok(best)
    }

    /// Sends a read to any node.
    pub async fn read<R, F, Fut>(&mut self, request: F) -> Result<R, Failure>
    where
        F: Fn(AdminClient, Context) -> Fut,
        Fut: Future<Output = Result<R, RpcError>>,
    {
        loop {
            let mut errors = Vec::new();
            for position in 0..self.addresses.len() {
                let address = self.addresses[position];
                match self.ask(address, &request).await {
                    Ok(answer) => {
                        // Try the node that answered first next time.
                        self.addresses.swap(0, position);
                        return Ok(answer);
                    }
                    Err(error) => errors.push(error),
                }
            }
            self.pause(&errors).await?;
        }
    }

    /// Sends a request once to each node that is alive, at the same time. `None`: the node has not answered.
    pub async fn ask_all<R, F, Fut>(
        &self,
        map: &ClusterMap,
        request: F,
    ) -> BTreeMap<NodeId, Option<R>>
    where
        F: Fn(AdminClient, Context) -> Fut,
        Fut: Future<Output = Result<R, RpcError>>,
    {
        let alive = map.nodes.iter().filter(|(_, entry)| entry.condition == NodeCondition::Alive);
        let asked = alive.map(async |(node, entry)| {
            (*node, self.ask(entry.profile.address, &request).await.ok())
        });
        join_all(asked).await.into_iter().collect()
    }

    /// Sends a change to the president.
    pub async fn change<R, F, Fut>(&mut self, repeat: Repeat, request: F) -> Result<R, Failure>
    where
        F: Fn(AdminClient, Context) -> Fut,
        Fut: Future<Output = Result<Result<R, AdminError>, RpcError>>,
    {
        let mut hint = None;
        loop {
            let (mut errors, mut president_missing) = (Vec::new(), false);
            // One attempt more than there are addresses, for an address that a node returns.
            for position in 0..=self.addresses.len() {
                let address = match hint.take() {
                    Some(address) => address,
                    None => match self.addresses.get(position) {
                        Some(address) => *address,
                        None => break,
                    },
                };
                match self.ask(address, &request).await {
                    Ok(Ok(answer)) => return Ok(answer),
                    Ok(Err(AdminError::NotPresident { address: told, .. })) => {
                        president_missing |= told.is_none();
                        hint = told.filter(|told| *told != address);
                    }
                    Ok(Err(AdminError::NoPresident)) => president_missing = true,
                    Ok(Err(error @ AdminError::Unknown)) => {
                        return Err(Failure::new(Kind::Unknown, error));
                    }
                    Ok(Err(error @ AdminError::Refused(_))) => return Err(error.into()),
                    Err(error) if !error.was_not_done() && repeat == Repeat::Never => {
                        return Err(unknown(&error));
                    }
                    Err(error) => errors.push(error),
                }
            }
            if president_missing && Instant::now() >= self.deadline {
                return Err(Failure::new(Kind::Unreachable, AdminError::NoPresident));
            }
            self.pause(&errors).await?;
        }
    }

    /// Sends a request once to one node.
    pub async fn ask<R, F, Fut>(&self, address: SocketAddr, request: F) -> Result<R, CallError>
    where
        F: FnOnce(AdminClient, Context) -> Fut,
        Fut: Future<Output = Result<R, RpcError>>,
    {
        let rest = self.deadline.saturating_duration_since(Instant::now());
        // Allow at least 100 ms, so that a healthy node can answer even with a short timeout.
        let limit = self.attempt_timeout.min(rest.max(Duration::from_millis(100)));
        let target = Target::any(address);
        self.peers
            .call::<AdminClient, AdminRequest, AdminResponse, R, F, Fut>(
                target,
                Service::Admin,
                limit,
                request,
            )
            .await
    }

    /// Pauses between two rounds. Fails if another round cannot succeed.
    async fn pause(&self, errors: &[CallError]) -> Result<(), Failure> {
        let for_good =
            |error: &&CallError| matches!(error, CallError::Connect(error) if !error.may_pass());
        let refusal = errors.iter().find(for_good);
        if let Some(CallError::Connect(error)) = refusal
            && errors.iter().filter(for_good).count() == errors.len()
        {
            return Err(refused(error));
        }
        if Instant::now() >= self.deadline {
            return Err(self.unreachable(errors));
        }
        sleep(ROUND_PAUSE).await;
        Ok(())
    }

    fn unreachable(&self, errors: &[CallError]) -> Failure {
        let last = errors.last().map_or("timed out".to_owned(), ToString::to_string);
        let text = match self.addresses.len() {
            1 => format!("no node answers: {last}"),
            count => format!("none of {count} nodes answers; the last one tried: {last}"),
        };
        Failure::text(Kind::Unreachable, format!("{text}; give another node with --address"))
    }
}

fn refused(error: &ConnectError) -> Failure {
    let kind = match error {
        ConnectError::Tls { .. } | ConnectError::Refused { .. } => Kind::Credentials,
        _ => Kind::Failed,
    };
    Failure::text(kind, error.to_string())
}

fn unknown(error: &CallError) -> Failure {
    let text = format!(
        "{error}: the change may or may not have been applied; check 'ministryctl events' before \
         you retry"
    );
    Failure::text(Kind::Unknown, text)
}

fn speaks_for_itself(status: &Status) -> bool {
    status.president == Some(status.node)
}

fn president_address(status: &Status) -> Option<SocketAddr> {
    status.president.and_then(|president: NodeId| status.map.address(president))
}
