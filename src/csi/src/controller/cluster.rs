//! The controller's access to the cluster: a client for directories, and the library for orders.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_admin::credentials::Credentials;
use ministry_admin::{Access, Failure, Kind, Options, quotas, volumes};
use ministry_client::{
    Address, Caching, Caller, Client, ClientConfig, FileKind, FsError, InodeId, NewObject, Role,
    Security,
};
use tokio::sync::{Semaphore, oneshot};
use tonic::{Code, Status};

use crate::calls::internal;
use crate::names::{Root, VolumeId};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Limits the memory of many calls at once.
const ORDERS_AT_ONCE: usize = 8;

pub struct Cluster {
    admin: PathBuf,
    pub root: Root,
    orders: Semaphore,
}

/// A connected client.
pub struct Tree {
    pub client: Client,
    root: InodeId,
}

impl Cluster {
    pub fn new(admin: PathBuf, root: Root) -> anyhow::Result<Cluster> {
        let cluster = Cluster { admin, root, orders: Semaphore::new(ORDERS_AT_ONCE) };
        cluster.credentials().map(|_| cluster)
    }

    /// Reads them for each call, because orders renew them.
    fn credentials(&self) -> anyhow::Result<(Security, Vec<Address>)> {
        let found = Credentials::load(&self.admin, Role::Operator, &[]).map_err(|of| of.error)?;
        Ok((Security::tls(found.identity)?, found.addresses))
    }

    pub async fn order<T: Send + 'static>(
        &self,
        work: impl AsyncFnOnce(&Options) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Status> {
        let _turn = self.orders.acquire().await;
        self.order_at_once(work).await
    }

    /// For work that takes so long that other orders must not wait for it. It gets a thread, because it may copy a whole volume.
    pub async fn order_at_once<T: Send + 'static>(
        &self,
        work: impl AsyncFnOnce(&Options) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Status> {
        let (mut options, (sender, result)) = (Options::default(), oneshot::channel());
        options.admin = Some(self.admin.clone());
        let run = move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let done = runtime.map_err(Failure::from).and_then(|on| on.block_on(work(&options)));
            let _unless_the_driver_ends = sender.send(done);
        };
        std::thread::Builder::new().spawn(run).map_err(internal)?;
        let result = result.await.map_err(|_| Status::unavailable("the order was cut off"))?;
        result.map_err(|of| Status::new(code(of.kind, of.is_full), of.to_string()))
    }

    /// Connects for some work. Its changes are durable when they return.
    pub async fn with_tree<'a, T>(
        &self,
        work: impl FnOnce(Tree) -> BoxFuture<'a, Result<T, Status>>,
    ) -> Result<T, Status> {
        let (security, addresses) = self.credentials().map_err(internal)?;
        let config = ClientConfig::new(Arc::new(security), Caching::None);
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
        let ended = client.shutdown().boxed().await.map_err(status);
        result.and_then(|done| ended.map(|()| done))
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
        let paths = self.order(async |options| {
            let access = &mut Access::open(options)?;
            let table = volumes::volumes(access).await?;
            Ok(volumes::found_paths(access, &table).await)
        });
        let paths = paths.await?;
        let mut ours = paths.values().filter_map(|path| self.root.volume_at(path));
        Ok(ours.find(|other| other.name == id.name && other != id))
    }

    /// Asks the president, because a client's map can be late.
    pub async fn quota(&self, top: InodeId) -> Result<Option<i64>, Status> {
        let quota = self.order(async move |options| {
            quotas::quota_of(&mut Access::open(options)?, ministry_types::volumes::VolumeId(top))
                .await
        });
        let bytes = quota.await?.and_then(|quota| quota.bytes);
        Ok(bytes.map(|bytes| bytes.try_into().unwrap_or(i64::MAX)))
    }
}

impl Tree {
    /// Refuses a symbolic link, which an order would follow.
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

fn code(kind: Kind, is_full: bool) -> Code {
    match kind {
        Kind::Failed if is_full => Code::ResourceExhausted,
        Kind::Failed => Code::Internal,
        Kind::Usage => Code::InvalidArgument,
        Kind::Credentials => Code::FailedPrecondition,
        // It may have had its effect. With this code, Kubernetes repeats the call until it knows.
        _ => Code::Unavailable,
    }
}
