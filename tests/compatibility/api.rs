//! The Rust API that `docs/rust-api.md` promises. A program calls the basic methods against a cluster, and the compiler
//! checks the other signatures and the types. Types are written out, and imported by their full paths, to pin them.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::identity;
use std::error::Error;
use std::fmt::Debug;
use std::hash::Hash;
use std::net::SocketAddr;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use ministry_client::client::{Caching, Client, ClientConfig, ConnectError};
use ministry_client::names::{Listing, NewMode, NewObject};
use ministry_client::open::Hold;
use ministry_client::open_files::{AccessRules, FileHandle, OpenFlags};
use ministry_client::regions::Region;
use ministry_client::session_lease::{BootClock, LeaseClock};
use ministry_client::{
    Address, Author, BoxedStream, Capabilities, ConditionalError, Coverage, Cursor, DataCacheUsage,
    DataSetup, EditSession, EphemeralFile, Errno, FileData, FromCredentialsError, HeldLease,
    HeldLeases, Identity, InodeFlags, LeaseCounts, LockConflict, LockRequest, OuterCache,
    Published, QuotaStatus, RegionLock, RegionMode, Snapshot, SnapshotChange, SnapshotDiff,
    SnapshotFile, SnapshotId, SnapshotView, TcpConnector, Totals, TrashEvent, TrashFilter, Version,
    VolumeId, WaitFor, Watch, WatchError, WatchEvent, WatchOptions,
};
use ministry_tests::{Cluster, Plan};
use ministry_transport::security::Security;
use ministry_transport::stream::Connector;
use ministry_types::caller::Caller;
use ministry_types::errors::FsError;
use ministry_types::fencing::{Epoch, Era, LogIndex, MapVersion};
use ministry_types::government::{
    ClusterMap, Divergence, MinistryCondition, MinistryEntry, NodeCondition, NodeEntry, NodeProfile,
};
use ministry_types::ids::{
    ClientId, ClusterId, Incarnation, InodeId, MinistryId, NodeId, PgId, SessionId, StoresId,
};
use ministry_types::inode::{Attributes, FileKind, Timestamp};
use ministry_types::layout::{Layout, SpaceChange, TruncateMark};
use ministry_types::locks::{HeldLock, LockKind, LockMode, LockOwner, LockRange};
use ministry_types::operations::{
    AccessTimes, Entry, Name, RenameMode, SetAttributes, SetTime, XattrMode,
};
use ministry_types::ownership::OwnershipMap;
use ministry_types::placement::{Absence, PgMap, PlacementGroup};
use ministry_types::pools::{PoolId, Pools};
use ministry_types::regions::Regions;
use ministry_wire::hello::Role;
use ministry_wire::minister::{FsUsage, LeaseKind, LeaseReport, LockReport, ObjectLeases};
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
        rng_seed: None,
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
    () = client.close(file).await?;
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
    assert!(client.has_locks(file) && !client.locks_lost(file.id()));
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
    connected.unwrap().shutdown().await.unwrap();
    let connected: Result<Client, FromCredentialsError> =
        Client::from_credentials(credentials, Caching::Full).await;
    let client = connected.unwrap();
    client.set_cache_size(32_usize << 20);
    client.set_access_rules(AccessRules { files: AccessTimes::Never, ..AccessRules::default() });
    let map: watch::Receiver<Arc<ClusterMap>> = client.map();
    assert!(map.borrow().addresses().contains(&address));
    names(&client, &Caller::root()).await?;
    data(&client, &Caller::root()).await?;
    let usage: FsUsage = client.statfs().await?;
    assert!(usage.free_bytes <= usage.total_bytes);
    () = client.shutdown().await.unwrap();
    Ok(())
}

#[test]
fn a_program_for_the_promised_api_runs() {
    let cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    let credentials = cluster.new_client("program");
    let address = cluster.ports().node(0).parse().unwrap();
    // The futures must stay `Send`. Without optimization they need a large stack.
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let runtime = builder.enable_all().thread_stack_size(32 << 20).build().unwrap();
    let task = runtime.spawn(async move { Box::pin(program(&credentials, address)).await });
    runtime.block_on(task).unwrap().unwrap();
}

/// The methods that the program above does not call. Other suites check what they do.
#[expect(dead_code, reason = "it must only compile")]
mod signatures {
    use super::*;

    async fn connections(seeds: &[Address], security: Arc<Security>) -> Result<(), ConnectError> {
        let _: Vec<SocketAddr> = TcpConnector.resolve("host", 1_u16).await.unwrap();
        let config: ClientConfig = ClientConfig::new(security, Caching::default());
        let client: Client = Client::connect_to(seeds, config).await?;
        () = client.set_seeds(seeds);
        let _: (Vec<Address>, InodeId) = (client.addresses(), client.root());
        let _: (bool, bool) = (client.is_read_only(), client.maps_ids());
        Ok(())
    }

    fn failures(folder: std::path::PathBuf, reason: String) -> [FromCredentialsError; 2] {
        [
            FromCredentialsError::Folder { folder, reason },
            FromCredentialsError::Connect(ConnectError::NoAddresses),
        ]
    }

    fn callers() -> [Caller; 2] {
        [Capabilities::NONE, Capabilities::ALL].map(|given| Caller::root().with_capabilities(given))
    }

    async fn files(client: &Client, me: &Caller, lock: &LockRequest) -> Result<(), FsError> {
        let (_, file): (Attributes, FileHandle) =
            client.create_unnamed(me, ROOT, 0o644, OpenFlags::READ_WRITE).await?;
        let _: bool = file.is_append_only();
        let _: Vec<Bytes> = client.read_vectored(&file, 0_u64, 1_usize).await?;
        () = client.write_changes(&file, 0_u64, Bytes::new(), Vec::<Range<usize>>::new()).await?;
        () = client.sync_all().await?;
        () = client.flush_all().await?;
        let _: Option<LockConflict> = client.lock_conflict(me, lock).await?;
        () = client.announce_close(ROOT).await?;
        client.remove_tree(me, ROOT, b"tree").await
    }

    fn caches(client: &Client, outer: Weak<dyn OuterCache>) {
        () = client.set_outer_cache(outer);
        let _: Option<(Attributes, Duration)> = client.leased(ROOT);
        let _: (Duration, bool) = (client.lease_left(ROOT), client.lacks_acl(ROOT));
        let _: (Coverage, DataCacheUsage) = (client.coverage(ROOT), client.data_cache_usage());
        client.limit_data_cache(2_usize, 1_usize)
    }

    async fn volumes(client: &Client, me: &Caller) -> Result<(), FsError> {
        let _: Option<QuotaStatus> = client.quota(ROOT).await?;
        let _: Totals = client.totals(me, ROOT).await?;
        let _: Totals = client.totals_with_progress(me, ROOT, &|_: Totals| {}).await?;
        let (filter, mut report) = (TrashFilter::new("/path"), |_: TrashEvent| {});
        () = client.list_trash(me, &filter, &mut report).await?;
        let _: Option<u64> = client.trash_bound(ROOT).await?;
        () = client.preview_trash_restore(me, &filter, None::<&[u8]>, &mut report).await?;
        () = client.restore_trash(me, &filter, None::<&[u8]>, &mut report).await?;
        client.purge_trash(me, &filter, &mut report).await
    }

    async fn conditions(
        client: &Client,
        me: &Caller,
        old: Version,
    ) -> Result<(), ConditionalError> {
        let new: Version = client.write_if(me, old, Bytes::new()).await?;
        () = client.replace_if(me, (ROOT, b"new"), (ROOT, b"old"), new).await?;
        client.unlink_if(me, ROOT, b"old", new).await
    }

    async fn ephemerals(client: &Client, me: &Caller) -> Result<(), FsError> {
        () = client.set_ephemeral(me, ROOT, true).await?;
        let file: EphemeralFile =
            client.create_ephemeral(me, ROOT, b"a", 0o644, Bytes::new()).await?;
        let _: Version = client.version(me, file.inode()).await?;
        let _: [u64; 2] = [client.sequence(me, file.inode()).await?, file.sequence()];
        let _: Duration = file.lease().await?;
        file.remove().await
    }

    async fn watches(client: &Client, me: &Caller, cursor: Cursor) -> Result<(), WatchError> {
        let _: [WatchOptions; 2] = [WatchOptions::entries(), WatchOptions::name(b"a")];
        let mut watch: Watch = client.watch(me, ROOT, WatchOptions::tree().after(cursor)).await?;
        let event: WatchEvent = watch.next().await?;
        let _: Option<Cursor> = watch.cursor().to_string().parse().ok();
        let _: (&[u8], Option<WatchEvent>, Cursor) =
            (event.name(), watch.try_next(), watch.cursor());
        Ok(())
    }

    async fn attributes(client: &Client, me: &Caller) -> Result<(), FsError> {
        let _: Option<Attributes> = client.with_kept_size(ROOT);
        let mut flags: InodeFlags = client.inode_flags(me, ROOT).await?;
        (flags.is_append_only, flags.is_immutable) = (true, InodeFlags::default().is_immutable);
        client.set_inode_flags(me, ROOT, flags).await
    }

    async fn regions(client: &Client, file: &FileHandle) -> Result<(), FsError> {
        let lock: RegionLock = client.lock_region(file, 0_u64..1, RegionMode::Write).await?;
        let _: (&Range<u64>, [RegionMode; 2]) = (lock.bytes(), [lock.mode(), RegionMode::Read]);
        let data: Bytes = lock.read(0_u64, 1_usize).await?;
        let _: u64 = lock.write(0_u64, data).await?;
        lock.unlock().await
    }

    async fn private_copies(client: &Client, me: &Caller) -> Result<(), FsError> {
        let session: EditSession = client.open_session(me, ROOT, b"a").await?;
        let _: &FileHandle = session.file();
        let _: [Published; 3] =
            [session.publish().await?, Published::Replaced, Published::Conflict(Vec::<u8>::new())];
        Ok(())
    }

    async fn snapshots(client: &Client, me: &Caller) -> Result<[SnapshotView; 2], FsError> {
        let _: Vec<(Snapshot, Vec<u8>)> = client.snapshots_around(me, b"/path").await?;
        let mut all: Vec<Snapshot> = client.snapshots(ROOT).await?;
        let Snapshot { id: SnapshotId(id), volume, ref name, time, slot, .. } = all[0];
        let _: (u64, VolumeId, &String, Timestamp, u16) = (id, volume, name, time, slot);
        let _: [bool; 3] = [all[0].is_scheduled, all[0].is_pinned, all[0].is_doubtful];
        Ok([client.snapshot(ROOT, "name").await?, client.view_of(all.remove(0))])
    }

    async fn views(view: &SnapshotView, me: &Caller) -> Result<(), FsError> {
        let (_, top): (&Snapshot, InodeId) = (view.snapshot(), view.root());
        let _: Attributes = view.getattr(me, top).await?;
        let _: Attributes = view.lookup(me, top, b"a").await?;
        let _: Attributes = view.resolve(me, b"a/b").await?;
        () = view.access(me, top, 4_u32).await?;
        let _: Listing = view.list(me, top, 0_u64, 1_u32).await?;
        let _: Vec<u8> = view.readlink(me, top).await?;
        let _: Bytes = view.getxattr(me, top, b"user.a").await?;
        let _: Vec<Vec<u8>> = view.listxattr(me, top).await?;
        let file: SnapshotFile = view.open(me, top, OpenFlags::READ_WRITE).await?;
        let _: (u64, Bytes) = (file.size(), file.read(0_u64, 1_usize).await?);
        Ok(())
    }

    async fn differences(view: &SnapshotView, me: &Caller) -> Result<(), FsError> {
        let mut diff: SnapshotDiff = view.diff(None::<SnapshotId>);
        let _: Option<u64> = diff.next_bytes().await?;
        let changes: Option<Vec<SnapshotChange>> = diff.next_changes(me).await?;
        for SnapshotChange { before, after, removed, added, kept, hidden, .. } in
            changes.unwrap_or_default()
        {
            let _: ([Option<Attributes>; 2], u64) = ([before, after], hidden);
            let _: [Vec<Vec<u8>>; 3] = [removed, added, kept];
        }
        Ok(())
    }

    fn fields(event: &WatchEvent, filter: &mut TrashFilter) -> Option<(Option<ClientId>, u32)> {
        (filter.before, filter.skips_leftovers) = (None::<Timestamp>, true);
        event.author.map(|Author { client, uid, .. }| (client, uid))
    }
}

/// Fails to compile if a struct gains, loses or retypes a field, or if the root of the crate exports another type.
macro_rules! structs {
    ($($name:ident { $($field:ident: $type:ty),* })*) => {$(
        const _: fn(ministry_client::$name) -> $name =
            |old| $name { $($field: identity::<$type>(old.$field)),* };
    )*};
}

/// Fails to compile if an enum gains, loses or retypes a variant.
macro_rules! enums {
    ($($name:ident { $($variant:ident $({ $($field:tt: $type:ty),* })?),* })*) => {$(
        const _: fn(ministry_client::$name) = |value| {
            match value {
                $($name::$variant $({ $($field: _),* })? => {})*
            }
            $($($(if let $name::$variant { $field: field, .. } = &value {
                identity::<&$type>(field);
            })*)?)*
        };
    )*};
}

/// Fails to compile if a type loses one of these traits.
macro_rules! traits {
    ($([$($bounds:tt)*] $($name:ident),*;)*) => {$(
        const _: fn() = || {
            fn implements<T: Send + Sync + $($bounds)*>() {}
            $(implements::<$name>();)*
        };
    )*};
}

structs! {
    ClientConfig { security: Arc<Security>, connector: Arc<dyn Connector>, addresses:
        Vec<SocketAddr>, rng_seed: Option<u64>, clock: Arc<dyn LeaseClock>, cache: Caching }
    OpenFlags { read: bool, write: bool, execute: bool, append: bool, truncate: bool,
        no_access_time: bool, write_through: bool }
    AccessRules { files: AccessTimes, directories: AccessTimes }
    NewObject { kind: FileKind, permissions: u32, umask: u32, device: u64, target: Vec<u8> }
    NewMode { permissions: u32, umask: u32 }
    Listing { entries: Vec<Entry>, end: bool, parent: InodeId }
    LockRequest { inode: InodeId, handle: u64, owner: LockOwner, pid: u32, range: LockRange, mode:
        LockMode, wait: WaitFor }
    HeldLease { has_records: bool, reads: Regions, writes: Regions, writes_later: bool, is_own:
        bool }
    LeaseCounts { read: usize, write: usize, own: usize }
    Caller { uid: u32, gid: u32, groups: Vec<u32> }
    Attributes { inode: InodeId, kind: FileKind, permissions: u32, uid: u32, gid: u32, links: u32,
        size: u64, allocated_bytes: u64, atime: Timestamp, mtime: Timestamp, ctime: Timestamp,
        btime: Timestamp, device: u64, layout: Layout }
    TruncateMark { sequence: u64, size: u64 }
    Entry { cookie: u64, name: Name, inode: InodeId, kind: FileKind, attributes:
        Option<Attributes> }
    SetAttributes { permissions: Option<u32>, uid: Option<u32>, gid: Option<u32>, size:
        Option<u64>, size_by_handle: bool, atime: Option<SetTime>, mtime: Option<SetTime> }
    LockOwner { number: u64, kind: LockKind }
    LockRange { first: u64, last: u64 }
    HeldLock { session: SessionId, pid: u32, mode: LockMode, range: LockRange }
    FsUsage { total_bytes: u64, free_bytes: u64, available_bytes: u64, inodes: u64 }
    ObjectLeases { inode: InodeId, open: Vec<ClientId>, leases: Vec<LeaseReport>, locks:
        Vec<LockReport>, last_recall: Option<(Duration, Duration)> }
    LeaseReport { client: ClientId, kind: LeaseKind, age: Duration, is_recalled: bool, regions:
        Option<Regions> }
    LockReport { client: ClientId, pid: u32, kind: LockKind, mode: LockMode, range: LockRange,
        is_waiting: bool }
    ClusterMap { cluster: ClusterId, era: Era, version: MapVersion, nodes: BTreeMap<NodeId,
        NodeEntry>, ministries: BTreeMap<MinistryId, MinistryEntry>, ownership: OwnershipMap, pgs:
        PgMap, losses: BTreeMap<PgId, Epoch>, pools: Pools, initial_nodes: u32 }
    NodeEntry { profile: NodeProfile, condition: NodeCondition, elector: bool, draining: bool,
        share: u8 }
    NodeProfile { address: SocketAddr, metrics_address: Option<SocketAddr>, failure_domain:
        String, offers_metadata: bool, storage_weight: f64, version: String, feature_level: u32,
        stores: Option<StoresId> }
    MinistryEntry { epoch: Epoch, minister: Option<NodeId>, members: Vec<NodeId>, joining:
        Option<NodeId>, diverged: Option<Divergence>, condition: MinistryCondition, root: InodeId,
        path: String, pool: PoolId }
    Divergence { node: NodeId, index: LogIndex }
    PgMap { groups: Vec<PlacementGroup> }
    PlacementGroup { epoch: Epoch, master_since: Epoch, master: NodeId, members: Vec<NodeId>,
        in_sync: BTreeMap<NodeId, Incarnation>, away: BTreeMap<NodeId, Absence> }
    Absence { process: Incarnation, witnesses: BTreeSet<NodeId> }
}

enums! {
    Caching { None, Read, Full }
    WaitFor { Nothing, Lock { find_deadlock: bool } }
    Role { Node, Client, Operator }
    FileKind { Regular, Directory, Symlink, Fifo, Socket, CharDevice, BlockDevice }
    Layout { None, Inline, Chunked { chunk_bytes: u64, truncates: Vec<TruncateMark> } }
    SpaceChange { Allocate, Zero, Punch }
    SetTime { Now, At { 0: Timestamp } }
    XattrMode { Either, Create, Replace }
    RenameMode { Replace, NoReplace, Exchange, Whiteout, WhiteoutNoReplace }
    AccessTimes { Relative, Never, Always }
    LockKind { Flock, Posix, Lease }
    LockMode { Shared, Exclusive }
    LeaseKind { Cache, Write, WriteLater, OwnDirectory, OwnName }
    NodeCondition { Alive, Down, Revoked }
    MinistryCondition { Forming { 0: String }, Governed, Down { 0: String } }
    ConnectError { NoAddresses, NoAnswer { 0: Vec<(SocketAddr, String)> } }
    FsError { NotFound, Exists, NotDirectory, IsDirectory, NotEmpty, PermissionDenied,
        NotPermitted, Invalid, NameTooLong, TooManyLinks, FileTooLarge, NoSpace, CrossMinistry,
        Busy, NoAttribute, Range, TooLarge, NotSupported, Stale, Damaged, TimedOut, Overloaded,
        ReadOnly, Quota, TooManyOpenFiles, NoLocks, Deadlock, Interrupted, Locked, LocksLost }
}

const _: fn(u64) -> InodeId = InodeId;
const _: fn(u64) -> MinistryId = MinistryId;
const _: fn(u64) -> Epoch = Epoch;
const _: fn(u64) -> Era = Era;
const _: fn(u64) -> MapVersion = MapVersion;
const _: fn(u64) -> LogIndex = LogIndex;
const _: fn(u64) -> Incarnation = Incarnation;
const _: fn(i64) -> Timestamp = Timestamp;
const _: fn(u32) -> PgId = PgId;
const _: fn(u8) -> PoolId = PoolId;
const _: fn([u8; 32]) -> NodeId = NodeId;
const _: fn([u8; 16]) -> ClusterId = ClusterId;
const _: fn([u8; 16]) -> ClientId = ClientId;
const _: fn([u8; 16]) -> SessionId = SessionId;
const _: fn([u8; 16]) -> StoresId = StoresId;

traits! {
    [Debug + Copy + Default + Eq] OpenFlags, AccessRules, LeaseCounts, FsUsage, Caching,
        AccessTimes;
    [Debug + Clone + Eq] NewObject, Listing, Attributes, Entry, ObjectLeases, LeaseReport,
        MinistryEntry, PlacementGroup, Absence, Layout, MinistryCondition;
    [Debug + Copy + Eq] NewMode, HeldLock, LockReport, Divergence, WaitFor, SetTime, XattrMode,
        RenameMode, NodeCondition;
    [Debug + Clone] LockRequest, Client, FileHandle, HeldLeases;
    [Debug + Clone + Default + Eq] HeldLease, Caller, SetAttributes, PgMap;
    [Debug + Copy + Default + Ord + Hash] TruncateMark;
    [Debug + Copy + Ord + Hash] LockOwner, LockRange, Role, LockKind, LockMode;
    [Debug + Clone + Default + PartialEq] ClusterMap;
    [Debug + Clone + PartialEq] NodeEntry, NodeProfile;
    [Debug + Copy + Eq + Hash] FileKind, SpaceChange;
    [Debug + Copy + Ord] LeaseKind;
    [Debug] Hold, Region, BootClock;
    [Error + Clone + Eq] FsError, ConnectError, FromCredentialsError;
    [Debug + Copy + Ord] InodeId, MinistryId, Epoch, Era, MapVersion, LogIndex, Incarnation,
        Timestamp, PgId, PoolId, NodeId, ClusterId, ClientId, SessionId, StoresId;
}
