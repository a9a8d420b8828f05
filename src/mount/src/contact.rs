//! A worker's first contact with the cluster, and what it says if that fails.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use ministry_admin::credentials::Credentials;
use ministry_admin::{Failure, Kind};
use ministry_client::{Client, ClientConfig};
use ministry_transport::{Dialer, Peers, Revocations, Role, Security, Service, TcpConnector};
use ministry_types::format::FeatureLevel;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::{Address, MapVersion};
use ministry_wire::minister::MinistryClient;

use crate::patience::{Miss, Patience};
use crate::plan::Plan;

/// A client that has the cluster map, and what it has connected with.
pub struct Contact {
    pub client: Client,
    pub credentials: Credentials,
    pub security: Arc<Security>,
}

impl Contact {
    /// Each attempt reads the folder again, so a mount that waits gets new addresses and credentials.
    pub async fn make(plan: &Plan, folder: &Path, patience: &Patience) -> Result<Contact, Failure> {
        let load = || Credentials::load(folder, Role::Client, &plan.addresses);
        let attempt = async || {
            let credentials = load().map_err(Miss::Lasting)?;
            let security = security(&credentials).map_err(Miss::Lasting)?;
            let config = ClientConfig::new(Arc::clone(&security), plan.options.caching());
            match Client::connect_to(&credentials.addresses, config).await {
                Ok(client) => Ok(Contact { client, credentials, security }),
                Err(error) => {
                    Err(Miss::Passing(Failure::text(Kind::Unreachable, error.to_string())))
                }
            }
        };
        let silence = || match load() {
            Ok(of) => Failure::text(
                Kind::Unreachable,
                format!("no node has answered yet at {}", list(&of.addresses)),
            ),
            Err(failure) => failure,
        };
        patience.repeat(attempt, async |last| last.unwrap_or_else(silence)).await
    }

    /// Returns why no minister has answered for a path. The mount may have begun at an address that no node advertises.
    pub async fn no_minister(&self, path: &str) -> Failure {
        let text = match &self.unreached().await[..] {
            [] => format!(
                "the nodes answer, but no minister serves {path}: 'ministryctl status' shows the reason; \
                 wait longer with --timeout or the option timeout"
            ),
            unreached => format!(
                "no minister serves {path}, and this machine does not reach {}: a mount needs the addresses that the nodes \
                 advertise; if 'ministryctl status' shows that these run, check routes, firewalls and names here",
                list(unreached)
            ),
        };
        Failure::text(Kind::Unreachable, text)
    }

    /// Returns the advertised addresses at which no node answers.
    async fn unreached(&self) -> Vec<Address> {
        let dialer =
            Dialer::new(Arc::new(TcpConnector), Arc::clone(&self.security), Revocations::default());
        let peers = Peers::new(Arc::new(dialer));
        let probe = async |address: Address| {
            // No map is newer, so the reply is small.
            let call = |client: MinistryClient, context| async move {
                client.map(context, MapVersion(u64::MAX), Duration::ZERO).await
            };
            let answer = peers.call_at(&address, Service::Client, ATTEMPT_TIMEOUT, call).await;
            answer.is_err().then_some(address)
        };
        join_all(self.client.addresses().into_iter().map(probe))
            .await
            .into_iter()
            .flatten()
            .collect()
    }
}

fn list(addresses: &[Address]) -> String {
    Vec::from_iter(addresses.iter().map(Address::to_string)).join(", ")
}

fn security(credentials: &Credentials) -> Result<Arc<Security>, Failure> {
    let security = Security::tls(credentials.identity.clone())
        .map_err(|error| Failure::new(Kind::Credentials, error))?;
    let level = FeatureLevel::of_process().map_err(|error| Failure::new(Kind::Usage, error))?;
    Ok(Arc::new(security.with_level(level)))
}
