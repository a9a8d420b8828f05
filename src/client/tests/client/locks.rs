//! Locks of two clients: acquired, waited for, released, and lost with a session; and reads and
//! writes that rely on them.

use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Caching, Client, FileHandle, LockRequest, OpenFlags, WaitFor};
use ministry_types::limits::{SESSION_TIMEOUT, SLOTS_PER_SESSION};
use ministry_types::locks::{LockKind, LockMode, LockOwner, LockRange};
use ministry_types::operations::SetAttributes;
use ministry_types::{FsError, InodeId, SpaceChange};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::cluster::{Call, Cluster, Fault, root};

const ROOT: InodeId = InodeId::ROOT;
const WAIT: WaitFor = WaitFor::Lock { find_deadlock: true };

async fn open(client: &Client) -> FileHandle {
    let flags = OpenFlags::READ_WRITE;
    client.create_and_open(&root(), ROOT, b"f", 0o644, flags, false).await.unwrap().1
}

/// Returns a request of this owner for an exclusive lock of the whole file.
pub fn wish(file: &FileHandle, number: u64, wait: WaitFor) -> LockRequest {
    LockRequest {
        inode: file.inode(),
        handle: file.id(),
        owner: LockOwner { number, kind: LockKind::Posix },
        pid: 1,
        range: LockRange::WHOLE,
        mode: LockMode::Exclusive,
        wait,
    }
}

pub async fn lock(client: &Client, request: &LockRequest) -> Result<(), FsError> {
    client.lock(&root(), request, &CancellationToken::new()).await
}

#[tokio::test(start_paused = true)]
async fn a_close_of_a_file_without_locks_asks_nobody() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let (other, _) = cluster.client().await;
    let (file, others) = (open(&client).await, open(&other).await);
    let inode = file.inode();
    client.release_owner(&root(), inode, 1).await.unwrap();
    client.release_handle(&root(), &file).await;
    lock(&other, &wish(&others, 5, WaitFor::Nothing)).await.unwrap();
    let denied = lock(&client, &wish(&file, 1, WaitFor::Nothing)).await;
    assert_eq!(denied, Err(FsError::Locked));
    client.release_owner(&root(), inode, 1).await.unwrap();
    client.release_handle(&root(), &file).await;
    assert_eq!(cluster.applied("unlock"), 0);
    other.release_owner(&root(), inode, 5).await.unwrap();
    other.release_handle(&root(), &others).await;
    assert_eq!(cluster.applied("unlock"), 1);
    lock(&client, &wish(&file, 1, WaitFor::Nothing)).await.unwrap();
    assert_eq!(cluster.applied("lock"), 3, "one message each");
}

#[tokio::test(start_paused = true)]
async fn a_wait_outlasts_every_deadline_and_ends_with_the_lock() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let (other, _) = cluster.client().await;
    let (file, others) = (open(&client).await, open(&other).await);
    lock(&client, &wish(&file, 1, WAIT)).await.unwrap();
    let (waiting, request) = (other.clone(), wish(&others, 1, WAIT));
    let waiter = tokio::spawn(async move { lock(&waiting, &request).await });
    sleep(Duration::from_secs(1000)).await;
    assert!(!waiter.is_finished());
    let owner = wish(&file, 1, WAIT).owner;
    client.unlock(&root(), file.inode(), owner, LockRange::WHOLE).await.unwrap();
    timeout(Duration::from_secs(1), waiter).await.unwrap().unwrap().unwrap();
    let denied = lock(&client, &wish(&file, 1, WaitFor::Nothing)).await;
    assert_eq!(denied, Err(FsError::Locked));
}

#[tokio::test(start_paused = true)]
async fn an_interrupted_wait_leaves_nothing_behind() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let (other, _) = cluster.client().await;
    let (file, others) = (open(&client).await, open(&other).await);
    lock(&client, &wish(&file, 1, WAIT)).await.unwrap();
    let interrupted = CancellationToken::new();
    let began = Instant::now();
    let request = wish(&others, 2, WAIT);
    let caller = root();
    let (result, ()) = tokio::join!(other.lock(&caller, &request, &interrupted), async {
        sleep(Duration::from_secs(5)).await;
        interrupted.cancel();
    });
    assert_eq!(result, Err(FsError::Interrupted));
    assert!(began.elapsed() < Duration::from_secs(6));
    client.release_owner(&root(), file.inode(), 1).await.unwrap();
    lock(&client, &wish(&file, 3, WaitFor::Nothing)).await.unwrap();
    other.release_handle(&root(), &others).await;
    assert_eq!(cluster.applied("unlock"), 1, "the other had nothing to give back");
}

/// Returns a request for one byte.
fn byte(file: &FileHandle, number: u64, at: u64, wait: WaitFor) -> LockRequest {
    LockRequest { range: LockRange { first: at, last: at }, ..wish(file, number, wait) }
}

/// Returns for the first four bytes whether somebody has locked them.
async fn locked_bytes(client: &Client, file: &FileHandle) -> [bool; 4] {
    let mut locked = [false; 4];
    for (at, is_locked) in (0..).zip(&mut locked) {
        let request = byte(file, u64::MAX, at, WaitFor::Nothing);
        *is_locked = client.test_lock(&root(), &request).await.unwrap().is_some();
    }
    locked
}

#[tokio::test(start_paused = true)]
async fn a_wait_that_is_interrupted_as_the_lock_gets_free_has_it_only_if_it_says_so() {
    // With lost messages, the ministry hears of the interrupt only after the call has returned.
    for faults in [&[][..], &[Fault::RequestLost; 2]] {
        let cluster = Cluster::start();
        let (client, _) = cluster.client().await;
        let (other, _) = cluster.client().await;
        let (file, others) = (open(&client).await, open(&other).await);
        lock(&client, &byte(&file, 1, 0, WAIT)).await.unwrap();
        lock(&other, &byte(&others, 1, 1, WAIT)).await.unwrap();
        let (caller, request, interrupted) =
            (root(), byte(&file, 1, 1, WAIT), CancellationToken::new());
        let mut waiting = Box::pin(client.lock(&caller, &request, &interrupted));
        assert!(timeout(Duration::from_millis(100), &mut waiting).await.is_err());
        cluster.inject(faults);
        interrupted.cancel();
        let release = async {
            if !faults.is_empty() {
                sleep(Duration::from_secs(3)).await;
            }
            other.release_owner(&caller, file.inode(), 1).await.unwrap();
        };
        let ((), result) = tokio::join!(biased; release, waiting);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(result, if faults.is_empty() { Ok(()) } else { Err(FsError::Interrupted) });
        assert_eq!(locked_bytes(&other, &others).await, [true, result.is_ok(), false, false]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_release_of_an_open_file_ends_only_what_was_last_locked_through_it() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let (old, new) = (open(&client).await, open(&client).await);
    lock(&client, &wish(&old, 1, WAIT)).await.unwrap();
    for at in [1, 3] {
        lock(&client, &byte(&new, 1, at, WAIT)).await.unwrap();
    }
    client.release_handle(&root(), &old).await;
    assert_eq!(locked_bytes(&client, &new).await, [false, true, false, true]);
    assert!(!client.has_locks(&old));
    client.release_handle(&root(), &new).await;
    assert_eq!(locked_bytes(&client, &new).await, [false; 4]);
}

#[tokio::test(start_paused = true)]
async fn a_grant_that_the_release_of_another_open_file_has_overtaken_is_requested_again() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let (other, _) = cluster.client().await;
    let (old, new, others) = (open(&client).await, open(&client).await, open(&other).await);
    lock(&client, &byte(&old, 1, 0, WAIT)).await.unwrap();
    lock(&other, &byte(&others, 1, 1, WAIT)).await.unwrap();
    let request = byte(&new, 1, 1, WAIT);
    let mut waiting = Box::pin(lock(&client, &request));
    assert!(timeout(Duration::from_millis(100), &mut waiting).await.is_err());
    other.release_handle(&root(), &others).await;
    client.release_handle(&root(), &old).await;
    waiting.await.unwrap();
    assert_eq!(locked_bytes(&other, &others).await, [false, true, false, false]);
}

#[tokio::test(start_paused = true)]
async fn a_file_that_was_opened_after_a_loss_of_locks_fails_after_the_next_one() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let lose_a_lock = async |number| {
        let locked = open(&client).await;
        lock(&client, &wish(&locked, number, WaitFor::Nothing)).await.unwrap();
        cluster.end_sessions();
        client.getattr(&root(), locked.inode()).await.unwrap();
        locked
    };
    let _first = lose_a_lock(1).await;
    let writer = open(&client).await;
    client.share_locks(&writer);
    client.write(&writer, 0, large(1)).await.unwrap();
    let _second = lose_a_lock(2).await;
    assert_eq!(client.write(&writer, 0, large(2)).await, Err(FsError::LocksLost));
}

#[tokio::test(start_paused = true)]
async fn lost_replies_neither_double_nor_lose_a_lock() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let (other, _) = cluster.client().await;
    let (file, others) = (open(&client).await, open(&other).await);
    cluster.inject(&[Fault::ReplyLost, Fault::RequestLost]);
    lock(&client, &wish(&file, 1, WaitFor::Nothing)).await.unwrap();
    cluster.inject(&[Fault::ReplyLost, Fault::DoneButUnknown]);
    client.release_owner(&root(), file.inode(), 1).await.unwrap();
    lock(&other, &wish(&others, 1, WaitFor::Nothing)).await.unwrap();
}

/// Returns data that is too large for an inode.
fn large(byte: u8) -> Bytes {
    vec![byte; 10_000].into()
}

/// Calls every operation that changes or reads the data of a file.
async fn use_all_ways(client: &Client, file: &FileHandle) -> [Result<(), FsError>; 6] {
    let cut = SetAttributes { size: Some(3), size_by_handle: true, ..Default::default() };
    [
        client.read(file, 0, 1).await.map(drop),
        client.write(file, 0, large(7)).await.map(drop),
        client.write_back(file, 0, large(7)).await.map(drop),
        client.fallocate(file, 0, 9, SpaceChange::Zero, false).await,
        client.copy_range((file, 0), (file, 5_000), 5_000).await.map(drop),
        client.setattr_by(&root(), file, cut).await.map(drop),
    ]
}

#[tokio::test(start_paused = true)]
async fn files_fail_whose_locks_went_with_the_session() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let (locked, free) = (open(&client).await, open(&client).await);
    client.write(&locked, 0, large(1)).await.unwrap();
    lock(&client, &wish(&locked, 1, WaitFor::Nothing)).await.unwrap();
    cluster.end_sessions();
    client.getattr(&root(), locked.inode()).await.unwrap();
    assert_eq!(use_all_ways(&client, &locked).await, [Err(FsError::LocksLost); 6]);
    assert_eq!(client.read(&free, 0, 20_000).await.unwrap(), large(1));
    client.write(&free, 0, large(2)).await.unwrap();
    client.release_handle(&root(), &locked).await;
    client.close(locked).await.unwrap();
    assert_eq!(use_all_ways(&client, &free).await, [Ok(()); 6], "the lost one is closed");
    lock(&client, &wish(&free, 1, WaitFor::Nothing)).await.unwrap();
}

/// Returns a client with a lock in doubt, because no minister has answered it for too long.
async fn in_doubt() -> (Cluster, Client, FileHandle) {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let file = open(&client).await;
    client.write(&file, 0, large(1)).await.unwrap();
    lock(&client, &wish(&file, 1, WaitFor::Nothing)).await.unwrap();
    cluster.set_deaf(true);
    sleep(SESSION_TIMEOUT).await;
    (cluster, client, file)
}

#[tokio::test(start_paused = true)]
async fn a_write_waits_while_its_lock_is_in_doubt_and_fails_if_it_was_lost() {
    let (cluster, client, file) = in_doubt().await;
    let writer = tokio::spawn({
        let (client, file) = (client.clone(), file.clone());
        async move { client.write(&file, 0, large(7)).await }
    });
    sleep(Duration::from_secs(10)).await;
    assert!(!writer.is_finished());
    let (other, _) = cluster.client().await;
    cluster.end_sessions();
    let others = open(&other).await;
    lock(&other, &wish(&others, 1, WaitFor::Nothing)).await.unwrap();
    other.write(&others, 0, large(2)).await.unwrap();
    cluster.set_deaf(false);
    assert_eq!(writer.await.unwrap(), Err(FsError::LocksLost));
    assert_eq!(cluster.storage().bytes(file.inode()), large(2));
}

#[tokio::test(start_paused = true)]
async fn a_write_goes_on_when_its_lock_turns_out_to_be_held() {
    let (cluster, client, file) = in_doubt().await;
    let wait = sleep(Duration::from_secs(10));
    let (written, ()) = tokio::join!(client.write(&file, 0, large(7)), async {
        wait.await;
        assert_eq!(cluster.storage().bytes(file.inode()), large(1), "nothing was sent");
        cluster.set_deaf(false);
    });
    assert_eq!(written, Ok(10_000));
    assert_eq!(client.read(&file, 0, 20_000).await.unwrap(), large(7));
}

#[tokio::test(start_paused = true)]
async fn a_write_that_has_begun_is_not_sent_after_the_lease() {
    let cluster = Cluster::start();
    let (client, path) = cluster.client().await;
    let file = open(&client).await;
    client.write(&file, 0, large(1)).await.unwrap();
    lock(&client, &wish(&file, 1, WaitFor::Nothing)).await.unwrap();
    path.shut();
    let writer = tokio::spawn({
        let (client, file) = (client.clone(), file.clone());
        async move { client.write(&file, 0, large(7)).await }
    });
    sleep(Duration::from_millis(10)).await;
    // The machine sleeps. When it wakes up, the path to storage works first.
    cluster.set_deaf(true);
    cluster.sleep(SESSION_TIMEOUT);
    path.let_through(9);
    sleep(Duration::from_millis(100)).await;
    assert_eq!(cluster.storage().bytes(file.inode()), large(1));
    cluster.end_sessions();
    cluster.set_deaf(false);
    assert_eq!(writer.await.unwrap(), Err(FsError::LocksLost));
    assert_eq!(cluster.storage().bytes(file.inode()), large(1));
}

#[tokio::test(start_paused = true)]
async fn who_waits_when_its_session_ends_waits_anew() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let (other, _) = cluster.client().await;
    let (file, others) = (open(&client).await, open(&other).await);
    lock(&client, &wish(&file, 1, WAIT)).await.unwrap();
    let (waiting, request) = (other.clone(), wish(&others, 9, WAIT));
    let waiter = tokio::spawn(async move { lock(&waiting, &request).await });
    sleep(Duration::from_secs(3)).await;
    cluster.end_sessions();
    // The lock of the first client was lost too, so the second client gets it.
    timeout(Duration::from_secs(10), waiter).await.unwrap().unwrap().unwrap();
    let denied = lock(&client, &wish(&file, 1, WaitFor::Nothing)).await;
    assert_eq!(denied, Err(FsError::Locked));
}

#[tokio::test(start_paused = true)]
async fn a_test_tells_the_process_for_locks_of_this_client_alone() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let (other, _) = cluster.client().await;
    let (file, others) = (open(&client).await, open(&other).await);
    lock(&client, &wish(&file, 1, WaitFor::Nothing)).await.unwrap();
    let ask = |file| wish(file, 2, WaitFor::Nothing);
    assert_eq!(client.test_lock(&root(), &ask(&file)).await.unwrap().unwrap().pid, 1);
    assert_eq!(other.test_lock(&root(), &ask(&others)).await.unwrap().unwrap().pid, 0);
    let own = wish(&file, 1, WaitFor::Nothing);
    assert_eq!(client.test_lock(&root(), &own).await.unwrap(), None);
}

/// Takes and releases a lock so often that the client gets the lease.
async fn lock_often(client: &Client, file: &FileHandle) {
    let request = wish(file, 1, WAIT);
    for _ in 0..100 {
        lock(client, &request).await.unwrap();
        client.unlock(&root(), file.inode(), request.owner, LockRange::WHOLE).await.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_grants_locks_under_a_lease_and_returns_them_when_it_is_idle() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let (other, _) = cluster.client().await;
    let (file, others) = (open(&client).await, open(&other).await);
    lock_often(&client, &file).await;
    lock(&client, &wish(&file, 1, WAIT)).await.unwrap();
    let second = wish(&file, 2, WaitFor::Nothing);
    assert_eq!(lock(&client, &second).await, Err(FsError::Locked));
    assert_eq!(client.test_lock(&root(), &second).await.unwrap().unwrap().pid, 1);
    assert_eq!((cluster.applied("lock"), cluster.applied("lease_locks")), (4, 1));
    sleep(Duration::from_secs(3)).await;
    assert_eq!(cluster.applied("return_locks"), 1);
    assert_eq!(lock(&other, &wish(&others, 1, WaitFor::Nothing)).await, Err(FsError::Locked));
}

#[tokio::test(start_paused = true)]
async fn a_client_without_a_cache_requests_no_lease() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client_with(Caching::None).await;
    lock_often(&client, &open(&client).await).await;
    assert_eq!((cluster.applied("lock"), cluster.applied("lease_locks")), (100, 0));
}

#[tokio::test(start_paused = true)]
async fn a_request_that_must_wait_ends_the_lease() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let file = open(&client).await;
    lock_often(&client, &file).await;
    lock(&client, &wish(&file, 1, WAIT)).await.unwrap();
    let (waiting, request) = (client.clone(), wish(&file, 2, WAIT));
    let waiter = tokio::spawn(async move { lock(&waiting, &request).await });
    sleep(Duration::from_millis(100)).await;
    assert!(!waiter.is_finished() && cluster.applied("return_locks") == 1);
    client.release_owner(&root(), file.inode(), 1).await.unwrap();
    timeout(Duration::from_secs(1), waiter).await.unwrap().unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn no_lock_is_granted_here_after_the_session_may_have_expired() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let (other, _) = cluster.client().await;
    let file = open(&client).await;
    lock_often(&client, &file).await;
    cluster.sleep(SESSION_TIMEOUT);
    cluster.end_sessions();
    let others = open(&other).await;
    lock(&other, &wish(&others, 1, WaitFor::Nothing)).await.unwrap();
    assert_eq!(lock(&client, &wish(&file, 1, WaitFor::Nothing)).await, Err(FsError::Locked));
}

#[tokio::test(start_paused = true)]
async fn a_lease_whose_grant_was_not_received_is_returned() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let file = open(&client).await;
    let (first, second) = (wish(&file, 1, WaitFor::Nothing), wish(&file, 2, WaitFor::Nothing));
    for _ in 0..8 {
        lock(&client, &first).await.unwrap();
    }
    cluster.inject(&[Fault::ReplyLost]);
    assert!(timeout(Duration::from_millis(100), client.test_lock(&root(), &second)).await.is_err());
    assert_eq!(cluster.applied("lease_locks"), 1);
    assert_eq!(lock(&client, &second).await, Err(FsError::Locked));
    assert_eq!(cluster.applied("return_locks"), 1);
}

#[tokio::test(start_paused = true)]
async fn a_client_returns_its_leases_before_it_ends() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    lock_often(&client, &open(&client).await).await;
    client.shutdown().await.unwrap();
    assert_eq!((cluster.applied("return_locks"), cluster.sessions()), (1, 0));
}

#[tokio::test(start_paused = true)]
async fn lock_requests_that_get_no_answer_leave_slots_for_other_changes() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client_with(Caching::None).await;
    let file = open(&client).await;
    cluster.inject(&[Fault::RequestLost; SLOTS_PER_SESSION as usize / 2]);
    let mut requests = JoinSet::new();
    for owner in 0..u64::from(SLOTS_PER_SESSION) {
        let (client, request) = (client.clone(), wish(&file, owner, WaitFor::Nothing));
        requests.spawn(async move { lock(&client, &request).await });
    }
    sleep(Duration::from_millis(100)).await;
    assert_eq!(cluster.applied("lock"), 0, "the others have no slot yet");
    let began = Instant::now();
    client.unlink(&root(), ROOT, b"f").await.unwrap();
    assert!(began.elapsed() < Duration::from_millis(100));
}

#[tokio::test(start_paused = true)]
async fn no_data_is_kept_beside_an_open_file_whose_locks_are_lost() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client_with(Caching::Full).await;
    let (locked, free) = (open(&client).await, open(&client).await);
    lock(&client, &wish(&locked, 1, WaitFor::Nothing)).await.unwrap();
    cluster.end_sessions();
    client.getattr(&root(), locked.inode()).await.unwrap();
    for byte in 1..20 {
        client.write(&free, 0, large(byte)).await.unwrap();
    }
    assert_eq!(client.write(&locked, 0, large(20)).await, Err(FsError::LocksLost));
    assert_eq!(client.flush(&free).await, Ok(()));
    assert_eq!(cluster.storage().bytes(free.inode()), large(19));
}

#[tokio::test(start_paused = true)]
async fn thousands_of_waiting_requests_do_not_delay_other_calls() {
    let cluster = Cluster::start();
    let (holder, _) = cluster.client().await;
    let (client, _) = cluster.client_with(Caching::None).await;
    let (mut files, mut waiters, flags) = (Vec::new(), JoinSet::new(), OpenFlags::READ_WRITE);
    for name in (0..100).map(|number| number.to_string()) {
        let open = async |client: &Client| {
            client
                .create_and_open(&root(), ROOT, name.as_bytes(), 0o644, flags, false)
                .await
                .unwrap()
                .1
        };
        let (held, wanted) = (open(&holder).await, open(&client).await);
        lock(&holder, &wish(&held, 1, WAIT)).await.unwrap();
        files.push((held, wanted));
    }
    for (owner, (_, file)) in (0..2_500).zip(files.iter().cycle()) {
        let (client, request) =
            (client.clone(), LockRequest { mode: LockMode::Shared, ..wish(file, owner, WAIT) });
        waiters.spawn(async move { lock(&client, &request).await });
    }
    sleep(Duration::from_secs(2)).await;
    let began = Instant::now();
    client.lookup(&root(), ROOT, b"0").await.unwrap();
    assert!(began.elapsed() < Duration::from_millis(50), "{:?}", began.elapsed());
    assert!((1..50).contains(&cluster.answered(Call::AwaitLock)));
    assert!(waiters.try_join_next().is_none());
    for (file, _) in &files {
        holder.release_owner(&root(), file.inode(), 1).await.unwrap();
    }
    let granted = timeout(Duration::from_millis(200), waiters.join_all()).await.unwrap();
    assert!(granted.iter().all(Result::is_ok));
}
