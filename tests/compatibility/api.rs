//! A program for 0ce3b96 that calls every method of `Client`. Types are written out to pin them.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use ministry_client::{
    AccessRules, BootClock, Caching, Client, ClientConfig, ConnectError, DataSetup, FileData,
    FileHandle, HeldLease, HeldLeases, Hold, LeaseClock, LeaseCounts, Listing, LockRequest,
    NewMode, NewObject, OpenFlags, Region, WaitFor,
};
use ministry_tests::{Cluster, Plan};
use ministry_transport::{BoxedStream, Connector, Identity, Role, Security, TcpConnector};
use ministry_types::government::ClusterMap;
use ministry_types::locks::{HeldLock, LockKind, LockMode, LockOwner, LockRange};
use ministry_types::operations::{AccessTimes, Name, RenameMode, SetAttributes, XattrMode};
use ministry_types::{Attributes, Caller, Errno, FsError, InodeId, SpaceChange};
use ministry_wire::minister::{FsUsage, ObjectLeases};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

const ROOT: InodeId = InodeId::ROOT;

/// Implements the traits in a `ClientConfig`, so that they cannot gain required methods.
#[derive(Debug)]
struct Custom;

impl LeaseClock for Custom {
    fn now(&self) -> Duration {
        BootClock.now()
    }
}

impl Connector for Custom {
    fn connect(&self, address: SocketAddr) -> BoxFuture<'_, std::io::Result<BoxedStream>> {
        TcpConnector.connect(address)
    }
}

fn config(credentials: &Path, addresses: Vec<SocketAddr>) -> ClientConfig {
    let identity = Identity::load(credentials, Role::Client).unwrap();
    ClientConfig {
        security: Arc::new(Security::tls(identity).unwrap()),
        connector: Arc::new(Custom),
        addresses,
        rng: SmallRng::from_os_rng(),
        clock: Arc::new(Custom),
        cache: Caching::Full,
    }
}

async fn names(client: &Client, me: &Caller) -> Result<(), FsError> {
    let made: Attributes = client.create(me, ROOT, b"d", NewObject::directory(0o755)).await?;
    let directory = made.inode;
    let file = client.create(me, directory, b"a", NewObject::file(0o644)).await?.inode;
    let link = client.create(me, ROOT, b"s", NewObject::symlink("d/a")).await?.inode;
    let target: Vec<u8> = client.readlink(me, link).await?;
    assert_eq!(target, b"d/a");
    assert_eq!(client.link(me, file, ROOT, b"b").await?.links, 2);
    () = client.rename(me, (ROOT, b"b"), (ROOT, b"c"), RenameMode::NoReplace).await?;
    assert_eq!(client.lookup(me, ROOT, b"c").await?.inode, file);
    assert_eq!(client.resolve(me, b"/d/a").await?.inode, file);
    let parent: (InodeId, Name) = client.parent(me, directory).await?;
    assert_eq!(parent, (ROOT, b"d".to_vec()));
    let path: Vec<u8> = client.path_of(me, directory).await?;
    assert_eq!(path, b"/d");
    let listing: Listing = client.list(me, directory, 0_u64, 10_usize, true).await?;
    assert_eq!((listing.entries.len(), listing.end), (1, true));

    let set = SetAttributes { permissions: Some(0o600), ..SetAttributes::default() };
    assert_eq!(client.setattr(me, file, set).await?.permissions, 0o600);
    assert_eq!(client.getattr(me, file).await?.permissions, 0o600);
    let other = Caller { uid: 1, gid: 1, groups: Vec::new() };
    assert_eq!(client.access(&other, file, 4_u32).await, Err(FsError::PermissionDenied));
    () = client.setxattr(me, file, b"user.a", Bytes::from("1"), XattrMode::Create).await?;
    let value: Bytes = client.getxattr(me, file, b"user.a").await?;
    let all: Vec<Vec<u8>> = client.listxattr(me, file).await?;
    assert!(value == "1" && all == [b"user.a"]);
    () = client.removexattr(me, file, b"user.a").await?;

    let _hold: Hold = client.hold(directory).unwrap();
    () = client.unlink(me, directory, b"a").await?;
    () = client.rmdir(me, ROOT, b"d").await?;
    assert_eq!(client.lookup(me, ROOT, b"d").await.unwrap_err().errno(), Errno(libc::ENOENT));
    client.fsync_directory(ROOT).await
}

async fn data(client: &Client, me: &Caller) -> Result<(), FsError> {
    let put: Attributes = client.put(me, ROOT, b"source", 0o644, Bytes::from("12345")).await?;
    let source: FileHandle = client.open(me, put.inode, OpenFlags::READ).await?;
    let (mode, flags) = (NewMode { permissions: 0o666, umask: 0o022 }, OpenFlags::READ_WRITE);
    let (made, file) = client.create_and_open(me, ROOT, b"file", mode, flags, true).await?;
    let file = file.on_behalf_of(me.clone()).appending(false).writing_through(false);
    assert_eq!((file.inode(), file.flags(), file.may_have_set_ids()), (made.inode, flags, false));
    let region: Region = client.open_region(&file, 0..8192_u64)?;
    assert_eq!(region.bytes(), &(0..8192));
    let _: u64 = client.write(&file, 0_u64, Bytes::from(vec![b'a'; 8192])).await?;
    let _: u64 = client.write_at(&file, 1_u64, Bytes::from("b")).await?;
    let _: u64 = client.write_back(&file, 2_u64, Bytes::from("c")).await?;
    assert_eq!(client.copy_range((&source, 1_u64), (&file, 3_u64), 2_u64).await?, 2_u64);
    () = client.fallocate(&file, 4096_u64, 4096_u64, SpaceChange::Punch, true).await?;
    () = client.flush(&file).await?;
    () = client.fsync(&file, false).await?;
    assert_eq!(client.seek(&file, 0_u64, true).await?, Some(4096_u64));
    let read: Bytes = client.read(&file, 0_u64, 6_usize).await?;
    assert_eq!(read, "abc23a");
    let set = SetAttributes { size: Some(6), ..SetAttributes::default() };
    assert_eq!(client.setattr_by(me, &file, set).await?.size, 6);
    let _: Option<Attributes> = file.known();
    let (_, whole): (Attributes, Bytes) = client.get(me, ROOT, b"file").await?;
    assert_eq!(whole, read);

    let held: HeldLeases = client.held_leases();
    let _: (HeldLease, BTreeSet<InodeId>, LeaseCounts) =
        (held.on(made.inode), held.changeable(), held.counts());
    let leases: ObjectLeases = client.leases(me, b"/file").await?;
    assert_eq!(leases.inode, made.inode);
    locks(client, me, &file).await?;
    () = client.close(file).await;
    Ok(())
}

async fn locks(client: &Client, me: &Caller, file: &FileHandle) -> Result<(), FsError> {
    let (inode, range) = (file.inode(), LockRange::WHOLE);
    let [first, second] = [1, 2].map(|number| LockRequest {
        inode,
        handle: file.id(),
        owner: LockOwner { number, kind: LockKind::Posix },
        pid: 7,
        range,
        mode: LockMode::Exclusive,
        wait: WaitFor::Nothing,
    });
    let interrupted = CancellationToken::new();
    () = client.lock(me, &first, &interrupted).await?;
    assert!(client.has_locks(file));
    let holder: Option<HeldLock> = client.test_lock(me, &second).await?;
    assert_eq!(holder.map(|holder| holder.range), Some(range));
    assert_eq!(client.lock(me, &second, &interrupted).await, Err(FsError::Locked));
    () = client.unlock(me, inode, first.owner, range).await?;
    () = client.lock(me, &second, &interrupted).await?;
    () = client.release_owner(me, inode, 2_u64).await?;
    () = client.release_handle(me, file).await;
    () = client.locks_given_back(inode).await;
    assert_eq!(client.test_lock(me, &first).await?, None);
    Ok(())
}

async fn program(credentials: &Path, address: SocketAddr) -> Result<(), FsError> {
    let path = |setup: DataSetup| -> Arc<dyn FileData> { Arc::new(setup.path()) };
    let refused = Client::connect_with_data(config(credentials, Vec::new()), path).await;
    assert_eq!(refused.err(), Some(ConnectError::NoAddresses));

    let connected: Result<Client, ConnectError> =
        Client::connect(config(credentials, vec![address])).await;
    let client = connected.unwrap();
    client.set_cache_size(32_usize << 20);
    client.set_access_rules(AccessRules { files: AccessTimes::Never, ..AccessRules::default() });
    let map: watch::Receiver<Arc<ClusterMap>> = client.map();
    assert!(map.borrow().addresses().contains(&address));
    names(&client, &Caller::root()).await?;
    data(&client, &Caller::root()).await?;
    let usage: FsUsage = client.statfs().await?;
    assert!(usage.free_bytes <= usage.total_bytes);
    () = client.shutdown().await;
    Ok(())
}

#[test]
fn a_program_for_0ce3b96_runs() {
    let cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    let credentials = cluster.new_client("program");
    let address = cluster.ports().node(0).parse().unwrap();
    // The futures must stay `Send`. Without optimization they need a large stack.
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.enable_all().thread_stack_size(32 << 20).build().unwrap();
    let task = runtime.spawn(async move { Box::pin(program(&credentials, address)).await });
    runtime.block_on(task).unwrap().unwrap();
}
