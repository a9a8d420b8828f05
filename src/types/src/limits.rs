//! The limits of the system, each with its reason.
//!
//! `docs/reference/limits.md` is generated from this file. The first paragraph above a constant
//! says what it limits and why. A line that begins with "When met:" says what a program or a node
//! then sees.

use std::time::Duration;

/// Bytes of one name, as in other Linux file systems.
///
/// When met: `ENAMETOOLONG`.
pub const NAME_BYTES_MAX: usize = 255;
/// Bytes of a symbolic link's target (`PATH_MAX` without the closing NUL).
///
/// When met: `ENAMETOOLONG`.
pub const SYMLINK_BYTES_MAX: usize = 4095;
/// Names of one inode that is not a directory, as in ext4.
///
/// When met: `EMLINK`. The number of subdirectories is not limited.
pub const LINKS_MAX: u32 = 65_000;
/// Bytes of one file: the limit of ext4, where a storage node keeps a file as one sparse file.
///
/// When met: `EFBIG`.
pub const FILE_BYTES_MAX: u64 = 17_592_186_040_320;
/// Files up to this size are stored in their inode, so they need one message and one commit.
///
/// When met: the content moves to storage nodes; no error.
pub const INLINE_BYTES_MAX: usize = 4096;
/// A young file stays in its inode up to this size. That is a new file in a directory where its client syncs files and
/// soon removes them.
///
/// When met: the content moves to storage nodes; no error.
pub const YOUNG_FILE_BYTES_MAX: usize = 32 << 10;
/// Time for which a file is young.
///
/// When met: as above.
pub const YOUNG_AGE_MAX: Duration = Duration::from_secs(5);
/// Young files of a client.
///
/// When met: further new files go to storage nodes; no error.
pub const YOUNG_FILES_MAX: usize = 32;
/// A new file in a client's own directory is staged up to this size: its writes and `close` do not wait for storage.
///
/// When met: the write waits for storage; no error.
pub const STAGED_FILE_BYTES_MAX: usize = 256 << 10;
/// Bytes of the staged writes of a client in one ministry.
///
/// When met: the write waits until they are at storage; no error.
pub const STAGED_BYTES_MAX: usize = 2 << 20;
/// Staged files of a client in one ministry.
///
/// When met: as above.
pub const STAGED_FILES_MAX: usize = 64;
/// Age of the oldest change in a client's journal, or of the oldest kept data of a file.
///
/// When met: further changes wait until it is written; no error.
pub const BACKLOG_AGE_MAX: Duration = Duration::from_millis(100);
/// Bytes of an extended attribute's name (`XATTR_NAME_MAX`).
///
/// When met: `ERANGE`.
pub const XATTR_NAME_BYTES_MAX: usize = 255;
/// Bytes of an extended attribute's value (`XATTR_SIZE_MAX`).
///
/// When met: `E2BIG`.
pub const XATTR_VALUE_BYTES_MAX: usize = 65_536;
/// Bytes of all names and values of one inode's extended attributes; its record keeps the total.
///
/// When met: `ENOSPC`.
pub const XATTRS_BYTES_MAX: usize = 131_072;
/// Entries of an access control list: the kernel passes at most one page of them (`PAGE_SIZE`).
///
/// When met: `E2BIG`.
pub const ACL_ENTRIES_MAX: usize = 511;
/// Supplementary groups of a caller, which every request carries. Linux allows 65,536, NFS 16.
///
/// When met: further groups are ignored.
pub const CALLER_GROUPS_MAX: usize = 1024;

/// Size of a block, which has one checksum.
pub const BLOCK_BYTES: usize = 4096;
/// Part of a disk (one in this number) that file data leaves free for the logs and the state of the
/// node, up to [`DISK_RESERVE_BYTES_MAX`].
///
/// When met: `ENOSPC` for writes that allocate blocks. When less than half of the reserve is free,
/// a minister on the node also answers `ENOSPC` to new names, and to longer small files and
/// attributes. Files can still be removed.
pub const DISK_RESERVE_PART: u64 = 10;
/// Maximum of the disk reserve, because logs and state do not grow with the disk.
///
/// When met: a larger disk reserves no more than this.
pub const DISK_RESERVE_BYTES_MAX: u64 = 1 << 30;
/// Size of a chunk, unless the layout of the file has another.
pub const CHUNK_BYTES: u64 = 64 << 20;
/// Truncations of one file that storage has not confirmed.
///
/// When met: a further truncation is retried until storage has confirmed an earlier one, up to
/// [`OPERATION_TIMEOUT`], then `EAGAIN`.
pub const TRUNCATE_MARKS_MAX: usize = 64;
/// Bytes of file data in one frame: the largest request of FUSE.
///
/// When met: a larger read or write is split; a larger frame closes the connection.
pub const DATA_FRAME_BYTES_MAX: usize = 1 << 20;
/// Extents in one list write. A new master compares those of unfinished writes one by one.
///
/// When met: the client sends another request; a node rejects a longer list.
pub const LIST_EXTENTS_MAX: usize = 16;
/// Concurrent requests on one data stream. This bounds what a node buffers for a client.
///
/// When met: the node reads no further request from the connection until it has answered one.
pub const DATA_REQUESTS_PER_STREAM_MAX: usize = 64;
/// Data streams from one process to one node.
pub const DATA_STREAMS_PER_PEER: usize = 2;

/// Bytes of one frame of control traffic.
///
/// When met: the receiver closes the connection after the frame header.
pub const CONTROL_FRAME_BYTES_MAX: usize = 8 << 20;
/// Concurrent requests on one control connection.
///
/// When met: busy; the caller retries after a pause.
pub const CONTROL_REQUESTS_PER_CONNECTION_MAX: usize = 1024;
/// Concurrent client requests on one node, over all connections. This bounds the memory for
/// requests, however many clients there are.
///
/// When met: busy; the client retries after a pause, up to [`OPERATION_TIMEOUT`].
pub const CLIENT_REQUESTS_PER_NODE_MAX: usize = 4096;
/// Memory of the concurrent client requests on one node, with their replies.
///
/// When met: busy, as above.
pub const CLIENT_REQUEST_BYTES_PER_NODE_MAX: usize = 256 << 20;
/// Bytes of one command in a log. It is smaller than a frame, so an entry always fits into one.
///
/// When met: the change is rejected.
pub const COMMAND_BYTES_MAX: usize = 1 << 20;
/// Commands in one entry of a ministry's log.
pub const ENTRY_COMMANDS_MAX: usize = 256;
/// Bytes of the commands in one log entry; a larger command gets its own entry.
pub const ENTRY_BYTES_MAX: usize = 256 << 10;
/// Bytes of the commands in one append to a log.
pub const APPEND_BYTES_MAX: usize = 4 << 20;
/// Bytes of one block of a snapshot that is sent.
pub const SNAPSHOT_BLOCK_BYTES: usize = 1 << 20;

/// Timeout of one attempt of a call.
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout of one operation of a program, with all attempts. A hard mount has none.
///
/// When met: `ETIMEDOUT`; a change may or may not have happened.
pub const OPERATION_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout of a connection attempt, with the handshake.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Bytes that a slow transfer must move within its timeout, to get that time again.
pub const PROGRESS_BYTES: usize = 16 << 10;
/// Size of a padded message between nodes. It fills a jumbo frame, so it does not pass a port with a wrong MTU.
pub const PADDED_BYTES: usize = 9 << 10;
/// Interval at which a connection between nodes pads one of its small messages.
pub const PADDING_INTERVAL: Duration = Duration::from_secs(1);
/// Concurrent handshakes on one node. They are limited because they cost CPU time for callers that
/// are not yet authenticated.
///
/// When met: further callers wait; after [`CONNECT_TIMEOUT`] they are disconnected and retry.
pub const HANDSHAKES_MAX: usize = 256;
/// Additional handshakes for callers from the addresses of nodes, so that idle connections of
/// unknown callers cannot block nodes.
///
/// When met: further callers from these addresses wait like all others.
pub const HANDSHAKES_FOR_NODES: usize = 64;
/// Connections to one node.
///
/// When met: a new connection is closed; the caller retries after a pause.
pub const CONNECTIONS_MAX: usize = 16_384;
/// Part of [`CONNECTIONS_MAX`] that is reserved for callers from the addresses of nodes.
///
/// When met: as [`CONNECTIONS_MAX`], for all other callers.
pub const CONNECTIONS_FOR_NODES: usize = 1_024;
/// Connections to one node from one IP address with the same client certificate, so that one client cannot use up the
/// connections of the others. A mount needs a handful.
///
/// When met: a new connection is rejected with the reason; the caller retries after a pause.
pub const CONNECTIONS_PER_CLIENT_MAX: usize = 1_024;
/// Connections to one node from all machines that share a client certificate.
///
/// When met: as [`CONNECTIONS_PER_CLIENT_MAX`].
pub const CONNECTIONS_PER_CERTIFICATE_MAX: usize = 12_288;
/// Connections from one process to others.
///
/// When met: closed connections are forgotten; if there are none, the call fails and is retried.
pub const PEER_CONNECTIONS_MAX: usize = 4_096;

/// Concurrent changes of one session: the replay slots that a ministry keeps for it.
///
/// When met: further changes of the client wait for a slot.
pub const SLOTS_PER_SESSION: u32 = 64;
/// Changes that share one call. Less than the slots, so that the minister works on one batch while another is synced.
///
/// When met: further changes go in another call.
pub const BATCH_CHANGES_MAX: usize = 32;
/// Concurrent queries of one session. The client queues further ones itself, because a busy node
/// would reject them, and the retries would add to its load.
///
/// When met: further queries of the client wait until one is answered.
pub const QUESTIONS_PER_SESSION: usize = 256;
/// Sessions of one ministry.
///
/// When met: busy; a mount waits, then fails with a message.
pub const SESSIONS_PER_MINISTRY_MAX: usize = 100_000;
/// A session expires when its client sends nothing for this long.
pub const SESSION_TIMEOUT: Duration = Duration::from_secs(5);
/// Replaces `SESSION_TIMEOUT` on an overloaded node, where keep-alives may be unread. Leases lapse as usual.
pub const SESSION_TIMEOUT_IN_OVERLOAD: Duration = Duration::from_secs(30);
/// How long a silent client keeps the locks that nobody else asks for.
pub const SUSPENDED_LOCKS_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Expired sessions of which a ministry keeps locks, open files and the right to send changes. When met: the oldest loses them.
pub const SUSPENSIONS_PER_MINISTRY_MAX: usize = 1024;
/// Interval at which a client renews its sessions.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// How long a client may use its cache after it has sent a renewal of its read lease.
pub const READ_LEASE: Duration = Duration::from_millis(400);
/// How long changes wait for a client that does not confirm the recall of something that it only caches.
pub const RECALL_TIMEOUT: Duration = Duration::from_secs(1);
/// A client closes a session without open files that no call has used for this long. All but the three that it has used
/// last go after a tenth of that.
pub const SESSION_IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// Interval at which a minister logs the unlogged changes of files. A longer interval needs fewer
/// log entries; with a shorter one, clients keep less.
///
/// When met: nothing; it is an interval.
pub const SETTLE_INTERVAL: Duration = Duration::from_millis(100);
/// Interval at which access times are logged, if no other change logs them earlier.
///
/// When met: nothing; it is an interval.
pub const ACCESS_SETTLE_INTERVAL: Duration = Duration::from_secs(10);
/// Files of one ministry with unlogged changes.
///
/// When met: each write waits for the log; no error.
pub const UNLOGGED_FILES_MAX: usize = 65_536;
/// Memory of a minister for unlogged changes.
///
/// When met: each write waits for the log; no error.
pub const UNLOGGED_BYTES_MAX: usize = 64 << 20;
/// Bytes of writes to one ministry that a client keeps until they are logged.
///
/// When met: writes wait until the minister has logged some; no error.
pub const UNLOGGED_BYTES_PER_SESSION_MAX: usize = 16 << 20;
/// Leases of one ministry, one for each inode and client, at up to 200 bytes each. The setting `leased_inodes_max`
/// changes it for the leases of caches.
///
/// When met: the minister takes the oldest leases of the largest holder back, which asks it again; no error.
pub const LEASED_INODES_MAX: usize = 1 << 20;
/// Inodes whose records a client caches for one ministry, with the default size of its cache. A larger one holds more.
///
/// When met: the client gives up the leases that it has not used for the longest time; no error.
pub const CACHED_INODES_MAX: usize = 1 << 17;
/// Names that come with an existing directory that a client gets for itself.
///
/// When met: the client loads pages of names as it needs them; no error.
pub const OWN_ENTRIES_MAX: u32 = 4096;
/// Files of one request whose names a client wants to change itself.
///
/// When met: the client requests further files later; no error.
pub const OWN_NAMES_AT_ONCE_MAX: usize = 1024;
/// Bytes of file data that a client caches, and of records for all ministries together. A mount sizes its cache of read data by
/// the available memory instead. The mount option `cache_size` sets both.
///
/// When met: what was not used for the longest time leaves the cache; no error.
pub const CACHED_BYTES_MAX: usize = 64 << 20;
/// Bytes of written data that a client keeps before storage has them.
///
/// When met: writes wait until some of it is written; no error.
pub const UNWRITTEN_BYTES_MAX: usize = 64 << 20;
/// The same for one file.
///
/// When met: as above.
pub const UNWRITTEN_BYTES_PER_FILE_MAX: usize = 8 << 20;
/// How long a new minister holds back what a silent session has claimed: until it expires. The other
/// clients send at once the writes that the previous minister had not logged.
///
/// When met: the minister serves these inodes too; writes of the missing session that were not
/// synced may be lost.
pub const RECLAIM_GRACE: Duration = SESSION_TIMEOUT;
/// Time for which a busy client keeps a directory or file that other busy clients wait for.
///
/// When met: the next of them gets it; no error.
pub const TENURE: Duration = Duration::from_millis(8);
/// Wait for such a tenure.
///
/// When met: the clients send their changes to the minister for a while; no error.
pub const TENURE_WAIT_MAX: Duration = Duration::from_millis(250);
/// Clients that have one directory or file in tenures.
///
/// When met: they send their changes to the minister for a while; no error.
pub const TENURE_CLIENTS_MAX: usize = 8;
/// Entries of a directory at which tenures can begin.
///
/// When met: clients that change it at once send their changes to the minister; no error.
pub const TENURE_ENTRIES_MAX: u64 = 1 << 16;
/// Timeout of a turn to append.
///
/// When met: the next writer gets the turn; the previous one writes its bytes again, after them.
pub const APPEND_TURN_TIMEOUT: Duration = Duration::from_secs(5);
/// Locks and waiting requests of one inode. Each change of a lock rewrites all of them.
///
/// When met: `ENOLCK`.
pub const LOCKS_PER_INODE_MAX: usize = 4096;
/// Locks and waiting requests of one session. At its end, one log entry releases all of them.
///
/// When met: `ENOLCK`.
pub const LOCKS_PER_SESSION_MAX: u64 = 100_000;
/// Locks of one file that a client manages itself, under a lease.
///
/// When met: the client returns the lease, and each further lock call is a commit; no error.
pub const LEASED_LOCKS_MAX: usize = 64;
/// Steps of the search for a deadlock. Deadlocks of longer chains are not found.
///
/// When met: the processes wait until one of them gives up; no error.
pub const DEADLOCK_STEPS_MAX: usize = 256;
/// Waiting lock requests that one call to the minister asks about.
///
/// When met: the client makes several calls; no error.
pub const AWAITED_LOCKS_MAX: usize = 512;
/// How long a lock request lets earlier requests go first, if no held lock conflicts with it.
pub const LOCK_TURN_TIMEOUT: Duration = Duration::from_secs(1);
/// Entries in one reply to a directory listing.
///
/// When met: the listing continues in a further reply; no error.
pub const LISTING_ENTRIES_MAX: usize = 1024;
/// The same for the later replies to a listing without attributes.
///
/// When met: as above.
pub const LISTING_NAMES_MAX: usize = 4096;
/// Bytes of names in one reply to a directory listing.
///
/// When met: the listing continues in a further reply; no error.
pub const LISTING_BYTES_MAX: usize = 256 << 10;

/// Open files of one client, and open files or directories of one mount.
///
/// When met: `ENFILE`. A single program reaches its own limit in the kernel first (`EMFILE`).
pub const OPEN_FILES_MAX: usize = 1 << 20;
/// Open files that a client reports to one ministry.
///
/// When met: `ministryctl who` does not show that the others are open.
pub const REPORTED_OPEN_FILES_MAX: usize = 1 << 14;
/// Regions of one file that one client has a lease on.
///
/// When met: the client asks again when it has used them.
pub const REGIONS_MAX: usize = 64;
/// Clients with write leases on regions of one file, and clients with read leases.
///
/// When met: each write to the file waits for storage, and each read asks the minister.
pub const REGION_WRITERS_MAX: usize = 1024;
/// Steps from an object to the root when the library builds its path; a longer path is taken for
/// damage. The tree may be deeper than a path in a system call, which the kernel limits to
/// `PATH_MAX` (4096 bytes, `ENAMETOOLONG`) and 40 symbolic links (`ELOOP`).
///
/// When met: `ENAMETOOLONG`, only from the library.
pub const PATH_STEPS_MAX: usize = 1 << 20;

/// Inode numbers that a directory reserves at a time, so that its children are neighbours.
pub const INODE_BLOCK: u64 = 256;
/// Inode numbers in one range that the president assigns to a ministry.
pub const INODE_RANGE: u64 = 1 << 34;
/// Unused ranges that a ministry keeps, so that it can create files without a president.
pub const INODE_RANGES_AHEAD: usize = 2;
/// Intervals of the ownership map. A split or move uses at most half of the free ones.
/// When met: the migration ends early and says so.
pub const OWNERSHIP_INTERVALS_MAX: usize = 1 << 17;
/// Inodes that migrate together.
/// When met: the next batch takes the rest.
pub const BATCH_INODES_MAX: usize = 4096;
/// Bytes of their records. A larger directory is a batch of its own.
/// When met: the next batch takes the rest.
pub const BATCH_BYTES_MAX: usize = 4 << 20;
/// Intervals of their numbers.
/// When met: the next batch takes the rest.
pub const BATCH_INTERVALS_MAX: usize = 1024;
/// Clerks that a ministry can have for reads, beside its voters.
/// When met: the ministry does not grow.
pub const LEARNERS_MAX: usize = 6;

/// Members of a ministry; never fewer, so that one can fail.
pub const MINISTRY_MEMBERS: usize = 3;
/// Replicas of a pool by default, and the least that can be set. A majority of them must answer.
pub const REPLICAS: usize = 3;
/// Replicas of a pool.
///
/// When met: `ministryctl` refuses more.
pub const REPLICAS_MAX: usize = 7;
/// Pools of a cluster.
///
/// When met: `ministryctl ministry create --replicas` is refused.
pub const POOLS_MAX: u8 = 16;
/// Shards of each pool, and its placement groups before any has split; a power of two.
pub const PLACEMENT_GROUPS: u32 = 64;
/// Placement groups into which one shard can split; a power of two.
///
/// When met: its groups grow instead, and data spreads less evenly.
pub const GROUPS_PER_SHARD_MAX: u32 = 256;
/// Orders in the history.
///
/// When met: the oldest order is removed.
pub const HISTORY_MAX: usize = 10_000;
/// Open join tokens.
///
/// When met: `ministryctl invite` fails.
pub const JOIN_TOKENS_MAX: usize = 1_000;
/// Limited clients that are not revoked, with the open tokens for further ones.
///
/// When met: `ministryctl invite` fails for a limited client.
pub const LIMITED_CLIENTS_MAX: usize = 16_384;
/// Lifetime of a capability. Storage nodes add 26 hours for the difference between clocks.
///
/// When met: the client has asked the minister for a new one before.
pub const CAPABILITY_LIFETIME: Duration = Duration::from_secs(15 * 60);
/// Difference between the clock of a node and those of a majority of the electors.
///
/// When met: the node uses their time, hands its offices over, and expires nothing. `ministryctl doctor` names it.
pub const CLOCK_DIFFERENCE_MAX: Duration = Duration::from_secs(60);

/// Interval at which the president polls each node.
pub const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// A node that does not answer for this long is suspected.
pub const SUSPECT_AFTER: Duration = Duration::from_millis(300);
/// How long a member of a placement group lends itself to a master. A master reads only while it has
/// loans of a majority, so a deposed one cannot answer with old data. Shorter than
/// [`SUSPECT_AFTER`], so that the loans to a dead master have usually expired when it is replaced.
pub const LOAN: Duration = Duration::from_millis(250);
/// A minister without acknowledgements of a majority for this long counts as not serving.
pub const QUORUM_LOST_AFTER: Duration = Duration::from_secs(1);
/// A minister with a change that waits for this long counts as not serving: its disk hangs.
pub const CHANGES_STALLED_AFTER: Duration = Duration::from_secs(5);
/// How long a client's report counts that it does not reach a node. It repeats the report twice a second.
pub const UNREACHED_FOR: Duration = Duration::from_secs(3);
/// Upper bound of a group's election timeout, and the length of a leader lease.
pub const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(400);

// Relations between these times. Without them, healthy parts are taken for failed ones.
const _: () = {
    const fn less(shorter: Duration, longer: Duration) -> bool {
        shorter.as_millis() < longer.as_millis()
    }
    // Two lost replies, or a pause of the president, do not make a node suspected.
    assert!(3 * HEARTBEAT_INTERVAL.as_millis() <= SUSPECT_AFTER.as_millis());
    // A new master rarely waits for the loans to a dead one.
    assert!(less(LOAN, SUSPECT_AFTER));
    // A leader lease survives a lost heartbeat.
    assert!(2 * HEARTBEAT_INTERVAL.as_millis() < ELECTION_TIMEOUT_MAX.as_millis());
    // A leader whose lease has expired can renew it with the next heartbeats.
    assert!(2 * ELECTION_TIMEOUT_MAX.as_millis() <= QUORUM_LOST_AFTER.as_millis());
    // A change whose caller gave up is no sign of a disk that hangs.
    assert!(less(ATTEMPT_TIMEOUT, CHANGES_STALLED_AFTER));
    // A session survives one lost keep-alive and one that takes the whole timeout.
    assert!(
        2 * KEEP_ALIVE_INTERVAL.as_millis() + ATTEMPT_TIMEOUT.as_millis()
            < SESSION_TIMEOUT.as_millis()
    );
    // A minister receives the unlogged writes of every live session before it gives them up.
    assert!(!less(RECLAIM_GRACE, SESSION_TIMEOUT));
    // An operation survives a change of minister with its reclaim.
    assert!(less(RECLAIM_GRACE, OPERATION_TIMEOUT) && less(ATTEMPT_TIMEOUT, OPERATION_TIMEOUT));
};
/// Transactions that one ministry coordinates at a time, and transaction locks that it holds.
///
/// When met: further changes across ministries wait; no error.
pub const TRANSACTIONS_MAX: usize = 64;
/// Volumes of a cluster, with the root volume.
///
/// When met: `ministryctl` refuses to create another one.
pub const VOLUMES_MAX: usize = 2048;
/// Snapshots that cover one file: those of its volume, and of the volumes around it.
///
/// When met: no further one is taken.
pub const SNAPSHOTS_PER_FILE_MAX: usize = 128;
/// Snapshots of a cluster.
///
/// When met: no further one is taken.
pub const SNAPSHOTS_MAX: usize = 8192;

/// Bytes of the change feed of the cluster.
///
/// When met: the oldest events are dropped, and a watch that still needs them fails.
pub const FEED_BYTES_MAX: usize = 256 << 20;
/// Age from which on the change feed drops events.
pub const FEED_RETENTION: Duration = Duration::from_secs(24 * 3600);
/// Bytes of the events that a ministry has yet to pass on to the change feed.
///
/// When met: changes go on without events, and all watches fail.
pub const OUTBOX_BYTES_MAX: usize = 64 << 20;
/// Bytes of the path of an event in the change feed, with the permissions of its directories.
///
/// When met: the watches of the volume fail.
pub const EVENT_BYTES_MAX: usize = 64 << 10;
/// Watches of one client. Each keeps a request open.
///
/// When met: `Client::watch` fails as overloaded.
pub const WATCHES_PER_CLIENT_MAX: usize = 256;
/// Bytes of one line of a manifest.
///
/// When met: the manifest is refused as damaged.
pub const MANIFEST_LINE_BYTES_MAX: usize = 1 << 20;
/// Bytes of a path in a manifest or a mirror.
///
/// When met: the path is reported and left out. A manifest with it is refused as damaged.
pub const MIRROR_PATH_BYTES_MAX: usize = 16 << 10;
/// Names in such a path.
///
/// When met: the path is reported and left out. A manifest with it is refused as damaged.
pub const MIRROR_DEPTH_MAX: usize = 1024;
/// Bytes of a file that a program reads whole: settings, keys, certificates, markers and lists of addresses.
///
/// When met: the file is refused.
pub const SMALL_FILE_BYTES_MAX: usize = 1 << 20;
/// How far the `ctime` of an inode may be ahead of the minister's clock. Up to there, `mtime` does not run backwards.
///
/// When met: a change sets `mtime` to the present time, and only `ctime` stays ahead.
pub const CTIME_AHEAD_MAX: Duration = Duration::from_secs(60);
