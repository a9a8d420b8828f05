//! Limited clients at storage nodes, and their certificates.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ministry_tests::{Cluster, Plan, Program, sizes, upheaval, wait};
use ministry_transport::data_stream::DataStreams;
use ministry_transport::{
    Dialer, Identity, Peers, Revocations, Role, Security, Service, Target, TcpConnector,
};
use ministry_types::capabilities::{Capability, DataAccess};
use ministry_types::government::ClusterMap;
use ministry_types::limits::CHUNK_BYTES;
use ministry_types::{FsError, InodeId, MapVersion, TruncateMark};
use ministry_wire::admin::AdminClient;
use ministry_wire::data::{
    ALL_FILES, CopySource, DataAction, DataError, DataRequest, Extent, checksums,
};
use ministry_wire::minister::MinistryClient;
use tokio::runtime::Runtime;

use crate::text;

const CALL: Duration = Duration::from_secs(3);
const WITHIN: Duration = Duration::from_secs(30);
const READS: [&str; 4] = ["read", "read_replica", "seek", "sync"];
const WRITES: [&str; 4] = ["write", "write_list", "allocate", "copy"];
const READ: DataAction = DataAction::Read { offset: 0, length: 1 };
/// Each file consists of this byte, and each write stores it again.
const BYTE: &[u8] = b"x";

/// Sends single requests to the test's cluster, without the client library.
struct TestClient {
    peers: Peers,
    streams: DataStreams,
    operator: Peers,
    /// The map under which the last request was answered.
    map: Cell<Option<ClusterMap>>,
    runtime: Runtime,
}

struct File {
    inode: InodeId,
    marks: Vec<TruncateMark>,
}

fn dialer(folder: &Path, role: Role) -> Arc<Dialer> {
    let security = Security::tls(Identity::load(folder, role).unwrap()).unwrap();
    Arc::new(Dialer::new(Arc::new(TcpConnector), Arc::new(security), Revocations::default()))
}

impl TestClient {
    fn new(cluster: &Cluster, credentials: &Path) -> TestClient {
        let runtime = Runtime::new().unwrap();
        let _inside = runtime.enter();
        let own = dialer(credentials, Role::Client);
        let operator = Peers::new(dialer(&cluster.top().join("admin"), Role::Operator));
        TestClient {
            peers: Peers::new(Arc::clone(&own)),
            streams: DataStreams::new(own, 1),
            map: Cell::default(),
            operator,
            runtime,
        }
    }

    fn map(&self, cluster: &Cluster) -> Option<ClusterMap> {
        let address = cluster.ports().node(0).parse().unwrap();
        let call = |admin: AdminClient, context| async move { admin.status(context).await };
        Some(
            self.runtime
                .block_on(self.operator.call_at(&address, Service::Admin, CALL, call))
                .ok()?
                .map,
        )
    }

    fn reaches(&self, cluster: &Cluster, node: usize) -> Result<(), String> {
        let address = cluster.ports().node(node).parse().unwrap();
        let call = |client: MinistryClient, context| async move {
            client.map(context, MapVersion(0), Duration::ZERO).await
        };
        let reply =
            self.runtime.block_on(self.peers.call_at(&address, Service::Client, CALL, call));
        reply.map(drop).map_err(|error| error.to_string())
    }

    fn capability(&self, cluster: &Cluster, inode: InodeId) -> Result<Capability, FsError> {
        wait::until(WITHIN, "the minister answers", || {
            let map = self.map(cluster)?;
            let ministry = map.ownership.owner(inode)?;
            let node = map.ministries.get(&ministry)?.minister?;
            let target = Target::node(node, map.address(node)?);
            let call = |client: MinistryClient, context| async move {
                client.capability(context, ministry, None, inode).await
            };
            self.runtime
                .block_on(async { self.peers.call(target, Service::Client, CALL, call).await })
                .ok()?
                .ok()
        })
    }

    /// Returns whether the master, or a slave for `ReadReplica`, carries a request out. Otherwise it must deny it.
    fn may(
        &self,
        cluster: &Cluster,
        file: &File,
        action: &DataAction,
        shown: &[&Capability],
    ) -> bool {
        wait::until(WITHIN, "storage answers", || {
            let map = self.map.take().or_else(|| self.map(cluster))?;
            let pg = map.group_of(file.inode, 0)?;
            let group = map.pgs.get(pg)?;
            let (node, payload) = match action {
                DataAction::ReadReplica { .. } => {
                    (*group.in_sync.keys().find(|node| **node != group.master)?, Bytes::new())
                }
                DataAction::Write { .. } | DataAction::WriteList { .. } => {
                    (group.master, BYTE.into())
                }
                _ => (group.master, Bytes::new()),
            };
            let request = DataRequest {
                truncates: file.marks.clone(),
                capabilities: shown.iter().copied().cloned().collect(),
                ..DataRequest::new(pg, map.object_of(file.inode, 0)?, group.epoch, action.clone())
            };
            let sent = self.streams.request(node, map.address(node)?, request, payload, CALL);
            let is_accepted = match self.runtime.block_on(sent).ok()?.0.result {
                Ok(_) => true,
                Err(DataError::Denied(_)) => false,
                Err(DataError::Waiting(_) | DataError::WrongEpoch { .. }) => return None,
                Err(other) => panic!("{action:?} has passed the check: {other}"),
            };
            self.map.set(Some(map));
            Some(is_accepted)
        })
    }
}

/// Returns one action of each kind. They are decoded by their numbers, so a new kind is among them by itself.
fn all_actions(from: &File) -> Vec<DataAction> {
    let decode = |kind: u8| postcard::from_bytes(&[&[kind][..], &[0; 256]].concat()).ok();
    let mut actions: Vec<DataAction> = (0..128).filter_map(decode).collect();
    let kinds = serde_json::from_str::<DataAction>("\"unknown\"").unwrap_err().to_string();
    assert_eq!(actions.len(), kinds.matches(", ").count(), "a kind is missing: {kinds}");
    for action in &mut actions {
        match action {
            DataAction::Read { length, .. } | DataAction::ReadReplica { length, .. } => *length = 1,
            DataAction::Write { chunk_bytes, checksums: sums, .. } => {
                (*chunk_bytes, *sums) = (CHUNK_BYTES, checksums(0, BYTE))
            }
            DataAction::WriteList { chunk_bytes, extents, .. } => {
                (*chunk_bytes, *extents) = (CHUNK_BYTES, vec![Extent::new(0, BYTE)])
            }
            DataAction::Space { chunk_bytes, length, .. }
            | DataAction::Seek { chunk_bytes, end: length, .. } => {
                (*chunk_bytes, *length) = (CHUNK_BYTES, 1)
            }
            DataAction::Copy { .. } => *action = copy(from),
            _ => {}
        }
    }
    actions
}

fn copy(from: &File) -> DataAction {
    let source = CopySource {
        inode: from.inode,
        offset: 1,
        chunk_bytes: CHUNK_BYTES,
        truncates: from.marks.clone(),
    };
    DataAction::Copy { offset: 0, length: 1, chunk: 0, chunk_bytes: CHUNK_BYTES, source }
}

fn id_of(credentials: &Path) -> String {
    Identity::load(credentials, Role::Client).unwrap().peer().client().unwrap().to_string()
}

/// Creates root's files in chunks. `/team` has one that others may write, one to read, and a closed one.
fn create_files(cluster: &Cluster) -> [File; 4] {
    let script = "mkdir -m 777 team
        for file in team/666 team/644 team/600 666; do
            head -c 20000 /dev/zero | tr '\\0' x >$file; chmod ${file#*/} $file; sync $file
        done";
    Program::script(script).dir(cluster.mount(0)).ok();
    let auditor = TestClient::new(cluster, &cluster.new_client_with("auditor", &["--read-only"]));
    ["team/666", "team/644", "team/600", "666"].map(|name| {
        let inode = InodeId(fs::metadata(cluster.mount(0).join(name)).unwrap().ino());
        match auditor.capability(cluster, inode).unwrap().access {
            DataAccess::Read { truncates } => File { inode, marks: truncates },
            _ => panic!("a read-only client may write {name}"),
        }
    })
}

#[test]
fn storage_accepts_each_kind_of_request_only_within_the_grant() {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let [writable, readable, closed, outside] = &create_files(&cluster);
    let credentials = cluster.new_client_with("team", &["--path", "/team", "--all-squash", "7:7"]);
    let client = TestClient::new(&cluster, &credentials);
    let [to_write, to_read] =
        &[writable, readable].map(|file| client.capability(&cluster, file.inode).unwrap());
    let other = TestClient::new(&cluster, &cluster.new_client_with("other", &["--path", "/"]));
    let accepted = |file: &File, shown: &[&Capability]| {
        let allowed = all_actions(readable).into_iter().filter(|action| {
            let source = Vec::from_iter((action.word() == "copy").then_some(to_read));
            client.may(&cluster, file, action, &[shown, &source].concat())
        });
        BTreeSet::from_iter(allowed.map(|action| action.word()))
    };
    assert_eq!(accepted(writable, &[to_write]), READS.into_iter().chain(WRITES).collect());
    assert_eq!(accepted(readable, &[to_read]), READS.into());

    let edited = &Capability { inode: outside.inode, ..to_write.clone() };
    let of_other = &other.capability(&cluster, outside.inode).unwrap();
    for shown in [&[][..], &[to_write], &[edited], &[of_other]] {
        assert_eq!(accepted(outside, shown), [].into(), "with {shown:?}");
        assert!(!client.may(&cluster, writable, &copy(outside), &[&[to_write], shown].concat()));
    }
    let emptied = |inode| File { inode, marks: vec![TruncateMark { sequence: u64::MAX, size: 0 }] };
    assert_eq!(accepted(&emptied(readable.inode), &[to_read]), [].into());
    assert!(!client.may(&cluster, writable, &copy(&emptied(readable.inode)), &[to_write, to_read]));
    assert_eq!(accepted(&emptied(ALL_FILES), &[]), [].into());
    assert_eq!(accepted(&File { inode: ALL_FILES, marks: Vec::new() }, &[]), ["sync"].into());

    let mount = cluster.add_limited_mount(&["--path", "/team", "--root-squash"]);
    let check = |cluster: &Cluster| {
        assert!(client.may(cluster, readable, &READ, &[to_read]));
        assert_eq!(client.capability(cluster, readable.inode).unwrap().access, to_read.access);
        for file in [closed, outside] {
            assert_eq!(client.capability(cluster, file.inode), Err(FsError::PermissionDenied));
            assert!(!client.may(cluster, file, &READ, &[]));
        }
        let script = "new=$(mktemp -p .); cp 644 $new; sync $new; cmp 666 $new";
        Program::script(script).dir(cluster.mount(mount)).ok();
    };
    check(&cluster);
    if sizes::is_long() {
        upheaval::pass_with(&mut cluster, "/team", |cluster, _| check(cluster));
    }

    assert!(cluster.ctl(&["volume", "remove", "/team"]).fails().err.contains("client list"));
    let id = id_of(&credentials);
    let limit = cluster.ctl(&["client", "limit", &id[..8], "--path", "/team", "--read-only"]);
    assert!(limit.fails().err.contains("is connected"));
    limit.arg("--force").ok();
    let sync = DataAction::Sync { ticket: None };
    wait::until_true(WITHIN, "the old capability ends", || {
        !client.may(&cluster, writable, &sync, &[to_write])
    });
    wait::until_true(WITHIN, "the client is read-only", || {
        client.capability(&cluster, writable.inode).unwrap().access != DataAccess::Write
    });
    for name in ["team/666", "team/644", "666"] {
        assert!(fs::read(cluster.mount(0).join(name)).unwrap() == BYTE.repeat(20_000), "{name}");
    }
}

#[test]
fn no_renewal_second_join_or_lagging_node_gives_a_limited_client_all_rights() {
    let mut cluster = Cluster::with(Plan { nodes: 3, mounts: 0, ..Plan::default() });
    let full = cluster.new_client("full");
    for (words, why) in [
        (&["invite", "--node", "--read-only"][..], "only a client"),
        (&["invite", "--client", "--path", "/missing"], "/missing"),
        (&["invite", "--client", "--all-squash", "7"], "two numbers"),
        (&["invite", "--client", "--map-uids", "0:1"], "--map-uids"),
        (&["client", "limit", "0", "--read-only"], "--path"),
        (&["client", "limit", &id_of(&full), "--path", "/"], "invite it again"),
    ] {
        let ended = cluster.ctl(words).fails();
        assert!(ended.err.contains(why) && ended.out.is_empty(), "{ended}");
    }

    let lagging = if cluster.president() == 2 { 1 } else { 2 };
    cluster.kill_node(lagging);
    let limited = cluster.new_client_with("limited", &["--read-only", "--map-uids", "0:1000:10"]);
    for folder in [&full, &limited] {
        cluster.plain_ctl().args(["client", "renew", "--identity", text(folder)]).ok();
        assert_eq!(Identity::load(folder, Role::Client).unwrap().is_limited(), *folder == limited);
    }
    fs::remove_file(limited.join("client.crt")).unwrap();
    assert!(cluster.join_again("client", &limited).ok().contains("as limited client"));

    cluster.kill_all(false);
    cluster.spawn_node(lagging);
    let [old, new] = [&full, &limited].map(|folder| TestClient::new(&cluster, folder));
    wait::until(WITHIN, "the node serves a full client", || old.reaches(&cluster, lagging).ok());
    let refusal = new.reaches(&cluster, lagging).unwrap_err();
    assert!(refusal.contains("does not know the grant"), "{refusal}");
    cluster.start_all();
    wait::until(WITHIN, "the node has caught up", || new.reaches(&cluster, lagging).ok());

    let list = || cluster.json(&["client", "list"])["clients"].as_array().unwrap().clone();
    // Only a minister knows the path, and the president can still replace it after the start.
    let clients = wait::until(WITHIN, "a minister names the path", || {
        Some(list()).filter(|all| all.iter().all(|one| one["path"] != "/ (not found)"))
    });
    let [only] = &clients[..] else { panic!("{clients:?}") };
    assert!(only["client"] == id_of(&limited) && only["path"] == "/", "{only}");
    assert!(only["read_only"] == true && only["map_uids"] == "0:1000:10", "{only}");
    cluster.ctl(&["client", "revoke", &id_of(&limited)]).ok();
    assert!(list().is_empty());
}
