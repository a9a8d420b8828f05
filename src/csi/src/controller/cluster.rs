//! The controller's access to the cluster: a client for directories, and `ministryctl` for orders.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_client::{
    Address, BootClock, Caching, Caller, Client, ClientConfig, FileKind, FsError, Identity,
    InodeId, NewObject, Role, Security, TcpConnector,
};
use ministry_types::address::parse_list;
use ministry_types::settings::ADDRESSES_FILE;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tonic::Status;

use crate::calls::internal;
use crate::ctl;
use crate::names::{Root, VolumeId};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits the memory of many calls at once.
const COMMANDS_AT_ONCE: usize = 8;

pub struct Cluster {
    admin: PathBuf,
    pub root: Root,
    commands: Semaphore,
}

/// A connected client.
pub struct Tree {
    pub client: Client,
    root: InodeId,
}

#[derive(Deserialize)]
struct Volumes {
    volumes: Vec<Volume>,
}

#[derive(Deserialize)]
struct Volume {
    volume: u64,
    path: String,
    limit_bytes: Option<u64>,
}

impl Cluster {
    pub fn new(admin: PathBuf, root: Root) -> anyhow::Result<Cluster> {
        let cluster = Cluster { admin, root, commands: Semaphore::new(COMMANDS_AT_ONCE) };
        cluster.credentials().map(|_| cluster)
    }

    /// Reads them for each call, because `ministryctl` renews them.
    fn credentials(&self) -> anyhow::Result<(Security, Vec<Address>)> {
        let security = Security::tls(Identity::load(&self.admin, Role::Operator)?)?;
        let text = std::fs::read_to_string(self.admin.join(ADDRESSES_FILE))
            .context("cannot read the addresses")?;
        Ok((security, parse_list(&text).collect::<Result<_, _>>().map_err(anyhow::Error::msg)?))
    }

    pub async fn ctl<T: DeserializeOwned>(&self, words: &[&str]) -> Result<T, Status> {
        let _turn = self.commands.acquire().await;
        self.ctl_at_once(words).await
    }

    /// For a command that takes so long that others must not wait for it.
    pub async fn ctl_at_once<T: DeserializeOwned>(&self, words: &[&str]) -> Result<T, Status> {
        let mut command = ctl::command();
        command
            .env_remove("MINISTRY_IDENTITY")
            .arg("--json")
            .arg("--admin")
            .arg(&self.admin)
            .args(words);
        serde_json::from_slice(&ctl::run(&mut command).await?).map_err(internal)
    }

    /// Connects for some work. Its changes are durable when they return.
    pub async fn with_tree<'a, T>(
        &self,
        work: impl FnOnce(Tree) -> BoxFuture<'a, Result<T, Status>>,
    ) -> Result<T, Status> {
        let (security, addresses) = self.credentials().map_err(internal)?;
        let config = ClientConfig {
            security: Arc::new(security),
            connector: Arc::new(TcpConnector),
            addresses: Vec::new(),
            rng: rand::SeedableRng::from_os_rng(),
            clock: Arc::new(BootClock),
            cache: Caching::None,
        };
        let client =
            tokio::time::timeout(CONNECT_TIMEOUT, Client::connect_to(&addresses, config).boxed())
                .await
                .map_err(|_| Status::unavailable("no node answers"))?
                .map_err(|error| Status::unavailable(error.to_string()))?;
        let result =
            match client.resolve(&Caller::root(), self.root.as_str().as_bytes()).boxed().await {
                Ok(root) => work(Tree { client: client.clone(), root: root.inode }).await,
                Err(FsError::NotFound) => Err(Status::failed_precondition(format!(
                    "the directory {} does not exist",
                    self.root.as_str()
                ))),
                Err(error) => Err(status(error)),
            };
        client.shutdown().boxed().await;
        result
    }

    /// Returns the top directory of a volume.
    pub async fn find(&self, id: &VolumeId) -> Result<Option<InodeId>, Status> {
        let find = |tree: Tree| async move {
            let Some(class) = tree.class(id).await? else { return Ok(None) };
            tree.directory(class, id.name.as_str()).await
        };
        self.with_tree(|tree| find(tree).boxed()).await
    }

    pub async fn require(&self, id: &VolumeId) -> Result<InodeId, Status> {
        self.find(id).await?.ok_or_else(|| Status::not_found(format!("there is no volume {id}")))
    }

    /// Returns a volume of the same name in another storage class.
    pub async fn namesake(&self, id: &VolumeId) -> Result<Option<VolumeId>, Status> {
        let Volumes { volumes } = self.ctl(&["volume", "list"]).await?;
        let mut ours = volumes.iter().filter_map(|of| self.root.volume_at(&of.path));
        Ok(ours.find(|other| other.name == id.name && other != id))
    }

    /// Asks the president, because a client's map can be late.
    pub async fn quota(&self, top: InodeId) -> Result<Option<i64>, Status> {
        let Volumes { volumes } = self.ctl(&["volume", "list"]).await?;
        let bytes = volumes.iter().find(|of| of.volume == top.0).and_then(|of| of.limit_bytes);
        Ok(bytes.map(|bytes| bytes.try_into().unwrap_or(i64::MAX)))
    }
}

impl Tree {
    /// Refuses a symbolic link, which `ministryctl` would follow.
    pub async fn directory(&self, parent: InodeId, name: &str) -> Result<Option<InodeId>, Status> {
        match self.client.lookup(&Caller::root(), parent, name.as_bytes()).boxed().await {
            Ok(found) if found.kind == FileKind::Directory => Ok(Some(found.inode)),
            Ok(found) => Err(Status::failed_precondition(format!(
                "{name} is a {}, and no directory",
                found.kind
            ))),
            Err(FsError::NotFound) => Ok(None),
            Err(error) => Err(status(error)),
        }
    }

    pub async fn make_directory(
        &self,
        parent: InodeId,
        name: &str,
        mode: u32,
    ) -> Result<InodeId, Status> {
        match self
            .client
            .create(&Caller::root(), parent, name.as_bytes(), NewObject::directory(mode))
            .boxed()
            .await
        {
            Err(FsError::Exists) => {
                self.directory(parent, name).await?.ok_or_else(|| status(FsError::NotFound))
            }
            made => made.map(|made| made.inode).map_err(status),
        }
    }

    /// Returns the directory of a volume's storage class.
    pub async fn class(&self, id: &VolumeId) -> Result<Option<InodeId>, Status> {
        self.directory(self.root, id.directory.as_str()).await
    }

    pub async fn make_class(&self, id: &VolumeId) -> Result<InodeId, Status> {
        // Its volumes are open to all users, so other mounts must not list them.
        self.make_directory(self.root, id.directory.as_str(), 0o711).await
    }
}

pub fn status(error: FsError) -> Status {
    match error {
        FsError::NoSpace | FsError::Quota => Status::resource_exhausted(error.to_string()),
        FsError::NotPermitted | FsError::NotDirectory => {
            Status::failed_precondition(error.to_string())
        }
        _ => Status::unavailable(error.to_string()),
    }
}
