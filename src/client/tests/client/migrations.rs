//! Programs do not notice that inodes change their ministry.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Caching, Client, FileHandle, NewObject, OpenFlags, RenameMode, WaitFor};
use ministry_types::limits::{ATTEMPT_TIMEOUT, KEEP_ALIVE_INTERVAL, SESSION_TIMEOUT};
use ministry_types::{Attributes, FsError, InodeId, MinistryId};
use tokio::time::{sleep, timeout};

use crate::cluster::{Call, Cluster, Fault, node, root};
use crate::locks::{lock, wish};

const ROOT: InodeId = InodeId::ROOT;
const FIRST: MinistryId = MinistryId::ROOT;
const SECOND: MinistryId = MinistryId(2);
/// Enough for any messages, and shorter than every timer of the client.
const MOMENT: Duration = Duration::from_millis(5);
const LONG: Duration = Duration::from_secs(20);
const DATA: Bytes = Bytes::from_static(b"data");

async fn start(cache: Caching) -> (Cluster, Client) {
    let cluster = Cluster::start();
    cluster.form(SECOND, InodeId(1 << 40), InodeId(2 << 40));
    let (client, _) = cluster.client_with(cache).await;
    (cluster, client)
}

async fn open(client: &Client, parent: InodeId) -> FileHandle {
    let flags = OpenFlags::READ_WRITE;
    client.create_and_open(&root(), parent, b"f", 0o644, flags, false).await.unwrap().1
}

async fn create(client: &Client, parent: InodeId, name: &str) -> Attributes {
    client.create(&root(), parent, name.as_bytes(), NewObject::file(0o644)).await.unwrap()
}

async fn mkdir(client: &Client, parent: InodeId, name: &str) -> InodeId {
    let new = NewObject::directory(0o755);
    client.create(&root(), parent, name.as_bytes(), new).await.unwrap().inode
}

/// Returns a directory in each ministry. With a full cache, they are the client's own.
async fn directories(cluster: &Cluster, client: &Client) -> [InodeId; 2] {
    let top = mkdir(client, ROOT, "top").await;
    cluster.migrate(&[top], FIRST, SECOND);
    cluster.give_directories(FIRST);
    cluster.give_directories(SECOND);
    [mkdir(client, ROOT, "d").await, mkdir(client, top, "d").await]
}

/// Runs a call, and `between` while it waits.
async fn interrupted<T>(call: impl Future<Output = T>, between: impl Future<Output = ()>) -> T {
    let mut call = pin!(call);
    assert!(timeout(MOMENT, &mut call).await.is_err(), "the call must wait");
    tokio::join!(call, between).0
}

#[tokio::test(start_paused = true)]
async fn a_change_without_a_reply_takes_effect_once_although_its_directory_moves() {
    for (fault, is_done) in [(Fault::RequestLost, false), (Fault::ReplyLost, true)] {
        let (cluster, client) = start(Caching::Read).await;
        let directory = mkdir(&client, ROOT, "d").await;
        cluster.inject(&[fault]);
        let moves = async {
            cluster.migrate(&[directory], FIRST, SECOND);
            cluster.set_unreachable(FIRST, true);
            sleep(2 * ATTEMPT_TIMEOUT).await;
            cluster.set_unreachable(FIRST, false);
        };
        let made = interrupted(create(&client, directory, "f"), moves).await;
        assert_eq!(made.inode.0 < 1 << 40, is_done, "{fault:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn refused_calls_back_off_and_succeed_when_their_inode_is_back() {
    let (cluster, client) = start(Caching::Read).await;
    let directory = mkdir(&client, ROOT, "d").await;
    let (sessions, caller) = (cluster.sessions_at(FIRST), root());
    cluster.delay_maps(true);
    cluster.migrate(&[directory], FIRST, SECOND);
    let calls = async {
        tokio::join!(client.getattr(&caller, directory), create(&client, directory, "f")).0
    };
    let returns = async {
        sleep(Duration::from_secs(1)).await;
        cluster.migrate(&[directory], SECOND, FIRST);
    };
    interrupted(calls, returns).await.unwrap();
    assert!(cluster.answered(Call::Query) < 20, "{}", cluster.answered(Call::Query));
    assert_eq!(cluster.sessions_at(FIRST), sessions);
}

#[tokio::test(start_paused = true)]
async fn a_call_that_has_not_reached_the_former_owner_does_not_wait_for_it() {
    let (cluster, client) = start(Caching::Read).await;
    let directory = mkdir(&client, ROOT, "d").await;
    let (without_session, _) = cluster.client().await;
    cluster.set_unreachable(FIRST, true);
    let calls = async {
        tokio::join!(create(&client, directory, "a"), create(&without_session, directory, "b"))
    };
    let (a, b) = interrupted(calls, async { cluster.migrate(&[directory], FIRST, SECOND) }).await;
    assert!(a.inode.min(b.inode).0 >= 1 << 40);
}

#[tokio::test(start_paused = true)]
async fn a_notice_is_confirmed_only_while_there_is_a_session_at_the_target() {
    for cache in [Caching::None, Caching::Full] {
        let (cluster, client) = start(cache).await;
        cluster.announce(FIRST, SECOND, InodeId(0));
        for is_unreachable in [true, false, true] {
            cluster.set_unreachable(SECOND, is_unreachable);
            timeout(MOMENT, open(&client, ROOT)).await.expect("no call waits for the target");
            let renewals = cluster.answered(Call::KeepAlive);
            sleep(SESSION_TIMEOUT + 2 * KEEP_ALIVE_INTERVAL).await;
            assert!(cluster.answered(Call::KeepAlive) >= renewals + 6);
            assert_eq!(cluster.is_confirmed(FIRST), !is_unreachable, "{cache:?}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_removed_open_file_survives_its_move_although_the_map_lags() {
    let (cluster, client) = start(Caching::Read).await;
    let file = open(&client, ROOT).await;
    let inode = file.inode();
    client.unlink(&root(), ROOT, b"f").await.unwrap();
    cluster.announce(FIRST, SECOND, InodeId(0));
    sleep(MOMENT).await;
    assert!(cluster.is_confirmed(FIRST));
    cluster.delay_maps(true);
    cluster.migrate(&[inode], FIRST, SECOND);
    cluster.set_notice(FIRST, None);
    sleep(LONG).await;
    assert_eq!(client.write(&file, 0, DATA).await, Ok(4));
    client.close(file).await.unwrap();
    sleep(KEEP_ALIVE_INTERVAL).await;
    assert!(!cluster.exists(inode));
}

#[tokio::test(start_paused = true)]
async fn an_unused_session_is_closed_and_an_open_directory_gets_one_at_its_new_owner() {
    let (cluster, client) = start(Caching::Read).await;
    let directory = mkdir(&client, ROOT, "d").await;
    let _open = client.hold(directory);
    cluster.announce(FIRST, SECOND, InodeId(0));
    sleep(LONG).await;
    assert_eq!(cluster.sessions(), 2);
    cluster.set_notice(FIRST, None);
    sleep(LONG).await;
    assert_eq!((cluster.sessions(), cluster.answered(Call::CloseSession)), (1, 1));
    cluster.migrate(&[directory], FIRST, SECOND);
    sleep(MOMENT).await;
    assert_eq!(cluster.sessions(), 2);
}

#[tokio::test(start_paused = true)]
async fn an_idle_session_is_closed_unless_something_is_open() {
    let idle = ministry_types::limits::SESSION_IDLE_TIMEOUT;
    let (cluster, client) = start(Caching::Read).await;
    mkdir(&client, ROOT, "first").await;
    sleep(idle - KEEP_ALIVE_INTERVAL).await;
    assert_eq!(cluster.sessions(), 1);
    sleep(idle / 10).await;
    assert_eq!((cluster.sessions(), cluster.answered(Call::CloseSession)), (0, 1));
    let open = client.hold(mkdir(&client, ROOT, "second").await);
    sleep(idle + idle / 10).await;
    assert_eq!((cluster.sessions(), cluster.answered(Call::CloseSession)), (1, 1));
    drop(open);
    sleep(idle / 10).await;
    assert_eq!(cluster.sessions(), 0);
}

#[tokio::test(start_paused = true)]
async fn numbers_are_released_with_their_files_and_not_used_again() {
    let (cluster, client) = start(Caching::Full).await;
    let [own, _] = directories(&cluster, &client).await;
    let file = open(&client, own).await;
    let (inode, content) = (file.inode(), Bytes::from(vec![7; 20_000]));
    // Lets the client learn that storage has room, so that it stages the file.
    client.write(&file, 0, DATA).await.unwrap();
    sleep(MOMENT).await;
    client.write(&file, 0, content.clone()).await.unwrap();
    assert!(!cluster.exists(inode), "it is only in the journal");
    let end = cluster.reserved_until(FIRST, inode);
    cluster.announce(FIRST, SECOND, end);
    sleep(10 * MOMENT).await;
    assert!(cluster.is_confirmed(FIRST));
    assert!(!client.held_leases().on(inode).is_own);
    assert_eq!(cluster.storage().bytes(inode), content);
    cluster.migrate(&[inode], FIRST, SECOND);
    assert_eq!(client.get(&root(), own, b"f").await.unwrap().1, content);
    for directory in [own, mkdir(&client, ROOT, "next").await] {
        assert!(create(&client, directory, "new").await.inode >= end);
    }
    client.fsync_directory(own).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn numbers_that_were_released_before_their_reply_are_not_used() {
    let (cluster, client) = start(Caching::Full).await;
    let [own, _] = directories(&cluster, &client).await;
    cluster.inject(&[Fault::ReplyLost]);
    let mut end = InodeId(0);
    let releases = async {
        end = cluster.reserved_until(FIRST, InodeId(1 << 19));
        cluster.announce(FIRST, SECOND, end);
        sleep(MOMENT).await;
        assert!(cluster.is_confirmed(FIRST));
    };
    let made = interrupted(create(&client, own, "f"), releases).await;
    assert!(made.inode >= end);
}

#[tokio::test(start_paused = true)]
async fn the_session_with_an_emptied_ministry_is_closed_when_its_changes_are_answered() {
    let (cluster, client) = start(Caching::Read).await;
    cluster.answer_unlogged();
    let file = open(&client, ROOT).await.appending(true);
    cluster.migrate(&[file.inode()], FIRST, SECOND);
    client.write(&file, 0, DATA).await.unwrap();
    cluster.inject(&[Fault::ReplyLost]);
    let merges = async {
        cluster.migrate(&[file.inode()], SECOND, FIRST);
        cluster.empty(SECOND, FIRST);
    };
    assert_eq!(interrupted(client.write(&file, 0, DATA), merges).await, Ok(4));
    sleep(KEEP_ALIVE_INTERVAL).await;
    assert_eq!(cluster.sessions_at(SECOND), []);
    cluster.remove(SECOND);
    sleep(LONG).await;
    assert_eq!(client.fsync(&file, false).await, Ok(()));
    assert_eq!(client.read(&file, 0, 100).await.unwrap(), "datadata");
}

/// Returns a file of the first ministry, with a write that the client still keeps for the second.
async fn written_and_moved() -> (Cluster, Client, FileHandle) {
    let (cluster, client) = start(Caching::Read).await;
    cluster.answer_unlogged();
    let file = open(&client, ROOT).await;
    cluster.migrate(&[file.inode()], FIRST, SECOND);
    client.write(&file, 0, DATA).await.unwrap();
    cluster.migrate(&[file.inode()], SECOND, FIRST);
    sleep(MOMENT).await;
    (cluster, client, file)
}

#[tokio::test(start_paused = true)]
async fn a_write_at_the_former_owner_is_lost_only_with_both_its_minister_and_its_session() {
    for (fails, expires) in [(true, false), (false, true), (true, true)] {
        let (cluster, client, file) = written_and_moved().await;
        cluster.set_unreachable(SECOND, true);
        assert_eq!(timeout(MOMENT, client.fsync(&file, false)).await, Ok(Ok(())));
        cluster.set_unreachable(SECOND, false);
        cluster.sleep(SESSION_TIMEOUT);
        if fails {
            cluster.appoint(SECOND, node(2));
        }
        if expires {
            cluster.end_sessions();
        }
        let expected = if fails && expires { Err(FsError::Damaged) } else { Ok(()) };
        assert_eq!(client.fsync(&file, false).await, expected, "{fails} {expires}");
        assert_eq!(client.fsync(&file, false).await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_is_reported_as_lost_if_its_ministry_was_merged_without_the_client() {
    for is_removed in [false, true] {
        let (cluster, client, file) = written_and_moved().await;
        cluster.sleep(SESSION_TIMEOUT);
        cluster.end_sessions();
        cluster.empty(SECOND, FIRST);
        if is_removed {
            cluster.remove(SECOND);
        }
        assert_eq!(client.fsync(&file, false).await, Err(FsError::Damaged), "{is_removed}");
        assert_eq!(client.fsync(&file, false).await, Ok(()));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_at_the_new_owner_does_not_hide_the_loss_of_earlier_ones() {
    let (cluster, client) = start(Caching::Read).await;
    let file = open(&client, ROOT).await;
    let request = wish(&file, 1, WaitFor::Nothing);
    lock(&client, &request).await.unwrap();
    cluster.set_unreachable(FIRST, true);
    sleep(SESSION_TIMEOUT).await;
    cluster.end_sessions();
    cluster.migrate(&[file.inode()], FIRST, SECOND);
    lock(&client, &request).await.unwrap();
    assert_eq!(client.write(&file, 0, DATA).await, Err(FsError::LocksLost));
}

#[tokio::test(start_paused = true)]
async fn syncs_renames_and_links_follow_the_journals_of_all_ministries_that_are_up() {
    let (cluster, client) = start(Caching::Full).await;
    let [here, there] = directories(&cluster, &client).await;
    let (file, caller) = (open(&client, here).await, root());
    for call in ["fsync", "link", "rename", "fsyncdir"] {
        let earlier = create(&client, there, call).await.inode;
        assert!(!cluster.exists(earlier), "{call}");
        let done = match call {
            "fsync" => client.fsync(&file, false).await,
            "link" => client.link(&caller, file.inode(), here, b"a").await.map(drop),
            "rename" => {
                client.rename(&caller, (here, b"a"), (here, b"b"), RenameMode::Replace).await
            }
            _ => client.fsync_directory(here).await,
        };
        assert_eq!((done, cluster.exists(earlier)), (Ok(()), true), "{call}");
    }
    cluster.set_unreachable(SECOND, true);
    create(&client, there, "lost").await;
    interrupted(client.fsync(&file, false), async { cluster.publish_down(SECOND) }).await.unwrap();
    cluster.remove(SECOND);
    sleep(KEEP_ALIVE_INTERVAL).await;
    assert_eq!(client.fsync_directory(here).await, Err(FsError::Damaged));
    assert_eq!(client.fsync_directory(here).await, Ok(()));
    assert_eq!(client.sync_all().await, Err(FsError::Damaged), "it has its own report");
    assert_eq!(client.sync_all().await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn later_files_are_newer_although_the_clocks_of_ministers_differ() {
    for cache in [Caching::None, Caching::Full] {
        let (cluster, client) = start(cache).await;
        cluster.set_clock_ahead(SECOND, 500_000_000);
        let [here, there] = directories(&cluster, &client).await;
        let mut times = Vec::new();
        for (directory, name) in [(there, "a"), (here, "b"), (ROOT, "c"), (there, "d"), (here, "e")]
        {
            times.push(create(&client, directory, name).await.mtime);
        }
        assert!(times.is_sorted_by(|earlier, later| earlier < later), "{cache:?}: {times:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_remote_file_that_is_replaced_during_a_call_is_looked_up_again() {
    let (cluster, client) = start(Caching::Read).await;
    let (caller, old) = (root(), create(&client, ROOT, "f").await.inode);
    cluster.migrate(&[old], FIRST, SECOND);
    cluster.set_unreachable(SECOND, true);
    sleep(MOMENT).await;
    let calls =
        async { tokio::join!(client.get(&caller, ROOT, b"f"), client.lookup(&caller, ROOT, b"f")) };
    let replaces = async {
        cluster.delay_maps(true);
        cluster.migrate(&[old], SECOND, FIRST);
        client.unlink(&caller, ROOT, b"f").await.unwrap();
        client.put(&caller, ROOT, b"f", 0o644, DATA).await.unwrap();
        cluster.end_sessions();
        assert!(!cluster.exists(old));
        cluster.delay_maps(false);
    };
    let (got, found) = interrupted(calls, replaces).await;
    assert_eq!((got.unwrap().1, found.unwrap().size), (DATA, 4));
}

#[tokio::test(start_paused = true)]
async fn the_minister_removes_a_tree_also_in_an_own_directory() {
    let (cluster, client) = start(Caching::Full).await;
    let [own, _] = directories(&cluster, &client).await;
    let tree = mkdir(&client, own, "tree").await;
    create(&client, tree, "f").await;
    client.remove_tree(&root(), own, b"tree").await.unwrap();
    assert_eq!(cluster.applied("remove_tree"), 1);
    assert_eq!(client.lookup(&root(), own, b"tree").await, Err(FsError::NotFound));
}

#[tokio::test(start_paused = true)]
async fn storage_is_read_again_if_the_file_has_moved_before_its_owner_answers() {
    let (cluster, client) = start(Caching::None).await;
    let file = open(&client, ROOT).await;
    client.write(&file, 0, Bytes::from(vec![7; 20_000])).await.unwrap();
    // Until the right to write is returned.
    sleep(3 * KEEP_ALIVE_INTERVAL).await;
    cluster.set_unreachable(SECOND, true);
    cluster.migrate(&[file.inode()], FIRST, SECOND);
    sleep(MOMENT).await;
    let moves = async {
        // Data that another client has kept since before the read.
        cluster.storage().scribble(file.inode(), 0, &DATA);
        cluster.migrate(&[file.inode()], SECOND, FIRST);
    };
    assert_eq!(interrupted(client.read(&file, 0, 4), moves).await, Ok(DATA));
}
