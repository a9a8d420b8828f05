use std::error::Error;
use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use ministry_client::{
    BootClock, Caching, Caller, Client, ClientConfig, FsError, Identity, InodeId, OpenFlags, Role,
    Security, TcpConnector,
};
use rand::SeedableRng;
use rand::rngs::SmallRng;

/// Writes the file `/hello` and reads it back.
pub async fn hello(credentials: &Path) -> Result<Bytes, Box<dyn Error>> {
    let identity = Identity::load(credentials, Role::Client)?;
    let addresses = std::fs::read_to_string(credentials.join("addresses"))?;
    let addresses = addresses.lines().filter(|line| !line.starts_with('#'));
    let seeds = addresses.map(str::parse).collect::<Result<Vec<_>, _>>()?;
    let config = ClientConfig {
        security: Arc::new(Security::tls(identity)?),
        connector: Arc::new(TcpConnector),
        addresses: Vec::new(),
        rng: SmallRng::from_os_rng(),
        clock: Arc::new(BootClock),
        cache: Caching::Full,
    };
    let client = Client::connect_to(&seeds, config).await?;
    let content = write_and_read(&client).await;
    client.shutdown().await; // Also after an error, so that nobody waits for its leases.
    Ok(content?)
}

async fn write_and_read(client: &Client) -> Result<Bytes, FsError> {
    let (caller, flags, exclusive) = (Caller::root(), OpenFlags::READ_WRITE, false);
    let (_, file) =
        client.create_and_open(&caller, InodeId::ROOT, b"hello", 0o644, flags, exclusive).await?;
    client.write(&file, 0, Bytes::from("world")).await?;
    client.fsync(&file, false).await?;
    let content = client.read(&file, 0, 4096).await?;
    client.close(file).await;
    Ok(content)
}
