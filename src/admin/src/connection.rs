//! A client of the file system for a command that can run for long.

use std::path::Path;
use std::sync::Arc;

use ministry_client::{Caching, Caller, Client, ClientConfig};
use ministry_transport::{Role, Security};
use ministry_types::limits;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::credentials::{Credentials, admin_folder};
use crate::{Failure, Kind, Options, renewal};

/// A client whose certificate is renewed until this is dropped.
pub struct Connection {
    /// The command must shut it down.
    pub client: Client,
    /// In whose name the command acts: root, unless a grant would give root other ids than the user who runs it.
    pub caller: Caller,
    _renewal: JoinSet<()>,
}

/// Connects as the given client, or else as the operator.
pub async fn connect(options: &Options, identity: Option<&Path>) -> Result<Connection, Failure> {
    connect_with(options, identity, Caching::Read).await
}

/// The same with other caches.
pub async fn connect_with(
    options: &Options,
    identity: Option<&Path>,
    cache: Caching,
) -> Result<Connection, Failure> {
    let (folder, role) = match identity {
        Some(folder) => (folder.to_owned(), Role::Client),
        None => (admin_folder(options.admin.as_deref())?, Role::Operator),
    };
    let Credentials { identity, addresses, .. } =
        Credentials::load(&folder, role, &options.address).map_err(|failure| match role {
            Role::Operator => Failure::text(
                failure.kind,
                format!("{:#}; or use the credentials of a client, as --help says", failure.error),
            ),
            _ => failure,
        })?;
    let security =
        Security::tls(identity).map_err(|error| Failure::new(Kind::Credentials, error))?;
    let security = Arc::new(security);
    let config = ClientConfig::new(Arc::clone(&security), cache);
    let client = timeout(options.timeout(), Client::connect_to(&addresses, config))
        .await
        .map_err(|_| Failure::text(Kind::Unreachable, "no node of the cluster answers in time"))?
        .map_err(|error| Failure::new(Kind::Unreachable, error))?;
    let mut tasks = JoinSet::new();
    tasks.spawn(renewal::keep_fresh(security, folder, client.clone()));
    let caller = if client.maps_ids() { mounting_user() } else { Caller::root() };
    Ok(Connection { client, caller, _renewal: tasks })
}

/// Returns the identity of the user who mounts, for permission checks by the minister.
pub fn mounting_user() -> Caller {
    let uid = rustix::process::geteuid();
    if uid.is_root() {
        return Caller::root();
    }
    let groups = rustix::process::getgroups().unwrap_or_default();
    let groups = groups.into_iter().map(|group| group.as_raw());
    Caller {
        uid: uid.as_raw(),
        gid: rustix::process::getegid().as_raw(),
        groups: groups.take(limits::CALLER_GROUPS_MAX).collect(),
    }
}
