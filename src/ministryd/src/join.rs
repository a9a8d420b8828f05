//! `ministryd join`: creates the data folder of a new node with a join token.

use std::net::SocketAddr;

use anyhow::anyhow;
use ministry_telemetry::progress::Progress;
use ministry_transport::join::{EnrollError, enroll};
use ministry_transport::token::TokenError;
use ministry_transport::{JoinToken, PrivateKey, Role, TcpConnector};
use ministry_types::StoresId;
use ministry_types::format::FEATURE_LEVEL;
use ministry_types::government::NodeProfile;
use ministry_types::settings::NodeSettings;
use tokio::time::timeout;

use crate::cli::JoinArgs;
use crate::failure::Failure;
use crate::folder::NewFolder;
use crate::settings;

/// Returns the profile that the node sends to the president.
pub fn profile(settings: &NodeSettings, stores: Option<StoresId>) -> Result<NodeProfile, Failure> {
    let address = settings.address().map_err(Failure::usage)?;
    let mut metrics_address = settings.metrics;
    // Prometheus and browsers cannot connect to 0.0.0.0.
    if let Some(metrics) = metrics_address.as_mut().filter(|at| at.ip().is_unspecified()) {
        metrics.set_ip(address.ip());
    }
    Ok(NodeProfile {
        address,
        metrics_address,
        failure_domain: settings::failure_domain(settings),
        offers_metadata: settings.offers_metadata,
        storage_weight: settings.storage_weight,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        feature_level: FEATURE_LEVEL,
        stores,
    })
}

/// Joins a cluster. If this fails, the same command with the same folder can be repeated.
pub async fn join(args: &JoinArgs) -> Result<(), Failure> {
    let token: JoinToken = args.token.parse().map_err(|error: TokenError| Failure::usage(error))?;
    let mut settings = NodeSettings::default();
    args.settings.apply(&mut settings);
    settings::check(&settings)?;
    let profile = profile(&settings, None)?;
    let folder = NewFolder::begin(&args.data)?;
    // Saved before it is certified, so that a retry with the same token uses the same key.
    let key = PrivateKey::load_or_create(&folder.identity(), Role::Node)?;
    let joining = enroll(&TcpConnector, &token, key, Role::Node, Some(profile));
    let progress = Progress::begin("waiting for the president");
    let joined = match timeout(args.timeout, joining).await {
        Ok(result) => result.map_err(explain)?,
        Err(_) => {
            return Err(anyhow!(
                "the cluster did not answer within {:?}: run the same command again",
                args.timeout
            )
            .into());
        }
    };
    drop(progress);
    let mut addresses: Vec<SocketAddr> = joined.nodes.iter().map(|node| node.address).collect();
    if addresses.is_empty() {
        addresses = token.addresses;
    }
    folder.finish(&joined.identity, &settings, &addresses)?;
    let peer = joined.identity.peer();
    println!("joined cluster {} as {}", peer.cluster, peer.subject);
    if !args.run {
        println!("next: ministryd run --data {}", args.data.display());
    }
    Ok(())
}

fn explain(error: EnrollError) -> Failure {
    match error {
        EnrollError::WrongRole { .. } => Failure::usage(error),
        other => other.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_on_all_addresses_are_announced_with_the_address_of_the_node() {
        let settings = "listen = '10.0.0.1:7400'\nmetrics = '0.0.0.0:7500'";
        let profile = profile(&toml::from_str(settings).unwrap(), None).ok().unwrap();
        assert_eq!(profile.metrics_address, Some(([10, 0, 0, 1], 7500).into()));
    }
}
