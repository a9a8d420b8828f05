//! Name changes through the client library, without a mount.
//!
//! For the comparison with etcd: in both cases a program talks directly to the servers, with many
//! callers on one connection.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bytes::Bytes;
use ministry_client::{Caching, Client, NewObject, Version};
use ministry_types::{Caller, InodeId};

use crate::figures::Side;
use crate::timing::Limit;

/// A client with its runtime.
pub struct Library {
    runtime: tokio::runtime::Runtime,
    client: Client,
}

impl Library {
    /// Connects with the credentials in a folder. The client waits for the commit of each change.
    pub fn connect(identity: &Path) -> Result<Library> {
        let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build()?;
        let client = runtime.block_on(Client::from_credentials(identity, Caching::Read))?;
        Ok(Library { runtime, client })
    }

    /// Creates up to `count` empty files by parallel callers, each in its own subfolder of `/name`.
    pub fn creates(&self, name: &str, callers: usize, count: usize, limit: Limit) -> Result<Side> {
        let each = count / callers;
        self.runtime.block_on(async {
            let top = self.folder(InodeId::ROOT, name).await?;
            let mut folders = Vec::new();
            for caller in 0..callers {
                folders.push(self.folder(top, &caller.to_string()).await?);
            }
            let began = Instant::now();
            let tasks = folders.into_iter().map(|folder| {
                let client = self.client.clone();
                tokio::spawn(create_all(client, folder, each, limit))
            });
            let mut times = Vec::with_capacity(count);
            for task in tasks.collect::<Vec<_>>() {
                times.extend(task.await??);
            }
            Ok(Side::new(times.len() as f64, began.elapsed(), &times))
        })
    }

    /// Makes up to `count` conditional writes by parallel callers, each to its own file.
    pub fn swaps(
        &self,
        callers: usize,
        count: usize,
        value: &'static [u8],
        limit: Limit,
    ) -> Result<Side> {
        self.runtime.block_on(async {
            let top = self.folder(InodeId::ROOT, &format!("swaps-{callers}")).await?;
            let (root, mut work) = (Caller::root(), Vec::new());
            for caller in 0..callers {
                let file = self
                    .client
                    .put(&root, top, caller.to_string().as_bytes(), 0o644, Bytes::new())
                    .await?;
                let version = self.client.version(&root, file.inode).await?;
                work.push(swap_all(self.client.clone(), version, value, count / callers, limit));
            }
            let (began, mut times) = (Instant::now(), Vec::with_capacity(count));
            for task in Vec::from_iter(work.into_iter().map(tokio::spawn)) {
                times.extend(task.await??);
            }
            Ok(Side::new(times.len() as f64, began.elapsed(), &times))
        })
    }

    async fn folder(&self, parent: InodeId, name: &str) -> Result<InodeId> {
        let new = NewObject::directory(0o755);
        let made = self.client.create(&Caller::root(), parent, name.as_bytes(), new).await;
        Ok(made.with_context(|| format!("the folder {name}"))?.inode)
    }
}

impl Drop for Library {
    fn drop(&mut self) {
        self.runtime.block_on(self.client.shutdown()).ok();
    }
}

async fn swap_all(
    client: Client,
    mut version: Version,
    value: &'static [u8],
    count: usize,
    limit: Limit,
) -> Result<Vec<Duration>> {
    let (first, mut times) = (Instant::now(), Vec::with_capacity(count));
    while times.len() < count && first.elapsed() < limit.0 {
        let began = Instant::now();
        version = client.write_if(&Caller::root(), version, value.into()).await?;
        times.push(began.elapsed());
    }
    Ok(times)
}

async fn create_all(
    client: Client,
    folder: InodeId,
    count: usize,
    limit: Limit,
) -> Result<Vec<Duration>> {
    let (first, mut times) = (Instant::now(), Vec::with_capacity(count));
    for number in (0..count).take_while(|_| first.elapsed() < limit.0) {
        let name = format!("file-{number}");
        let began = Instant::now();
        let new = NewObject::file(0o644);
        client.create(&Caller::root(), folder, name.as_bytes(), new).await?;
        times.push(began.elapsed());
    }
    Ok(times)
}
