//! Many changes of one client at the same moment, which it sends in batches.

use futures::future::try_join_all;
use ministry_client::{Client, NewObject};
use ministry_types::{FsError, InodeId};

use crate::clients::me;

/// Each caller creates and removes a name. A change that takes effect twice or never fails with `EEXIST` or `ENOENT`.
pub async fn round(client: &Client, directory: InodeId, callers: usize) -> Result<(), FsError> {
    let calls = (0..callers).map(|caller| async move {
        let name = format!("burst-{caller}").into_bytes();
        client.create(&me(), directory, &name, NewObject::file(0o644)).await?;
        client.unlink(&me(), directory, &name).await
    });
    try_join_all(calls).await.map(drop)
}
