//! Uses the file system with the operator's credentials, for the time of one question.

use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;

use ministry_client::{Caching, Client, ClientConfig, ConnectError};
use ministry_transport::Security;
use ministry_types::government::ClusterMap;
use ministry_types::{Attributes, Caller, FsError};
use tokio::time::timeout_at;

use crate::argument::{Argument, explain};
use crate::{Access, Failure, Kind};

/// Looks up an argument. Returns its path in the file system, its attributes and the cluster map that was used.
pub async fn resolve(
    access: &Access,
    argument: &Argument,
) -> Result<(PathBuf, Attributes, Arc<ClusterMap>), Failure> {
    with_path(access, argument, async |client, path| client.resolve(&Caller::root(), path).await)
        .await
}

/// As [`with_client`], about the path that an argument means. Returns that path too.
pub async fn with_path<T>(
    access: &Access,
    argument: &Argument,
    ask: impl AsyncFnOnce(&Client, &[u8]) -> Result<T, FsError>,
) -> Result<(PathBuf, T, Arc<ClusterMap>), Failure> {
    let ask = async |client: &Client| {
        let path = argument.resolve(client, &Caller::root()).await?;
        let bytes = path.as_os_str().as_bytes();
        let answer = ask(client, bytes).await.map_err(|error| explain(bytes, error))?;
        Ok((path, answer))
    };
    let ((path, answer), map) = as_operator(access, ask).await?;
    Ok((path, answer, map))
}

/// Asks about a path as a client of the file system. Returns the answer and the cluster map that was used. The
/// question must be asked as root, because an operator may access every path.
pub async fn with_client<T>(
    access: &Access,
    path: &[u8],
    ask: impl AsyncFnOnce(&Client) -> Result<T, FsError>,
) -> Result<(T, Arc<ClusterMap>), Failure> {
    as_operator(access, async |client| ask(client).await.map_err(|error| explain(path, error)))
        .await
}

/// Does some work with a client that has the operator's credentials. Also returns the cluster map that was used.
pub async fn as_operator<T>(
    access: &Access,
    ask: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
) -> Result<(T, Arc<ClusterMap>), Failure> {
    let asking = async {
        let security = Security::tls(access.credentials.identity.clone())
            .map_err(|error| Failure::new(Kind::Credentials, error))?;
        let config = ClientConfig::new(Arc::new(security), Caching::Read);
        let client = Client::connect_to(&access.credentials.addresses, config)
            .await
            .map_err(|error: ConnectError| Failure::new(Kind::Unreachable, error))?;
        let found = ask(&client).await;
        let map = client.map().borrow().clone();
        let _has_only_read = client.shutdown().await;
        Ok((found?, map))
    };
    timeout_at(access.deadline(), asking).await.unwrap_or_else(|_| {
        let text = "the ministry of the path does not answer: check 'ministryctl status'";
        Err(Failure::text(Kind::Unreachable, text))
    })
}
