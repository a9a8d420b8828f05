//! The promised types of 0ce3b96 under their paths. The compiler checks them: struct literals and
//! exhaustive matches break if a field or a variant is added, removed or retyped.
//! The root of `ministry_client` must export the same types.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::identity;
use std::error::Error;
use std::fmt::Debug;
use std::hash::Hash;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use ministry_client::client::{Caching, Client, ClientConfig, ConnectError};
use ministry_client::names::{Listing, NewMode, NewObject};
use ministry_client::open::Hold;
use ministry_client::open_files::{AccessRules, FileHandle, OpenFlags};
use ministry_client::regions::Region;
use ministry_client::session_lease::{BootClock, LeaseClock};
use ministry_client::{HeldLease, HeldLeases, LeaseCounts, LockRequest, WaitFor};
#[expect(unused_imports, reason = "only the paths must exist")]
use ministry_client::{
    client::DataSetup,
    data_path::{DataFailure, DataPath},
    file_data::{FileData, Place},
    journal,
    progress::Progress,
    read, space, trace, whole_file, write,
};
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
use rand::rngs::SmallRng;

macro_rules! structs {
    ($($name:ident { $($field:ident: $type:ty),* })*) => {$(
        const _: fn(ministry_client::$name) -> $name =
            |old| $name { $($field: identity::<$type>(old.$field)),* };
    )*};
}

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
        Vec<SocketAddr>, rng: SmallRng, clock: Arc<dyn LeaseClock>, cache: Caching }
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
    [Error + Clone + Eq] FsError, ConnectError;
    [Debug + Copy + Ord] InodeId, MinistryId, Epoch, Era, MapVersion, LogIndex, Incarnation,
        Timestamp, PgId, PoolId, NodeId, ClusterId, ClientId, SessionId, StoresId;
}
