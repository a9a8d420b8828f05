//! Connects with the folder of credentials that `ministryctl client join` creates.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ministry_transport::identity::IdentityFileError;
use ministry_transport::{Identity, Role, Security};
use ministry_types::address::parse_list;
use ministry_types::settings::ADDRESSES_FILE;
use ministry_types::text::{PathText, quoted};
use ministry_types::{Address, small_file};

use super::client::{Caching, Client, ClientConfig, ConnectError};

/// Why [`Client::from_credentials`] has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FromCredentialsError {
    /// The folder is missing, or has no usable credentials of a client. Trying again does not help.
    #[error("cannot use {} as the credentials of a client: {reason}", .folder.text())]
    Folder {
        /// The folder that the program has named.
        folder: PathBuf,
        /// What is wrong with the folder.
        reason: String,
    },
    /// No node has answered, or the nodes have refused the certificate.
    #[error(transparent)]
    Connect(#[from] ConnectError),
}

impl Client {
    /// Connects with the key, the certificate and the node addresses in a folder that `ministryctl client join` has
    /// created. Must be called within a tokio runtime, which runs the tasks of the client.
    pub async fn from_credentials(
        folder: impl AsRef<Path>,
        cache: Caching,
    ) -> Result<Client, FromCredentialsError> {
        let folder = folder.as_ref();
        let unusable = |reason| FromCredentialsError::Folder { folder: folder.to_owned(), reason };
        let security = load_security(folder).map_err(unusable)?;
        let seeds = load_addresses(folder).map_err(unusable)?;
        Ok(Client::connect_to(&seeds, ClientConfig::new(Arc::new(security), cache)).await?)
    }
}

fn load_security(folder: &Path) -> Result<Security, String> {
    let identity = Identity::load(folder, Role::Client).map_err(|error| match error {
        IdentityFileError::NotJoined { path } => format!(
            "{} does not exist; create credentials with `ministryctl client join TOKEN --identity {}`",
            path.text(),
            quoted(&folder.text())
        ),
        other => other.to_string(),
    })?;
    Security::tls(identity).map_err(|error| error.to_string())
}

fn load_addresses(folder: &Path) -> Result<Vec<Address>, String> {
    let explain = |problem: String| {
        format!(
            "the file `{ADDRESSES_FILE}` must list nodes, one HOST:PORT on each line: {problem}"
        )
    };
    let text = File::open(folder.join(ADDRESSES_FILE))
        .and_then(small_file::text)
        .map_err(|error| explain(error.to_string()))?;
    let addresses: Vec<Address> = parse_list(&text).collect::<Result<_, _>>().map_err(explain)?;
    if addresses.is_empty() {
        return Err(explain("it lists none".to_owned()));
    }
    Ok(addresses)
}
