use std::error::Error;
use std::path::Path;

use bytes::Bytes;
use ministry_client::{Caching, Caller, Client, FsError, InodeId, OpenFlags};

/// Writes the file `/hello` and reads it back.
pub async fn hello(credentials: &Path) -> Result<Bytes, Box<dyn Error>> {
    let client = Client::from_credentials(credentials, Caching::Full).await?;
    let content = write_and_read(&client).await;
    client.shutdown().await?; // Also after an error, so that nobody waits for its leases.
    Ok(content?)
}

async fn write_and_read(client: &Client) -> Result<Bytes, FsError> {
    let (caller, flags, exclusive) = (Caller::root(), OpenFlags::READ_WRITE, false);
    let (_, file) =
        client.create_and_open(&caller, InodeId::ROOT, b"hello", 0o644, flags, exclusive).await?;
    client.write(&file, 0, Bytes::from("world")).await?;
    client.fsync(&file, false).await?;
    let content = client.read(&file, 0, 4096).await?;
    client.close(file).await?;
    Ok(content)
}
