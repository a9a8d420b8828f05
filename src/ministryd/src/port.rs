//! The port on which a node serves the cluster.

use anyhow::anyhow;
use ministry_transport::{TcpAccept, TcpConnector, resolve};
use ministry_types::settings::NodeSettings;

use crate::failure::Failure;

/// Binds the port of the node.
pub async fn listen(settings: &NodeSettings) -> Result<TcpAccept, Failure> {
    let listen = resolve::local(&TcpConnector, &settings.listen).await?;
    if listen.ip().is_loopback()
        && settings.listen.host_name().is_some_and(|name| name != "localhost")
    {
        tracing::warn!(name = %settings.listen, address = %listen,
            "other machines cannot reach this address: listen on 0.0.0.0, and advertise the name");
    }
    let listener = TcpAccept::bind(listen).await.map_err(|error| {
        anyhow!(
            "cannot listen on {}: {error}; stop the program that uses this address, or choose \
             another with --listen",
            settings.listen
        )
    })?;
    Ok(listener)
}
