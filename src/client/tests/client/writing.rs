//! Writes change the right bytes, for inline and chunked files, with concurrent writers.

use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Client, FileHandle, OpenFlags};
use ministry_types::limits::INLINE_BYTES_MAX;
use ministry_types::operations::SetAttributes;
use ministry_types::{Caller, FsError, InodeId};
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use crate::cluster::{Call, Cluster, Fault, root};

const ROOT: InodeId = InodeId::ROOT;
const LARGE: usize = 3 * INLINE_BYTES_MAX;

async fn open(client: &Client, flags: OpenFlags) -> FileHandle {
    client.create_and_open(&root(), ROOT, b"f", 0o644, flags, false).await.unwrap().1
}

async fn write(client: &Client, file: &FileHandle, offset: u64, data: impl Into<Bytes>) {
    let data = data.into();
    let length = data.len() as u64;
    assert_eq!(client.write(file, offset, data).await, Ok(length));
}

async fn size(client: &Client, file: &FileHandle) -> u64 {
    client.getattr(&root(), file.inode()).await.unwrap().size
}

async fn set_size(client: &Client, file: &FileHandle, size: u64) {
    let set = SetAttributes { size: Some(size), size_by_handle: true, ..Default::default() };
    client.setattr(&root(), file.inode(), set).await.unwrap();
}

async fn is_chunked(client: &Client, file: &FileHandle) -> bool {
    client.getattr(&root(), file.inode()).await.unwrap().layout.is_chunked()
}

#[tokio::test(start_paused = true)]
async fn a_small_file_lives_in_its_inode_and_moves_out_when_it_grows() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let (reader, _) = cluster.client().await;
    let file = open(&client, OpenFlags::READ_WRITE).await;
    write(&client, &file, 0, vec![1; INLINE_BYTES_MAX]).await;
    assert!(!is_chunked(&client, &file).await);
    assert_eq!(cluster.storage().bytes(file.inode()), [0u8; 0]);
    write(&client, &file, INLINE_BYTES_MAX as u64 - 1, vec![2; 2]).await;
    assert!(is_chunked(&client, &file).await);
    let seen = open(&reader, OpenFlags::READ).await;
    let bytes = reader.read(&seen, 0, LARGE).await.unwrap();
    assert_eq!(bytes.len(), INLINE_BYTES_MAX + 1);
    assert!(bytes[..INLINE_BYTES_MAX - 1].iter().all(|byte| *byte == 1));
    assert_eq!(bytes[INLINE_BYTES_MAX - 1..], [2, 2]);
}

#[tokio::test(start_paused = true)]
async fn synced_content_survives_a_loss_of_power_while_it_is_moved_out() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let file = open(&client, OpenFlags::READ_WRITE).await;
    write(&client, &file, 0, vec![1; 100]).await;
    client.fsync(&file, false).await.unwrap();
    cluster.storage().lose_power_before_sync(file.inode());
    write(&client, &file, 100, vec![2; LARGE]).await;
    assert_eq!(cluster.storage().synced(file.inode()), [1; 100]);
}

#[tokio::test(start_paused = true)]
async fn no_byte_reaches_storage_before_the_minister_has_given_the_right_to_write() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let file = open(&client, OpenFlags::READ_WRITE).await;
    write(&client, &file, 0, vec![1; LARGE]).await;
    // The client returns the right when it is idle. Others can cache the data then.
    tokio::time::sleep(Duration::from_secs(4)).await;
    cluster.lose_replies(Call::WriteRights, 1);
    let writing = client.write(&file, 0, Bytes::from_static(&[2]));
    tokio::pin!(writing);
    let early = tokio::time::timeout(Duration::from_millis(500), writing.as_mut()).await;
    assert!(early.is_err(), "the minister has not answered");
    assert_eq!(cluster.storage().bytes(file.inode())[0], 1);
    assert_eq!(writing.await, Ok(1));
    assert_eq!(cluster.storage().bytes(file.inode())[0], 2);
}

#[tokio::test(start_paused = true)]
async fn a_write_behind_the_end_leaves_zeros_not_what_storage_holds() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let file = open(&client, OpenFlags::READ_WRITE).await;
    write(&client, &file, 0, vec![1; LARGE]).await;
    cluster.storage().scribble(file.inode(), LARGE, &[7; 1000]);
    write(&client, &file, LARGE as u64 + 500, vec![2; 10]).await;
    let bytes = client.read(&file, LARGE as u64, 10_000).await.unwrap();
    assert_eq!(bytes.len(), 510);
    assert!(bytes[..500].iter().all(|byte| *byte == 0), "a hole reads as zeros");
    assert_eq!(bytes[500..], [2; 10]);
}

#[tokio::test(start_paused = true)]
async fn two_clients_that_extend_do_not_cut_each_other_off() {
    let cluster = Cluster::start();
    let (one, _) = cluster.client().await;
    let (two, _) = cluster.client().await;
    let first = open(&one, OpenFlags::READ_WRITE).await;
    write(&one, &first, 0, vec![1; LARGE]).await;
    let second = open(&two, OpenFlags::READ_WRITE).await;
    // From here on, the first client has cached an old size.
    write(&two, &second, 100_000, vec![2; 1000]).await;
    write(&one, &first, 50_000, vec![3; 1000]).await;
    assert_eq!(size(&one, &first).await, 101_000);
    let bytes = one.read(&first, 0, 200_000).await.unwrap();
    assert_eq!(bytes[100_000..], [2; 1000]);
    assert_eq!(bytes[50_000..51_000], [3; 1000]);
    assert_eq!(bytes[LARGE..50_000], vec![0; 50_000 - LARGE]);
}

#[tokio::test(start_paused = true)]
async fn who_knows_only_an_old_cut_reads_and_writes_by_the_new_one() {
    let cluster = Cluster::start();
    let (one, _) = cluster.client().await;
    let (two, _) = cluster.client().await;
    let first = open(&one, OpenFlags::READ_WRITE).await;
    write(&one, &first, 0, vec![1; LARGE]).await;
    let second = open(&two, OpenFlags::READ_WRITE).await;
    set_size(&two, &second, 10).await;
    set_size(&two, &second, 5000).await;
    assert_eq!(
        two.read(&second, 0, LARGE).await.unwrap()[..],
        [vec![1; 10], vec![0; 4990]].concat()
    );
    assert_eq!(one.read(&first, 5, 10).await.unwrap()[..], [1, 1, 1, 1, 1, 0, 0, 0, 0, 0]);
    set_size(&two, &second, 20).await;
    write(&one, &first, 15, vec![4; 10]).await;
    let bytes = two.read(&second, 0, LARGE).await.unwrap();
    assert_eq!(bytes[..], [vec![1; 10], vec![0; 5], vec![4; 10]].concat());
}

#[tokio::test(start_paused = true)]
async fn a_slow_move_never_lays_an_old_content_over_a_new_one() {
    let cluster = Cluster::start();
    let (slow, path) = cluster.client().await;
    let (fast, _) = cluster.client().await;
    let of_slow = open(&slow, OpenFlags::READ_WRITE).await;
    write(&slow, &of_slow, 0, b"old content".as_slice()).await;
    let of_fast = open(&fast, OpenFlags::READ_WRITE).await;
    path.shut();
    let moving = {
        let (slow, of_slow) = (slow.clone(), of_slow.clone());
        tokio::spawn(async move { slow.write(&of_slow, 5000, Bytes::from_static(b"tail")).await })
    };
    tokio::time::sleep(Duration::from_millis(50)).await;
    write(&fast, &of_fast, 0, b"NEW".as_slice()).await;
    write(&fast, &of_fast, 4096, b"x".as_slice()).await;
    write(&fast, &of_fast, 4, b"CONTENT".as_slice()).await;
    path.let_through(100);
    moving.await.unwrap().unwrap();
    let bytes = fast.read(&of_fast, 0, 11).await.unwrap();
    assert_eq!(bytes, "NEW CONTENT");
    assert_eq!(size(&fast, &of_fast).await, 5004);
}

#[tokio::test(start_paused = true)]
async fn a_slow_move_is_refused_also_before_anybody_has_used_the_new_layout() {
    let cluster = Cluster::start();
    let (slow, path) = cluster.client().await;
    let (fast, _) = cluster.client().await;
    let of_slow = open(&slow, OpenFlags::READ_WRITE).await;
    write(&slow, &of_slow, 0, b"old content".as_slice()).await;
    let of_fast = open(&fast, OpenFlags::READ_WRITE).await;
    path.shut();
    let moving = {
        let (slow, of_slow) = (slow.clone(), of_slow.clone());
        tokio::spawn(async move { slow.write(&of_slow, 5000, Bytes::from_static(b"tail")).await })
    };
    tokio::time::sleep(Duration::from_millis(50)).await;
    write(&fast, &of_fast, 0, b"NEW".as_slice()).await;
    set_size(&fast, &of_fast, 100_000).await;
    path.let_through(1);
    tokio::time::sleep(Duration::from_millis(1)).await;
    assert_eq!(cluster.storage().bytes(of_fast.inode()), b"NEW content");
    path.let_through(100);
    moving.await.unwrap().unwrap();
    assert_eq!(fast.read(&of_fast, 0, 11).await.unwrap(), "NEW content");
}

#[tokio::test(start_paused = true)]
async fn appends_find_their_place_whatever_offset_they_carry() {
    let cluster = Cluster::start();
    let append = OpenFlags { append: true, ..OpenFlags::READ_WRITE };
    let (one, _) = cluster.client().await;
    let (two, _) = cluster.client().await;
    let (first, second) = (open(&one, append).await, open(&two, append).await);
    for _ in 0..10 {
        // Inline: the minister assigns the offset, also between clients and after a lost reply.
        cluster.inject(&[Fault::ReplyLost]);
        let (a, b) = tokio::join!(
            one.write(&first, 0, Bytes::from_static(b"aa")),
            two.write(&second, 0, Bytes::from_static(b"bb")),
        );
        assert_eq!((a, b), (Ok(2), Ok(2)));
    }
    let bytes = one.read(&first, 0, 1000).await.unwrap();
    assert_eq!(bytes.len(), 40);
    assert_eq!(bytes.chunks(2).filter(|pair| *pair == b"aa").count(), 10);
    // Chunked: appends of one client never overlap.
    write(&one, &first, 0, vec![0; LARGE]).await;
    let many = (0..20u8).map(|number| one.write(&first, 3, Bytes::from(vec![number; 100])));
    for written in futures::future::join_all(many).await {
        assert_eq!(written, Ok(100));
    }
    let bytes = one.read(&first, 40 + LARGE as u64, 10_000).await.unwrap();
    assert_eq!(bytes.len(), 2000);
    assert!(bytes.chunks(100).all(|record| record.iter().all(|byte| *byte == record[0])));
}

/// Starts writes of one client, one after the other.
async fn begin(
    client: &Client,
    file: &FileHandle,
    writes: &[(u64, usize, u8)],
) -> Vec<JoinHandle<Result<u64, FsError>>> {
    let mut begun = Vec::new();
    for (offset, length, byte) in writes.iter().copied() {
        let (client, file) = (client.clone(), file.clone());
        let data = Bytes::from(vec![byte; length]);
        begun.push(tokio::spawn(async move { client.write(&file, offset, data).await }));
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    begun
}

async fn all_written(begun: Vec<JoinHandle<Result<u64, FsError>>>) {
    for written in begun {
        written.await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn writes_within_a_file_run_at_the_same_time_unless_they_overlap() {
    let cluster = Cluster::start();
    let (client, path) = cluster.client().await;
    let file = open(&client, OpenFlags::READ_WRITE).await;
    write(&client, &file, 0, vec![1; LARGE]).await;
    path.shut();
    let apart = [(0, 10, 2), (10, 10, 3), (LARGE as u64 - 10, 10, 4)];
    let apart = begin(&client, &file, &apart).await;
    assert_eq!(path.held_back(), 3);
    let overlapping = begin(&client, &file, &[(5, 10, 5)]).await;
    let growing = begin(&client, &file, &[(LARGE as u64 - 1, 2, 6)]).await;
    let behind = begin(&client, &file, &[(100, 1, 7)]).await;
    assert_eq!(path.held_back(), 3, "these wait for their turn");
    path.let_through(100);
    for begun in [apart, overlapping, growing, behind] {
        all_written(begun).await;
    }
    let mut expected = [vec![1; LARGE], vec![6]].concat();
    expected[..20].copy_from_slice(&[[2; 5], [5; 5], [5; 5], [3; 5]].concat());
    expected[LARGE - 10..LARGE - 1].fill(4);
    expected[LARGE - 1] = 6;
    expected[100] = 7;
    assert!(client.read(&file, 0, 1 << 20).await.unwrap() == expected);
}

#[tokio::test(start_paused = true)]
async fn writes_that_end_at_the_same_time_are_reported_together() {
    let cluster = Cluster::start();
    let (client, path) = cluster.client().await;
    let file = open(&client, OpenFlags::READ_WRITE).await;
    write(&client, &file, 0, vec![1; LARGE]).await;
    let before = (size(&client, &file).await, cluster.applied("report_write"));
    path.shut();
    let writes: Vec<_> = (0..50).map(|number| (number * 100, 100, 2)).collect();
    let begun = begin(&client, &file, &writes).await;
    path.let_through(50);
    all_written(begun).await;
    assert_eq!(size(&client, &file).await, before.0);
    let reports = cluster.applied("report_write") - before.1;
    assert!((1..=5).contains(&reports), "{reports} reports of 50 writes");
}

#[tokio::test(start_paused = true)]
async fn writes_at_the_same_time_outlive_a_cut_by_another_client() {
    let cluster = Cluster::start();
    let (one, path) = cluster.client().await;
    let (two, _) = cluster.client().await;
    let first = open(&one, OpenFlags::READ_WRITE).await;
    write(&one, &first, 0, vec![1; LARGE]).await;
    let second = open(&two, OpenFlags::READ_WRITE).await;
    path.shut();
    let writes = [(10, 10, 2), (5_000, 10, 3), (9_000, 10, 4), (7_000, 10, 5)];
    let begun = begin(&one, &first, &writes).await;
    set_size(&two, &second, 15).await;
    path.let_through(1_000);
    all_written(begun).await;
    let mut expected = vec![0; 9_010];
    expected[..10].fill(1);
    for (offset, length, byte) in writes {
        expected[offset as usize..offset as usize + length].fill(byte);
    }
    assert!(two.read(&second, 0, 1 << 20).await.unwrap() == expected);
}

/// Many concurrent writes of one client. Overlapping writes take effect in the order in which they
/// return.
#[tokio::test(start_paused = true)]
async fn writes_at_the_same_time_leave_what_they_would_leave_one_after_the_other() {
    use rand::{RngExt, SeedableRng};
    for seed in 0..20 {
        let mut rng = rand::rngs::SmallRng::seed_from_u64(seed);
        let cluster = Cluster::start();
        let (client, _) = cluster.client().await;
        let file = open(&client, OpenFlags::READ_WRITE).await;
        write(&client, &file, 0, vec![0; LARGE]).await;
        let answered = Mutex::new(Vec::new());
        let writers = (1..=8u8).map(|writer| {
            let plan: Vec<(usize, usize)> = (0..10)
                .map(|_| (rng.random_range(0..LARGE + 100), rng.random_range(1..2_000)))
                .collect();
            if rng.random_bool(0.5) {
                cluster.inject(&[Fault::ReplyLost]);
            }
            let (client, file, answered) = (&client, &file, &answered);
            async move {
                for (offset, length) in plan {
                    write(client, file, offset as u64, vec![writer; length]).await;
                    answered.lock().push((offset, length, writer));
                }
            }
        });
        futures::future::join_all(writers).await;
        let mut model = vec![0; LARGE];
        for (offset, length, writer) in answered.into_inner() {
            model.resize(model.len().max(offset + length), 0);
            model[offset..offset + length].fill(writer);
        }
        assert!(client.read(&file, 0, 1 << 20).await.unwrap() == model, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn fsync_covers_what_others_wrote() {
    let cluster = Cluster::start();
    let (one, _) = cluster.client().await;
    let (two, _) = cluster.client().await;
    let first = open(&one, OpenFlags::READ_WRITE).await;
    write(&one, &first, 0, vec![1; LARGE]).await;
    let second = open(&two, OpenFlags::READ_WRITE).await;
    two.fsync(&second, false).await.unwrap();
    assert_eq!(cluster.storage().synced(first.inode()), vec![1; LARGE]);
}

/// `fsync` only has to cover data that was written before the call.
#[tokio::test(start_paused = true)]
async fn fsync_ends_though_the_file_grows_all_the_time() {
    let cluster = Cluster::start();
    let (one, _) = cluster.client().await;
    let (two, _) = cluster.client().await;
    let first = open(&one, OpenFlags::READ_WRITE).await;
    let second = open(&two, OpenFlags::READ_WRITE).await;
    write(&one, &first, 0, vec![1; 5000]).await;
    let growing = async {
        for at in 5000..15_000 {
            write(&one, &first, at, vec![2]).await;
        }
    };
    tokio::select! {
        () = growing => panic!("fsync waits for the writes to end"),
        synced = two.fsync(&second, false) => synced.unwrap(),
    }
}

#[tokio::test(start_paused = true)]
async fn a_small_file_that_is_made_large_without_a_write_moves_out() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let file = open(&client, OpenFlags::READ_WRITE).await;
    write(&client, &file, 0, b"head".as_slice()).await;
    set_size(&client, &file, 1 << 40).await;
    assert_eq!(size(&client, &file).await, 1 << 40);
    assert_eq!(client.read(&file, 2, 4).await.unwrap()[..], *b"ad\0\0");
    assert_eq!(client.read(&file, (1 << 40) - 1, 100).await.unwrap()[..], [0]);
}

/// Random operations on one file by two clients, compared with a plain array of bytes.
#[tokio::test(start_paused = true)]
async fn two_clients_in_turn_see_what_one_file_would_show() {
    use rand::{RngExt, SeedableRng};
    for seed in 0..30 {
        let mut rng = rand::rngs::SmallRng::seed_from_u64(seed);
        let cluster = Cluster::start();
        let clients = [cluster.client().await.0, cluster.client().await.0];
        let mut files = Vec::new();
        for client in &clients {
            files.push(open(client, OpenFlags::READ_WRITE).await);
        }
        let mut model: Vec<u8> = Vec::new();
        for step in 0..60u8 {
            let who = rng.random_range(0..2usize);
            let (client, file) = (&clients[who], &files[who]);
            let offset = rng.random_range(0..8000usize);
            let length = rng.random_range(1..3000usize);
            if rng.random_bool(0.05) {
                cluster.inject(&[Fault::ReplyLost]);
            }
            match rng.random_range(0..4) {
                0 => {
                    set_size(client, file, offset as u64).await;
                    model.resize(offset, 0);
                }
                1 | 2 => {
                    write(client, file, offset as u64, vec![step + 1; length]).await;
                    model.resize(model.len().max(offset + length), 0);
                    model[offset..offset + length].fill(step + 1);
                }
                _ => {}
            }
            let read = client.read(file, offset as u64, length).await.unwrap();
            let expected: Vec<u8> = model.iter().skip(offset).take(length).copied().collect();
            assert_eq!(read[..], expected[..], "seed {seed}, step {step}");
        }
        assert_eq!(size(&clients[0], &files[0]).await, model.len() as u64, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn another_user_writes_through_a_handle_that_was_opened_with_the_right() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let user = Caller { uid: 5, gid: 5, groups: vec![] };
    let set = SetAttributes { permissions: Some(0o777), ..Default::default() };
    client.setattr(&root(), ROOT, set).await.unwrap();
    let flags = OpenFlags::READ_WRITE;
    let made = client.create_and_open(&user, ROOT, b"mine", 0o000, flags, true).await.unwrap();
    write(&client, &made.1, 0, vec![1; LARGE]).await;
    write(&client, &made.1, 100_000, vec![1; LARGE]).await;
    assert_eq!(client.read(&made.1, 100_000, 1).await.unwrap()[..], [1]);
}

#[tokio::test(start_paused = true)]
async fn whole_files_are_put_and_got_small_ones_in_one_change() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client().await;
    let small = Bytes::from(vec![1; INLINE_BYTES_MAX]);
    let made = client.put(&root(), ROOT, b"small", 0o640, small.clone()).await.unwrap();
    assert_eq!((made.size, made.permissions), (INLINE_BYTES_MAX as u64, 0o640));
    assert_eq!(cluster.applied("put"), 1);
    assert_eq!(cluster.applied("write_inline"), 0);
    assert_eq!(client.get(&root(), ROOT, b"small").await.unwrap().1, small);
    // Existing files get new content, and may have to leave the inode for it.
    let large = Bytes::from(vec![2; LARGE]);
    client.put(&root(), ROOT, b"small", 0o600, large.clone()).await.unwrap();
    let (attributes, content) = client.get(&root(), ROOT, b"small").await.unwrap();
    assert_eq!((attributes.permissions, content), (0o640, large));
    client.put(&root(), ROOT, b"small", 0o600, Bytes::from_static(b"short")).await.unwrap();
    assert_eq!(client.get(&root(), ROOT, b"small").await.unwrap().1, "short");
    let user = Caller { uid: 7, gid: 7, groups: vec![] };
    let refused = client.get(&user, ROOT, b"small").await;
    assert_eq!(refused.unwrap_err(), FsError::PermissionDenied);
}
