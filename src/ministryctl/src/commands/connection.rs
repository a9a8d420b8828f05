//! A client of the file system for a command that can run for long.

use std::sync::Arc;

use ministry_client::{BootClock, Caching, Caller, Client, ClientConfig};
use ministry_transport::{Role, Security, TcpConnector};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::cli::Global;
use crate::cli::identity::IdentityArgs;
use crate::credentials::{Credentials, admin_folder};
use crate::failure::{Failure, Kind};
use crate::{mount, renewal};

/// A client whose certificate is renewed until this is dropped.
pub struct Connection {
    /// The command must shut it down.
    pub client: Client,
    /// In whose name the command acts: root, unless a grant would give root other ids than the user who runs it.
    pub caller: Caller,
    _renewal: JoinSet<()>,
}

/// Connects as the given client, or else as the operator.
pub async fn connect(global: &Global, args: &IdentityArgs) -> Result<Connection, Failure> {
    connect_with(global, args, Caching::Read).await
}

/// The same with other caches.
pub async fn connect_with(
    global: &Global,
    args: &IdentityArgs,
    cache: Caching,
) -> Result<Connection, Failure> {
    let (folder, role) = match &args.identity {
        Some(folder) => (folder.clone(), Role::Client),
        None => (admin_folder(global.admin.as_deref())?, Role::Operator),
    };
    let Credentials { identity, addresses, .. } = Credentials::load(&folder, role, &global.address)
        .map_err(|failure| match role {
            Role::Operator => Failure::text(
                failure.kind,
                format!("{:#}; or use the credentials of a client, as --help says", failure.error),
            ),
            _ => failure,
        })?;
    let security =
        Security::tls(identity).map_err(|error| Failure::new(Kind::Credentials, error))?;
    let security = Arc::new(security);
    let config = ClientConfig {
        security: Arc::clone(&security),
        connector: Arc::new(TcpConnector),
        addresses: Vec::new(),
        rng: rand::SeedableRng::from_os_rng(),
        clock: Arc::new(BootClock),
        cache,
    };
    let client = timeout(global.timeout(), Client::connect_to(&addresses, config))
        .await
        .map_err(|_| Failure::text(Kind::Unreachable, "no node of the cluster answers in time"))?
        .map_err(|error| Failure::new(Kind::Unreachable, error))?;
    let mut tasks = JoinSet::new();
    tasks.spawn(renewal::keep_fresh(security, folder, client.clone()));
    let caller = if client.maps_ids() { mount::mounting_user() } else { Caller::root() };
    Ok(Connection { client, caller, _renewal: tasks })
}
