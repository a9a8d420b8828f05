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
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use ministry_transport::{
    CallError, ConnectError, Dialer, Identity, Peers, Renewal, Revocations, Role, Security,
    Service, Target, TcpConnector,
};
use ministry_types::government::{ClusterMap, NodeCondition};
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{Address, NodeId};
use ministry_wire::admin::{AdminClient, AdminError, Status};
use tarpc::client::RpcError;
use tarpc::context::Context;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use crate::credentials::{Credentials, admin_folder, now_seconds, refresh_addresses};
use crate::{Failure, Kind, Options, renewal};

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
    /// Those with which it was opened.
    pub options: Options,
    peers: Peers,
    renewal: Mutex<Renewal>,
    addresses: Vec<Address>,
    deadline: Instant,
    attempt_timeout: Duration,
}

impl Access {
    /// Loads the operator's credentials. Does not connect yet.
    pub fn open(options: &Options) -> Result<Access, Failure> {
        let folder = admin_folder(options.admin.as_deref())?;
        Access::with(options, Credentials::load(&folder, Role::Operator, &options.address)?)
    }

    /// The same with other credentials.
    pub fn with(options: &Options, credentials: Credentials) -> Result<Access, Failure> {
        let security = Security::tls(credentials.identity.clone())
            .map_err(|error| Failure::new(Kind::Credentials, error))?;
        let security = Arc::new(security);
        let renewal = Mutex::new(Renewal::new(Arc::clone(&security), &credentials.folder));
        let dialer = Dialer::new(Arc::new(TcpConnector), security, Revocations::default());
        let addresses = credentials.addresses.clone();
        let deadline = Instant::now() + options.timeout();
        Ok(Access {
            credentials,
            options: options.clone(),
            peers: Peers::new(Arc::new(dialer)),
            renewal,
            addresses,
            deadline,
            attempt_timeout: ATTEMPT_TIMEOUT,
        })
    }

    /// Allows the whole timeout again, for the next look of a live view.
    pub fn renew(&mut self) {
        self.deadline = Instant::now() + self.options.timeout();
    }

    /// Allows the time for moving or verifying data, from now on.
    pub fn wait_long(&mut self) {
        self.deadline = Instant::now() + self.options.long_timeout();
    }

    /// Lets each call take this long from now on, unless `--timeout` is shorter.
    pub fn allow_slow_calls(&mut self, time: Duration) {
        self.attempt_timeout = time;
        self.deadline = Instant::now() + self.options.timeout.unwrap_or(time);
    }

    /// Returns the connections, for calls with their own timeouts.
    pub fn peers(&self) -> Peers {
        self.peers.clone()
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
        self.peers.dialer().book().follow(&best.map, &best.host_names);
        if let Some(president) = president(&best).filter(|_| !speaks_for_itself(&best)) {
            let answer = self
                .ask_node(president, |client, context| async move { client.status(context).await });
            match answer.await {
                Ok(status) => best = status,
                // Keep the status of the first node.
                Err(error) => tracing::debug!(%president, %error, "the president does not answer"),
            }
        }
        if best.president.is_none()
            && let Some(status) = self.find_president(&best.map).await
        {
            best = status;
        }
        let mut addresses =
            Vec::from_iter(best.map.nodes.iter().map(|(node, entry)| best.address(*node, entry)));
        addresses.sort();
        // Without a president, the operator may know better.
        if speaks_for_itself(&best) {
            refresh_addresses(&self.credentials.folder, &addresses);
        }
        for address in addresses {
            if !self.addresses.contains(&address) {
                self.addresses.push(address);
            }
        }
        Ok(best)
    }

    /// Asks the electors that a node has not reached, because only that node may be cut off.
    async fn find_president(&self, map: &ClusterMap) -> Option<Status> {
        let unreached = map
            .nodes
            .iter()
            .filter(|(_, entry)| entry.elector && entry.condition == NodeCondition::Down);
        let mut answers = FuturesUnordered::from_iter(unreached.map(|(node, entry)| {
            self.ask_node(
                Target::node(*node, entry.profile.address),
                |client, context| async move { client.status(context).await },
            )
        }));
        while let Some(answer) = answers.next().await {
            if let Some(status) = answer.ok().filter(speaks_for_itself) {
                return Some(status);
            }
        }
        None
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
                let address = &self.addresses[position];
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
            let answer = self.peers.call(
                Target::node(*node, entry.profile.address),
                Service::Admin,
                self.limit(),
                &request,
            );
            (*node, answer.await.ok())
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
                        Some(address) => address.clone(),
                        None => break,
                    },
                };
                match self.ask(&address, &request).await {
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

    /// Sends a request once to the node at an address.
    pub async fn ask<R, F, Fut>(&self, address: &Address, request: F) -> Result<R, CallError>
    where
        F: FnOnce(AdminClient, Context) -> Fut,
        Fut: Future<Output = Result<R, RpcError>>,
    {
        let answer = self.peers.call_at(address, Service::Admin, self.limit(), request).await?;
        self.keep_certificate_fresh(address).await;
        Ok(answer)
    }

    /// Sends a request once to a node of the last status.
    pub async fn ask_node<R, F, Fut>(&self, node: Target, request: F) -> Result<R, CallError>
    where
        F: FnOnce(AdminClient, Context) -> Fut,
        Fut: Future<Output = Result<R, RpcError>>,
    {
        self.peers.call(node, Service::Admin, self.limit(), request).await
    }

    /// Returns the timeout of one call.
    fn limit(&self) -> Duration {
        let rest = self.deadline.saturating_duration_since(Instant::now());
        // Allow at least 100 ms, so that a healthy node can answer even with a short timeout.
        self.attempt_timeout.min(rest.max(Duration::from_millis(100)))
    }

    /// Renews an operator's certificate at a node that has just answered, if that is due. A failure
    /// does not concern the command; `doctor` reports it.
    async fn keep_certificate_fresh(&self, address: &Address) {
        let identity = &self.credentials.identity;
        if let (Role::Operator, Ok(mut renewal)) = (identity.peer().role(), self.renewal.try_lock())
        {
            let signed =
                renewal::request(&self.peers, identity, std::slice::from_ref(address), false);
            renewal.check(now_seconds(), signed).await;
        }
    }

    /// Renews the certificate, whatever its age. With the hash of an authority, accepts only that one.
    pub async fn renew_certificate(&self, pinned: Option<[u8; 32]>) -> Result<(), Failure> {
        let own = &self.credentials.identity;
        let signed = renewal::request(&self.peers, own, &self.addresses, pinned.is_some());
        let signed = timeout_at(self.deadline, signed).await.map_err(|_| self.unreachable(&[]))?;
        let mut signed = signed.map_err(|reason| Failure::text(Kind::Failed, reason))?;
        if let Some(pinned) = pinned {
            let offered =
                own.renewed(&signed.certificate, signed.authority.get_or_insert_default())?;
            if !offered.trusts_only(pinned) || !offered.is_signed_by_its_authority() {
                let text = "the node offers another authority, and nothing was changed: compare the hash with \
                            'ministryctl authority status'; if it is right, that node is false or outdated";
                return Err(Failure::text(Kind::Credentials, text));
            }
        }
        let has_authority = signed.authority.is_some();
        self.renewal.lock().await.install(signed).await?;
        if has_authority {
            let _else_at_its_next_contact =
                timeout_at(self.deadline, renewal::probe(self.peers.dialer(), &self.addresses))
                    .await;
        }
        Ok(())
    }

    /// Returns the identity in the folder, which may have been renewed meanwhile.
    pub async fn saved_identity(&self) -> Identity {
        self.renewal.lock().await.saved().clone()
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
        // A node that is down must not hide what the others say.
        let is_refusal =
            |error: &&CallError| matches!(error, CallError::Connect(ConnectError::Refused { .. }));
        if let Some(refusal) = errors.iter().find(is_refusal) {
            return Failure::text(
                Kind::Unreachable,
                format!("no node accepts this command: {refusal}"),
            );
        }
        let last = errors.last().map_or("timed out".to_owned(), ToString::to_string);
        let text = match self.addresses.len() {
            1 => format!("no node answers: {last}"),
            count => format!("none of {count} nodes answers; the last one tried: {last}"),
        };
        let moved =
            "if the nodes have new addresses, run 'ministryctl node introduce HOST:PORT...'";
        Failure::text(
            Kind::Unreachable,
            format!("{text}; give another node with --address; {moved}"),
        )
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

fn president(status: &Status) -> Option<Target> {
    let node = status.president?;
    Some(Target::node(node, status.map.address(node)?))
}
