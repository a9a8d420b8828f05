//! Clients send unlogged writes to the next minister, even if replies are lost.

use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Caching, Client, FileHandle, LockRequest, NewObject, OpenFlags, WaitFor};
use ministry_types::limits::{ATTEMPT_TIMEOUT, INLINE_BYTES_MAX};
use ministry_types::locks::{LockKind, LockMode, LockOwner, LockRange};
use ministry_types::{FsError, InodeId, MinistryId};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::cluster::{Call, Cluster, Fault, node, root};

const ROOT: InodeId = InodeId::ROOT;

async fn open(client: &Client) -> FileHandle {
    let flags = OpenFlags::READ_WRITE;
    client.create_and_open(&root(), ROOT, b"f", 0o644, flags, false).await.unwrap().1
}

async fn write(client: &Client, file: &FileHandle) {
    assert_eq!(client.write(file, 0, Bytes::from_static(b"data")).await, Ok(4));
}

fn replace_minister(cluster: &Cluster) {
    cluster.appoint(MinistryId::ROOT, node(2));
    cluster.publish_minister(MinistryId::ROOT);
}

#[tokio::test(start_paused = true)]
async fn a_sync_waits_until_the_new_minister_has_answered_to_what_it_was_told() {
    let cluster = Cluster::start();
    cluster.answer_unlogged();
    let (client, _) = cluster.client().await;
    let file = open(&client).await;
    write(&client, &file).await;
    cluster.lose_replies(Call::Reclaim, 3);
    replace_minister(&cluster);
    client.fsync(&file, false).await.unwrap();
    let told = cluster.reclaims(MinistryId::ROOT);
    assert_eq!(told.last(), Some(&1), "{told:?}");
    assert!(told.len() >= 3, "its first answers were lost: {told:?}");
}

#[tokio::test(start_paused = true)]
async fn small_writes_are_as_fast_as_before_when_an_answer_to_a_reclaim_was_lost() {
    let cluster = Cluster::start();
    cluster.answer_unlogged();
    let (client, _) = cluster.client().await;
    let file = open(&client).await;
    write(&client, &file).await;
    cluster.lose_replies(Call::Reclaim, 1);
    replace_minister(&cluster);
    write(&client, &file).await;
    let began = Instant::now();
    for _ in 0..20 {
        write(&client, &file).await;
    }
    assert!(began.elapsed() < Duration::from_millis(20), "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn nothing_is_answered_before_the_writes_of_an_ended_session_are_told() {
    let cluster = Cluster::start();
    cluster.answer_unlogged();
    let (client, _) = cluster.client().await;
    let file = open(&client).await;
    write(&client, &file).await;
    cluster.end_sessions();
    cluster.lose_replies(Call::Reclaim, 2);
    replace_minister(&cluster);
    client.getattr(&root(), ROOT).await.unwrap();
    let told = cluster.reclaims(MinistryId::ROOT);
    assert_eq!(told.last(), Some(&1), "{told:?}");
}

#[tokio::test(start_paused = true)]
async fn an_append_does_not_use_the_turn_of_a_replaced_minister() {
    let cluster = Cluster::start();
    let (creator, _) = cluster.client().await;
    let file = open(&creator).await;
    creator.write(&file, 0, Bytes::from(vec![7; 2 * INLINE_BYTES_MAX])).await.unwrap();

    let (client, _) = cluster.client().await;
    let flags = OpenFlags { append: true, ..OpenFlags::READ_WRITE };
    let (_, file) = client.create_and_open(&root(), ROOT, b"f", 0o644, flags, false).await.unwrap();
    // The append has its turn, and then waits for its write right.
    cluster.lose_replies(Call::WriteRights, 1);
    tokio::join!(write(&client, &file), async {
        tokio::time::sleep(ATTEMPT_TIMEOUT / 2).await;
        assert_eq!(cluster.answered(Call::AppendTurn), 1);
        replace_minister(&cluster);
    });
    assert_eq!(cluster.answered(Call::AppendTurn), 2, "the next minister may give the turn again");
}

#[tokio::test(start_paused = true)]
async fn the_reply_of_any_call_may_be_lost() {
    let cluster = Cluster::start();
    cluster.answer_unlogged();
    let calls = [
        Call::OpenSession,
        Call::KeepAlive,
        Call::Query,
        Call::Reclaim,
        Call::AppendTurn,
        Call::EndTurn,
        Call::AwaitLock,
        Call::WriteRights,
        Call::Recalls,
        Call::CloseSession,
    ];
    for call in calls {
        cluster.lose_replies(call, 1);
    }
    let (client, _) = cluster.client_with(Caching::Full).await;
    let flags = OpenFlags { append: true, ..OpenFlags::READ_WRITE };
    let new = client.create_and_open(&root(), ROOT, b"log", 0o644, flags, true).await;
    let (_, file) = new.unwrap();
    let record = Bytes::from(vec![7; INLINE_BYTES_MAX]);
    for _ in 0..3 {
        client.write(&file, 0, record.clone()).await.unwrap();
    }
    replace_minister(&cluster);
    client.fsync(&file, false).await.unwrap();
    let size = client.getattr(&root(), file.inode()).await.unwrap().size;
    assert_eq!(size, 3 * INLINE_BYTES_MAX as u64, "each record once");

    let (caller, never) = (root(), CancellationToken::new());
    let request = |number, wait| LockRequest {
        inode: file.inode(),
        handle: number,
        owner: LockOwner { number, kind: LockKind::Posix },
        pid: 1,
        range: LockRange::WHOLE,
        mode: LockMode::Exclusive,
        wait,
    };
    let (first, second) =
        (request(1, WaitFor::Nothing), request(2, WaitFor::Lock { find_deadlock: true }));
    client.lock(&caller, &first, &never).await.unwrap();
    let release = async {
        tokio::time::sleep(2 * ATTEMPT_TIMEOUT).await;
        client.unlock(&caller, file.inode(), first.owner, LockRange::WHOLE).await.unwrap();
    };
    let (waited, ()) = tokio::join!(client.lock(&caller, &second, &never), release);
    waited.unwrap();
    client.shutdown().await.unwrap();
    assert_eq!(cluster.sessions(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_file_can_grow_after_a_move_out_of_its_inode_was_lost() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    for (name, content) in [(b"empty", 0), (b"short", 100)] {
        let made = client.create(&root(), ROOT, name, NewObject::file(0o644)).await.unwrap();
        let file = client.open(&root(), made.inode, OpenFlags::READ_WRITE).await.unwrap();
        client.write(&file, 0, Bytes::from(vec![1; content])).await.unwrap();
        // A write that was lost with minister and client had changed `ctime` and moved the file.
        let mark = made.ctime.0 as u64 + 1_000;
        cluster.storage().lose_move(made.inode, mark, &[9; 8_000]);
        cluster.pass_time(1_000_000);
        let began = Instant::now();
        let long = Bytes::from(vec![2; 2 * INLINE_BYTES_MAX]);
        client.write(&file, content as u64, long).await.unwrap();
        assert!(began.elapsed() < Duration::from_secs(1), "{:?}", began.elapsed());
        let bytes = client.read(&file, 0, 1 << 20).await.unwrap();
        assert_eq!(bytes.len(), content + 2 * INLINE_BYTES_MAX);
        assert!(bytes[..content].iter().all(|byte| *byte == 1));
        assert!(bytes[content..].iter().all(|byte| *byte == 2));
    }
}

#[tokio::test(start_paused = true)]
async fn an_append_that_a_reclaim_has_contained_is_not_repeated_in_the_next_session() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let file = open(&client).await.appending(true);
    cluster.inject(&[[Fault::Busy; 8].as_slice(), &[Fault::SessionEnds]].concat());
    let (appended, ()) = tokio::join!(client.write(&file, 0, Bytes::from_static(b"data")), async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        replace_minister(&cluster);
    });
    assert_eq!(cluster.reclaims(MinistryId::ROOT), [1], "that minister may have applied it");
    assert_eq!(appended, Err(FsError::TimedOut));
}

#[tokio::test(start_paused = true)]
async fn recalls_are_received_after_a_minister_has_denied_a_session_that_goes_on() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client_with(Caching::Full).await;
    cluster.deny_next_recalls();
    client.getattr(&root(), ROOT).await.unwrap();
    tokio::time::sleep(Duration::from_secs(5)).await;
    client.getattr(&root(), ROOT).await.unwrap();
    let before = cluster.requests_for_recalls();
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(cluster.requests_for_recalls() > before);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_a_reclaim_could_not_apply_is_reported_once() {
    let cluster = Cluster::start();
    cluster.answer_unlogged();
    let (client, _) = cluster.client().await;
    let file = open(&client).await;
    write(&client, &file).await;
    cluster.lose_reclaimed_writes();
    replace_minister(&cluster);
    assert_eq!(client.fsync(&file, false).await, Err(FsError::Damaged));
    assert_eq!(client.fsync(&file, false).await, Ok(()));
}

#[tokio::test(start_paused = true)]
async fn an_append_to_a_chunk_whose_report_is_in_doubt_is_not_repeated_in_the_next_session() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let file = open(&client).await.appending(true);
    client.write(&file, 0, Bytes::from(vec![1; 10_000])).await.unwrap();
    cluster.inject(&[Fault::ReplyLost, Fault::SessionEnds]);
    assert_eq!(client.write(&file, 0, Bytes::from_static(b"data")).await, Err(FsError::TimedOut));
    assert_eq!(client.getattr(&root(), file.inode()).await.unwrap().size, 10_004);
}

#[tokio::test(start_paused = true)]
async fn an_idle_client_reclaims_soon_although_its_first_attempt_failed() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    client.getattr(&root(), ROOT).await.unwrap();
    tokio::time::sleep(Duration::from_millis(10)).await;
    cluster.refuse_next_reclaim();
    replace_minister(&cluster);
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert_eq!(cluster.reclaims(MinistryId::ROOT), [0]);
}

#[tokio::test(start_paused = true)]
async fn an_idle_client_confirms_removed_files_as_fast_as_they_are_named() {
    let cluster = Cluster::start();
    let ((idle, _), (busy, _)) = (cluster.client().await, cluster.client().await);
    idle.getattr(&root(), ROOT).await.unwrap();
    let mut last = ROOT;
    for _ in 0..2_000 {
        last = busy.create(&root(), ROOT, b"f", NewObject::file(0o644)).await.unwrap().inode;
        busy.unlink(&root(), ROOT, b"f").await.unwrap();
    }
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(cluster.confirmed(last), 2);
}
