//! The data structures behind `--json` and the tables.
//!
//! The schema is stable: fields may be added. A field changes its name or meaning only with a new
//! [`SCHEMA`] and a note in the changelog. Ids are complete lower-case hexadecimal numbers, times
//! RFC 3339 in UTC, sizes bytes. An absent value is `null`, never missing.

mod audit;
mod authority;
mod backups;
mod check;
mod feed;
mod files;
mod grants;
mod hold;
mod local;
mod migration;
mod mirror;
mod revival;
mod snapshots;
mod stash;
mod tiers;
mod trash;
mod upgrade;
mod usage;
mod volumes;

use ministry_types::text::printable_json;
use serde::Serialize;

pub use audit::{AuditOut, KeyOut};
pub use authority::{AuthorityOut, MachineOut};
pub use backups::{AppliedOut, BackupOut, BackupsOut};
pub use check::{CheckOut, DamageKindOut, DamageOut};
pub use feed::{FeedOffOut, WatchEventOut};
pub use files::{CopiedOut, FileOut, file_type};
pub use grants::{CertificateOut, CertificatesOut, GrantOut, GrantsOut};
pub use hold::HeldOut;
pub use local::{LocalClusterOut, StoppedOut};
pub use migration::{ClerksOut, MigrationOut, MigrationState, PreviewOut, RemovedOut, StayedOut};
pub use mirror::{DifferenceOut, MirrorOut};
pub use revival::{LostNodeOut, RevivalOut, RevivalPlanOut, RevivedLogOut};
pub use snapshots::{
    CreatedSnapshotOut, HistoryOut, KeptOut, RestoredOut, ScheduleOut, SnapshotChangeOut,
    SnapshotOut, SnapshotSpaceOut, SnapshotsOut, VersionOut,
};
pub use stash::{EditOut, ForgottenOut, PathsOut, RemarkOut, StashStatusOut, StashSyncOut};
pub use tiers::{ColdVolumeOut, TierCheckOut, TierOut, TiersOut};
pub use trash::{TrashEntryOut, TrashFailureOut, TrashOut, TrashPolicyOut};
pub use upgrade::{MinistryLevelOut, MountLevelOut, NodeLevelOut, UpgradeOut, UpgradeState};
pub use usage::{QuotaOut, QuotasOut, TotalsOut};
pub use volumes::{VolumeOut, VolumesOut};

/// Version of the schema, in the field `schema` of every document.
pub const SCHEMA: u32 = 1;

/// The JSON document that a command prints.
#[derive(Debug, Serialize)]
pub struct Document<T> {
    /// Version of the schema.
    pub schema: u32,
    /// The content; its fields are at the top level, beside `schema`.
    #[serde(flatten)]
    pub content: T,
}

/// The failure of a command: the last line on standard error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ErrorOut {
    /// What failed and what to do next. The wording may change.
    pub error: String,
    /// `failed`, `usage`, `unreachable`, `credentials` or `unknown`.
    pub kind: &'static str,
    /// The exit code, 1 to 5 in the order of these kinds.
    pub exit_code: u8,
}

/// `status`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct StatusOut {
    /// Id of the cluster.
    pub cluster: String,
    /// The node that answered.
    pub answered_by: String,
    /// The president, if there is one.
    pub president: Option<String>,
    /// Raft term of the president in the cluster log.
    pub term: u64,
    /// Index of the last entry of the cluster log that the answering node has applied.
    pub applied: u64,
    /// Version of the cluster map.
    pub map_version: u64,
    /// What programs notice, and how many more nodes may fail, in sentences.
    pub effects: Vec<String>,
    /// How many more nodes may fail at once, whichever they are. `None`: a part of the cluster does not serve.
    pub spare_nodes: Option<u32>,
    /// What the volumes hold. `None`: the cluster has not told.
    pub contents: Option<ContentsOut>,
    /// Whether `problems` is empty.
    pub healthy: bool,
    /// The problems, one sentence each.
    pub problems: Vec<String>,
    /// Nodes whose file data or log was damaged or outdated lately, one sentence each. The cluster repairs that.
    pub warnings: Vec<String>,
    /// Space in the file system, if known.
    pub usage: Option<UsageOut>,
    /// Placement groups.
    pub placement_groups: PgSummaryOut,
    /// The nodes whose data is being brought up to date, if the president answers.
    pub catching_up: Vec<CatchingUpOut>,
    /// The ministries.
    pub ministries: Vec<MinistryOut>,
    /// The nodes.
    pub nodes: Vec<NodeOut>,
    /// The migrations that are under way.
    pub migrations: Vec<MigrationOut>,
    /// `on`, `off` or `advise`.
    pub balancing: String,
    /// Intervals of the ownership map.
    pub ownership_intervals: usize,
}

/// A node whose data is being brought up to date.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CatchingUpOut {
    /// Id of the node.
    pub node: String,
    /// Its placement groups that are not up to date.
    pub placement_groups: u32,
    /// Further groups that it receives afterwards. Only `seconds_left` includes them.
    pub queued_placement_groups: u32,
    /// Bytes that were compared with their masters.
    pub compared_bytes: u64,
    /// Bytes that differed and were copied.
    pub copied_bytes: u64,
    /// Part of the work that is done.
    pub percent: u32,
    /// Seconds since the beginning.
    pub seconds: u64,
    /// Estimated seconds until the end; `null`: unknown.
    pub seconds_left: Option<u64>,
}

/// Space in the file system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UsageOut {
    /// Total bytes; replicas count once.
    pub total_bytes: u64,
    /// Free bytes.
    pub free_bytes: u64,
    /// Bytes that can still be written.
    pub available_bytes: u64,
    /// Number of inodes.
    pub inodes: u64,
}

/// Numbers of placement groups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct PgSummaryOut {
    /// All placement groups.
    pub total: usize,
    /// Placement groups whose members are all in sync and alive.
    pub whole: usize,
}

/// A ministry.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct MinistryOut {
    /// Number of the ministry.
    pub ministry: u64,
    /// The directory that it was created for.
    pub path: String,
    /// Inode of that directory.
    pub root: u64,
    /// `forming`, `governed` or `down`.
    pub condition: String,
    /// The pending step, or the reason why it is down.
    pub reason: Option<String>,
    /// Epoch of the last appointment.
    pub epoch: u64,
    /// The minister.
    pub minister: Option<String>,
    /// The other members that vote.
    pub clerks: Vec<String>,
    /// Whether the minister serves, as last reported to the president; `null`: unknown.
    pub serving: Option<bool>,
    /// The paths of the subtrees that it was given, as they were then.
    pub subtrees: Vec<String>,
    /// The clerks that were added for reads. They do not vote.
    pub added_clerks: Vec<String>,
    /// Number of its inodes; `null`: unknown.
    pub inodes: Option<u64>,
    /// Its load; `null`: unknown.
    pub load: Option<MinistryLoadOut>,
    /// Removed directories that it is still emptying, counted up to 1,000; `null`: unknown.
    pub detached_directories: Option<u64>,
}

impl MinistryOut {
    /// Returns the paths under which it is shown: at least one.
    pub fn labels(&self) -> &[String] {
        if self.subtrees.is_empty() { std::slice::from_ref(&self.path) } else { &self.subtrees }
    }
}

/// The load of a ministry. 1 is all that one node can do.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct MinistryLoadOut {
    /// All its work at the minister.
    pub minister: f64,
    /// Reads, at all members together.
    pub read: f64,
    /// Changes at the minister, without applying them.
    pub write: f64,
    /// Queries per second.
    pub queries: u64,
    /// Changes per second.
    pub changes: u64,
}

/// `pools`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct PoolsOut {
    /// All pools.
    pub pools: Vec<PoolOut>,
}

/// A pool of file data.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct PoolOut {
    /// Number of the pool.
    pub pool: u8,
    /// Number of replicas, if there are enough nodes.
    pub replicas: usize,
    /// Writes wait while fewer replicas are available.
    pub min_replicas: usize,
    /// The least number of in-sync members among its placement groups.
    pub in_sync_min: usize,
    /// The largest such number.
    pub in_sync_max: usize,
    /// Number of its placement groups.
    pub placement_groups: usize,
    /// The directories of the ministries that use it.
    pub directories: Vec<String>,
}

/// A node.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct NodeOut {
    /// The name of its machine, if the register has it.
    pub host: Option<String>,
    /// Id of the node.
    pub node: String,
    /// Address of the node.
    pub address: String,
    /// Address of its `/metrics` and `/health`.
    pub metrics_address: Option<String>,
    /// Its failure domain.
    pub failure_domain: String,
    /// `alive`, `down` or `revoked`.
    pub condition: String,
    /// Whether it votes in the cluster log.
    pub elector: bool,
    /// Whether its data and roles are being moved to other nodes.
    pub draining: bool,
    /// Whether it takes metadata roles.
    pub offers_metadata: bool,
    /// Its share of the file data.
    pub storage_weight: f64,
    /// Version of `ministryd`.
    pub version: String,
    /// Milliseconds since it last answered the president; `null`: unknown.
    pub answered_ms_ago: Option<u64>,
    /// Size of its disk in bytes; `null`: unknown.
    pub disk_total_bytes: Option<u64>,
    /// Bytes that can still be written there; `null`: unknown.
    pub disk_available_bytes: Option<u64>,
    /// The part of its CPU time that it uses; `null`: unknown.
    pub utilization: Option<f64>,
}

/// `node list`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct NodesOut {
    /// The nodes.
    pub nodes: Vec<NodeOut>,
}

/// `ministries`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct MinistriesOut {
    /// The migrations that are under way.
    pub migrations: Vec<MigrationOut>,
    /// The ministries.
    pub ministries: Vec<MinistryOut>,
}

/// `roles`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RolesOut {
    /// The nodes with their roles.
    pub roles: Vec<RoleOut>,
}

/// The roles of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RoleOut {
    /// The node.
    pub node: String,
    /// Address of the node.
    pub address: String,
    /// `alive`, `down` or `revoked`.
    pub condition: String,
    /// Whether it is the president.
    pub president: bool,
    /// Whether it votes in the cluster log.
    pub elector: bool,
    /// Ministries whose minister it is.
    pub minister_of: Vec<u64>,
    /// Ministries in which it is a clerk.
    pub clerk_of: Vec<u64>,
    /// Whether it is neither president, minister nor clerk.
    pub idle: bool,
    /// Placement groups whose master it is.
    pub master_of_pgs: usize,
    /// Placement groups in which it is a slave.
    pub slave_in_pgs: usize,
}

/// `events`; `--follow` prints one [`EventOut`] per line.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct EventsOut {
    /// The orders, oldest first.
    pub events: Vec<EventOut>,
}

/// One order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct EventOut {
    /// Its index in the cluster log.
    pub index: u64,
    /// Time of the order.
    pub time: String,
    /// The president that gave the order.
    pub president: String,
    /// Kind of the order, one word.
    pub order: String,
    /// Subject of the order.
    pub subject: String,
    /// The order as a sentence.
    pub text: String,
    /// Reason of the order.
    pub reason: String,
}

/// `pgs`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct PgsOut {
    /// The placement groups.
    pub placement_groups: Vec<PgOut>,
}

/// A placement group.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct PgOut {
    /// Number of the placement group.
    pub pg: u32,
    /// Its pool.
    pub pool: u8,
    /// The shard of its objects, which is in the names of their files.
    pub shard: u32,
    /// Its part of the shard. Each split halves it.
    pub shard_fraction: f64,
    /// Epoch of its composition.
    pub epoch: u64,
    /// The member that orders the writes.
    pub master: Option<String>,
    /// The other members.
    pub slaves: Vec<String>,
    /// The members that have every acknowledged write.
    pub in_sync: Vec<String>,
}

/// `where`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct WhereOut {
    /// The path inside the file system.
    pub path: String,
    /// Inode number.
    pub inode: u64,
    /// `file`, `directory`, ….
    pub kind: String,
    /// Size in bytes.
    pub size_bytes: u64,
    /// Bytes allocated on one replica.
    pub allocated_bytes: u64,
    /// The part of those that is in tiers instead, by their names. `None`: its minister has not answered.
    pub cold_bytes: Option<std::collections::BTreeMap<String, u64>>,
    /// The ministry that owns it.
    pub ministry: MinistryOut,
    /// `none`, `inline` (in the ministry) or `chunked` (on storage nodes).
    pub layout: String,
    /// Chunk size in bytes, for a chunked file.
    pub chunk_bytes: Option<u64>,
    /// Number of chunks in the file.
    pub chunks_total: u64,
    /// The first chunks, as many as requested.
    pub chunks: Vec<ChunkOut>,
    /// The leases that clients had on it before this command.
    pub leases: Vec<LeaseOut>,
}

/// `doctor`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DoctorOut {
    /// What programs notice, and how many more nodes may fail, in sentences.
    pub effects: Vec<String>,
    /// How many more nodes may fail at once, whichever they are. `None`: a part of the cluster does not serve.
    pub spare_nodes: Option<u32>,
    /// Whether something needs a person.
    pub needs_you: bool,
    /// What was found, the most urgent first.
    pub findings: Vec<FindingOut>,
    /// Where the nodes are that the findings name only by their ids, in sentences.
    pub places: Vec<String>,
}

/// What the volumes of a cluster hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct ContentsOut {
    /// The volumes beside the root.
    pub volumes: u64,
    /// The size of the files in those. `None`: a minister has not answered.
    pub volume_bytes: Option<u64>,
    /// The size of all files. They are counted once the cluster has a volume, a quota or a trash.
    pub file_bytes: Option<u64>,
    /// The size of the files in all trashes.
    pub trash_bytes: u64,
    /// The size of the files in tiers. `None`: a minister has not counted it.
    pub cold_bytes: Option<u64>,
    /// The number of snapshots.
    pub snapshots: u64,
    /// What only they keep. `None`: it is not measured yet.
    pub snapshot_bytes: Option<u64>,
}

/// `node ok-to-stop`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct OkToStopOut {
    /// Id of the node.
    pub node: String,
    /// Whether all files stay available without it, and the cluster keeps a president.
    pub ok: bool,
    /// What programs would notice without it, in sentences.
    pub effects: Vec<String>,
}

/// A state that an operator should know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FindingOut {
    /// `act`: it needs a person; `heals`: the cluster repairs it; `notice`: nothing is wrong yet.
    pub urgency: String,
    /// The state, in a sentence.
    pub text: String,
    /// What to do, in a sentence.
    pub next: String,
    /// The command to type, if there is one.
    pub command: Option<String>,
    /// The directories in which programs wait; `inode N` where the path is not known.
    pub paths: Vec<String>,
}

/// `top`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct TopOut {
    /// The clients, the busiest first.
    pub clients: Vec<ClientLoadOut>,
    /// The same by user id.
    pub users: Vec<LoadOut>,
    /// The same by ministry.
    pub ministries: Vec<LoadOut>,
    /// The same by directory.
    pub subtrees: Vec<SubtreeLoadOut>,
}

/// The requests of a user, or to a ministry.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct LoadOut {
    /// Id of the user, or number of the ministry.
    pub id: u64,
    /// Path of the ministry.
    pub path: Option<String>,
    /// The requests.
    #[serde(flatten)]
    pub rates: RatesOut,
}

/// The requests for a directory and everything in it that has no row of its own.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct SubtreeLoadOut {
    /// Its path inside the file system.
    pub path: String,
    /// The requests.
    #[serde(flatten)]
    pub rates: RatesOut,
}

/// The requests of a client.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct ClientLoadOut {
    /// Id of the client's key.
    pub client: String,
    /// Its IP address.
    pub address: String,
    /// The requests.
    #[serde(flatten)]
    pub rates: RatesOut,
}

/// Requests per second.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize)]
pub struct RatesOut {
    /// Changes of names and attributes.
    pub changes: f64,
    /// Queries for names and attributes.
    pub queries: f64,
    /// File data that is read, in bytes.
    pub read_bytes: f64,
    /// File data that is written, in bytes; replicas count once.
    pub written_bytes: f64,
}

/// `leases`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct LeasesOut {
    /// The path inside the file system.
    pub path: String,
    /// Inode number.
    pub inode: u64,
    /// Ids of the clients that have the file open, up to a second ago.
    pub open: Vec<String>,
    /// The leases.
    pub leases: Vec<LeaseOut>,
    /// The advisory locks on the file, and the requests that wait for one.
    pub locks: Vec<LockOut>,
    /// The last time that others waited until leases on it were taken back.
    pub last_recall: Option<RecallOut>,
}

/// A lease.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct LeaseOut {
    /// Id of the client's key.
    pub client: String,
    /// `cache`, `write`, `write-later`, `own-directory` or `own-name`.
    pub lease: String,
    /// The first byte and the end (excluded) of each region, if the lease is not on the whole file.
    pub regions: Option<Vec<[u64; 2]>>,
    /// How long the client has had it.
    pub age_seconds: f64,
    /// Whether it is being taken back.
    pub recalled: bool,
}

/// An advisory lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct LockOut {
    /// Id of the client's key.
    pub client: String,
    /// Process id on the client's machine; 0: unknown.
    pub pid: u32,
    /// `flock`, `fcntl`, or `lease`: the client manages the locks of the file, and they are not listed.
    pub kind: String,
    /// `shared` or `exclusive`.
    pub mode: String,
    /// First locked byte.
    pub first: u64,
    /// Last locked byte; `null`: to the end of the file.
    pub last: Option<u64>,
    /// Whether the lock is not granted yet.
    pub waiting: bool,
}

/// A recall.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct RecallOut {
    /// Time since its end.
    pub seconds_ago: f64,
    /// How long it took.
    pub took_seconds: f64,
}

/// One chunk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ChunkOut {
    /// Number of the chunk in the file.
    pub chunk: u64,
    /// Its placement group.
    pub pg: u32,
    /// The replicas, master first.
    pub replicas: Vec<ReplicaOut>,
}

/// One replica of a chunk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ReplicaOut {
    /// The node.
    pub node: String,
    /// Address of the node.
    pub address: Option<String>,
    /// `master` or `slave`.
    pub role: String,
    /// Whether it has every acknowledged write.
    pub in_sync: bool,
}

/// `invite`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct TokensOut {
    /// The tokens.
    pub tokens: Vec<TokenOut>,
}

/// A join token.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct TokenOut {
    /// The token.
    pub token: String,
    /// Time when it expires.
    pub expires: String,
}

/// `network create`, `client join`, `operator join`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct CredentialsOut {
    /// The cluster.
    pub cluster: String,
    /// `node`, `client` or `operator`.
    pub role: String,
    /// Id of the new key.
    pub identity: String,
    /// The folder with the credentials.
    pub folder: String,
    /// The folder with the operator's credentials, for `network create`.
    pub admin_folder: Option<String>,
}

/// `ministry create`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MinistryCreatedOut {
    /// Number of the ministry.
    pub ministry: u64,
    /// The directory that it was created for.
    pub path: String,
    /// Whether it serves already; without `--wait` this may take a moment.
    pub serving: bool,
}

/// `node drain`: what the node still has.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct NodeDrainedOut {
    /// Id of the node.
    pub node: String,
    /// Placement groups of which it is a member.
    pub placement_groups: usize,
    /// Ministries of which it is a member.
    pub ministries: usize,
    /// Whether it votes in the cluster log.
    pub elector: bool,
    /// Whether it is the president.
    pub president: bool,
    /// Fragments of cold data that it holds. `None`: a minister has not counted them.
    pub fragments: Option<u64>,
    /// Whether it has nothing any more, so that it can be removed.
    pub is_empty: bool,
}

/// `scrub`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ScrubOut {
    /// The nodes that are alive.
    pub nodes: Vec<ScrubbedOut>,
    /// Placement groups that lacked a replica or a master, or changed during the scrub. Some of their data may not be verified.
    pub disturbed_groups: usize,
    /// The nodes whose replicas differed, and were repaired.
    pub repaired: Vec<RepairedOut>,
    /// Files whose replicas differ without a majority. Each master names at most 64.
    pub disputed: Vec<DisputedOut>,
    /// Other files that could not be verified or repaired. Each master names at most 64.
    pub failed: Vec<UnverifiedOut>,
}

/// The repairs of a scrub at one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct RepairedOut {
    /// Id of the node.
    pub node: String,
    /// Its replicas that were repaired. A file counts once for each of its placement groups.
    pub objects: u64,
}

/// A file whose replicas differ without a majority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DisputedOut {
    /// Inode number.
    pub inode: u64,
    /// One of its paths; `null`: none was found.
    pub path: Option<String>,
    /// The nodes that have an intact copy.
    pub nodes: Vec<String>,
}

/// A file that a scrub could not verify or repair.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct UnverifiedOut {
    /// Inode number.
    pub inode: u64,
    /// One of its paths; `null`: none was found.
    pub path: Option<String>,
    /// Why.
    pub reason: String,
}

/// The scrub of one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ScrubbedOut {
    /// Id of the node.
    pub node: String,
    /// Whether it is running; `null`: the node did not answer.
    pub running: Option<bool>,
    /// Verified files. A file counts once for each of its placement groups.
    pub files: u64,
    /// Bytes that were replaced by good copies.
    pub repaired_bytes: u64,
    /// Files that could not be verified or repaired.
    pub failed: u64,
}

/// Formats a JSON document.
pub fn json<T: Serialize>(content: T) -> Result<String, serde_json::Error> {
    serde_json::to_string_pretty(&Document { schema: SCHEMA, content })
        .map(|it| printable_json(&it))
}

/// As [`json`], in one line.
pub fn json_line<T: Serialize>(content: T) -> Result<String, serde_json::Error> {
    serde_json::to_string(&Document { schema: SCHEMA, content }).map(|it| printable_json(&it))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use serde_json::Value;

    use super::*;
    use crate::sample::sample;
    use crate::status as report;

    /// Collects the path of every field; all elements of a list share one path.
    fn fields(value: &Value, path: &str, found: &mut BTreeSet<String>) {
        match value {
            Value::Object(object) => {
                for (name, value) in object {
                    let path =
                        if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                    found.insert(path.clone());
                    fields(value, &path, found);
                }
            }
            Value::Array(items) => items.iter().for_each(|item| fields(item, path, found)),
            _ => {}
        }
    }

    fn schema<T: Serialize>(content: T) -> String {
        let value: Value = serde_json::from_str(&json(content).unwrap()).unwrap();
        assert_eq!(value.get("schema"), Some(&Value::from(SCHEMA)));
        let mut found = BTreeSet::new();
        fields(&value, "", &mut found);
        found.remove("schema");
        found.into_iter().collect::<Vec<_>>().join(" ")
    }

    const CATCHING_UP: &str = "compared_bytes copied_bytes node percent placement_groups queued_placement_groups seconds seconds_left";
    const MINISTRY: &str = "added_clerks clerks condition detached_directories epoch inodes load \
        load.changes load.minister load.queries load.read load.write minister ministry path reason \
        root serving subtrees";
    const MIGRATION: &str =
        "began kind left_inodes migration moved_inodes path source state stayed target";
    const NODE: &str = "address answered_ms_ago condition disk_available_bytes disk_total_bytes \
        draining elector failure_domain host metrics_address node offers_metadata storage_weight \
        utilization version";

    fn below(path: &str, names: &str) -> String {
        let names = names.split(' ').map(|name| format!("{path}.{name}"));
        std::iter::once(path.to_owned()).chain(names).collect::<Vec<_>>().join(" ")
    }

    /// A renamed or removed field breaks scripts: increase [`SCHEMA`] and note it in the changelog.
    #[test]
    fn the_form_of_every_document_is_stable() {
        let mut sample = sample(5);
        sample.migrations.push(crate::sample::split());
        let status = format!(
            "answered_by applied balancing {} cluster contents effects healthy map_version {} {} {} ownership_intervals {} president problems spare_nodes term {} warnings",
            below("catching_up", CATCHING_UP),
            below("migrations", MIGRATION),
            below("ministries", MINISTRY),
            below("nodes", NODE),
            below("placement_groups", "total whole"),
            below("usage", "available_bytes free_bytes inodes total_bytes"),
        );
        assert_eq!(schema(report::status(&sample)), status);
        let nodes = NodesOut { nodes: report::nodes(&sample) };
        assert_eq!(schema(nodes), below("nodes", NODE));
        let ministries =
            MinistriesOut { migrations: Vec::new(), ministries: report::ministries(&sample) };
        assert_eq!(schema(ministries), format!("migrations {}", below("ministries", MINISTRY)));
        let roles = RolesOut { roles: report::roles(&sample) };
        let role = "address clerk_of condition elector idle master_of_pgs minister_of node \
            president slave_in_pgs";
        assert_eq!(schema(roles), below("roles", role));
        let pgs = PgsOut { placement_groups: report::pgs(&sample.map) };
        assert_eq!(
            schema(pgs),
            below("placement_groups", "epoch in_sync master pg pool shard shard_fraction slaves")
        );
    }

    #[test]
    fn the_form_of_the_small_documents_is_stable() {
        let event = EventOut {
            index: 1,
            time: String::new(),
            president: String::new(),
            order: String::new(),
            subject: String::new(),
            text: String::new(),
            reason: String::new(),
        };
        let event_fields = "index order president reason subject text time";
        assert_eq!(schema(&event), event_fields);
        assert_eq!(schema(EventsOut { events: vec![event] }), below("events", event_fields));
        let token = TokenOut { token: String::new(), expires: String::new() };
        assert_eq!(schema(TokensOut { tokens: vec![token] }), below("tokens", "expires token"));
        let grant_fields =
            "all_squash client map_gids map_uids path read_only rights root_squash volume";
        assert_eq!(
            schema(GrantsOut { clients: vec![GrantOut::default()] }),
            below("clients", grant_fields)
        );
        let credentials = CredentialsOut {
            cluster: String::new(),
            role: String::new(),
            identity: String::new(),
            folder: String::new(),
            admin_folder: None,
        };
        assert_eq!(schema(credentials), "admin_folder cluster folder identity role");
        let created = MinistryCreatedOut { ministry: 2, path: String::new(), serving: true };
        assert_eq!(schema(created), "ministry path serving");
    }

    #[test]
    fn the_form_of_leases_is_stable() {
        let (client, lease) = (String::new(), String::new());
        let leases = LeasesOut {
            path: String::new(),
            inode: 1,
            open: Vec::new(),
            leases: vec![LeaseOut {
                client,
                lease,
                regions: None,
                age_seconds: 0.1,
                recalled: false,
            }],
            locks: vec![LockOut {
                client: String::new(),
                pid: 1,
                kind: String::new(),
                mode: String::new(),
                first: 0,
                last: None,
                waiting: false,
            }],
            last_recall: Some(RecallOut { seconds_ago: 0.1, took_seconds: 0.1 }),
        };
        let wanted = format!(
            "inode {} {} {} open path",
            below("last_recall", "seconds_ago took_seconds"),
            below("leases", "age_seconds client lease recalled regions"),
            below("locks", "client first kind last mode pid waiting"),
        );
        assert_eq!(schema(leases), wanted);
    }

    #[test]
    fn the_form_of_doctor_and_top_is_stable() {
        let doctor = report::doctor(&sample(3), &[].into(), Vec::new());
        let fields = below("findings", "command next paths text urgency");
        assert_eq!(schema(doctor), format!("effects {fields} needs_you places spare_nodes"));
        let rates = RatesOut::default();
        let part = vec![LoadOut { id: 1, path: None, rates }];
        let top = TopOut {
            clients: vec![ClientLoadOut { client: String::new(), address: String::new(), rates }],
            users: part.clone(),
            ministries: part,
            subtrees: vec![SubtreeLoadOut { path: String::new(), rates }],
        };
        let parts = [
            ("clients", "address changes client"),
            ("ministries", "changes id path"),
            ("subtrees", "changes path"),
            ("users", "changes id path"),
        ];
        let parts = parts
            .map(|(name, first)| below(name, &format!("{first} queries read_bytes written_bytes")));
        assert_eq!(schema(top), parts.join(" "));
    }

    #[test]
    fn the_form_of_where_is_stable() {
        let replica =
            ReplicaOut { node: String::new(), address: None, role: String::new(), in_sync: true };
        let place = WhereOut {
            cold_bytes: None,
            path: String::new(),
            inode: 1,
            kind: String::new(),
            size_bytes: 0,
            allocated_bytes: 0,
            ministry: report::ministries(&sample(3)).remove(0),
            layout: String::new(),
            chunk_bytes: None,
            chunks_total: 1,
            chunks: vec![ChunkOut { chunk: 0, pg: 0, replicas: vec![replica] }],
            leases: Vec::new(),
        };
        let wanted = format!(
            "allocated_bytes chunk_bytes chunks chunks.chunk chunks.pg {} chunks_total cold_bytes inode kind \
             layout leases {} path size_bytes",
            below("chunks.replicas", "address in_sync node role"),
            below("ministry", MINISTRY),
        );
        assert_eq!(schema(place), wanted);
    }
}
