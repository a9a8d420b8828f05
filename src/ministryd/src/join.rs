//! `ministryd join`: creates the data folder of a new node with a join token.

use anyhow::anyhow;
use ministry_telemetry::progress::Progress;
use ministry_transport::join::{EnrollError, enroll};
use ministry_transport::token::TokenError;
use ministry_transport::{JoinToken, PrivateKey, Role, TcpConnector, resolve};
use ministry_types::format::FeatureLevel;
use ministry_types::government::NodeProfile;
use ministry_types::settings::NodeSettings;
use ministry_types::text::{PathText, quoted};
use ministry_types::{Address, StoresId};
use tokio::time::timeout;

use crate::cli::JoinArgs;
use crate::failure::Failure;
use crate::folder::NewFolder;
use crate::settings;

/// Returns the profile that the node sends to the president.
pub async fn profile(
    settings: &NodeSettings,
    stores: Option<StoresId>,
) -> Result<NodeProfile, Failure> {
    let address = settings.address().map_err(Failure::usage)?;
    let address = resolve::local(&TcpConnector, &address).await?;
    let mut metrics_address = match &settings.metrics {
        Some(metrics) => Some(resolve::local(&TcpConnector, metrics).await?),
        None => None,
    };
    // Prometheus and browsers cannot connect to 0.0.0.0.
    if let Some(metrics) = metrics_address.as_mut().filter(|at| at.ip().is_unspecified()) {
        metrics.set_ip(address.ip());
    }
    Ok(NodeProfile {
        address,
        metrics_address,
        failure_domain: settings::failure_domain(settings),
        offers_metadata: settings.offers_metadata,
        storage_weight: settings.storage_weight.unwrap_or(1.0),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        feature_level: FeatureLevel::of_process().map_err(Failure::usage)?.0,
        stores,
    })
}

/// Joins a cluster. If this fails, the same command with the same folder can be repeated.
pub async fn join(args: &JoinArgs) -> Result<(), Failure> {
    let token: JoinToken = args.token.parse().map_err(|error: TokenError| Failure::usage(error))?;
    let mut settings = NodeSettings::default();
    args.settings.apply(&mut settings);
    settings::check(&settings, &args.data)?;
    let profile = profile(&settings, None).await?;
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
    let mut addresses: Vec<Address> =
        joined.nodes.iter().map(|node| node.address.clone()).collect();
    if addresses.is_empty() {
        addresses = token.addresses;
    }
    folder.finish(&joined.identity, &settings, &addresses, joined.level)?;
    let peer = joined.identity.peer();
    println!("joined cluster {} as {}", peer.cluster, peer.subject);
    if !args.run {
        println!("next: ministryd run --data {}", quoted(&args.data.text()));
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

    #[tokio::test]
    async fn metrics_on_all_addresses_are_announced_with_the_address_of_the_node() {
        let settings = "listen = '10.0.0.1:7400'\nmetrics = '0.0.0.0:7500'";
        let profile = profile(&toml::from_str(settings).unwrap(), None).await.ok().unwrap();
        assert_eq!(profile.metrics_address, Some(([10, 0, 0, 1], 7500).into()));
    }
}
