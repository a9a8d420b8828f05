//! Writes that return before storage has them: others see them, and no loss is silent.

use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Caching, Client, FileHandle, OpenFlags};
use ministry_types::limits::CHUNK_BYTES;
use ministry_types::operations::{RenameMode, SetAttributes, XattrMode};
use ministry_types::{FsError, InodeId};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::cluster::{Cluster, Fault, root};

const PART: usize = 5_000;

async fn open(client: &Client, flags: OpenFlags) -> FileHandle {
    client.create_and_open(&root(), InodeId::ROOT, b"f", 0o644, flags, false).await.unwrap().1
}

/// Writes a part at the end, with this byte.
async fn append(client: &Client, file: &FileHandle, count: &mut usize) {
    let data = Bytes::from(vec![*count as u8; PART]);
    client.write(file, (*count * PART) as u64, data).await.unwrap();
    *count += 1;
}

/// Opens a file, and writes parts until the client keeps them. Returns their number.
async fn begin(cluster: &Cluster, client: &Client) -> (FileHandle, usize) {
    let file = open(client, OpenFlags::READ_WRITE).await;
    let mut count = 0;
    while cluster.storage().bytes(file.inode()).len() == count * PART {
        append(client, &file, &mut count).await;
        assert!(count < 20, "each write waits for storage");
    }
    (file, count)
}

#[tokio::test(start_paused = true)]
async fn many_small_writes_reach_storage_a_moment_later_and_calls_wait_for_them() {
    let cluster = Cluster::start();
    let (client, path) = cluster.client_with(Caching::Full).await;
    let (file, mut count) = begin(&cluster, &client).await;
    let stored = || cluster.storage().bytes(file.inode()).len();
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(stored(), count * PART);
    let writes = path.writes();
    for _ in 0..50 {
        append(&client, &file, &mut count).await;
    }
    assert_eq!(path.writes(), writes);
    let size = client.getattr(&root(), file.inode()).await.unwrap().size;
    assert_eq!((size, stored()), ((count * PART) as u64, count * PART));
    assert!(path.writes() - writes <= 2, "they are written together");

    append(&client, &file, &mut count).await;
    let last = client.read(&file, ((count - 1) * PART) as u64, 2 * PART).await.unwrap();
    assert_eq!(last, vec![(count - 1) as u8; PART]);
    append(&client, &file, &mut count).await;
    client.flush(&file).await.unwrap();
    assert_eq!(stored(), count * PART, "close waits for storage");
    append(&client, &file, &mut count).await;
    client.fsync(&file, false).await.unwrap();
    assert_eq!(cluster.storage().synced(file.inode()).len(), count * PART);
}

#[tokio::test(start_paused = true)]
async fn a_file_has_its_data_at_storage_before_its_new_name() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client_with(Caching::Full).await;
    let (file, count) = begin(&cluster, &client).await;
    let stored = || cluster.storage().bytes(file.inode()).len();
    assert!(stored() < count * PART, "the last part is kept");
    let (from, to) = ((InodeId::ROOT, &b"f"[..]), (InodeId::ROOT, &b"g"[..]));
    client.rename(&root(), from, to, RenameMode::Replace).await.unwrap();
    assert_eq!(stored(), count * PART);
}

#[tokio::test(start_paused = true)]
async fn an_earlier_write_does_not_remove_a_capability() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client_with(Caching::Full).await;
    let (file, _) = begin(&cluster, &client).await;
    let (name, value) = (b"security.capability", Bytes::from_static(b"value"));
    client.setxattr(&root(), file.inode(), name, value.clone(), XattrMode::Either).await.unwrap();
    client.flush(&file).await.unwrap();
    assert_eq!(client.getxattr(&root(), file.inode(), name).await, Ok(value));
}

#[tokio::test(start_paused = true)]
async fn no_data_is_kept_when_the_disks_fill_up() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client_with(Caching::Full).await;
    let (file, mut count) = begin(&cluster, &client).await;
    cluster.fill_disks();
    // The client asks once a second. It must not forget the file meanwhile.
    for _ in 0..8 {
        append(&client, &file, &mut count).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    append(&client, &file, &mut count).await;
    assert_eq!(cluster.storage().bytes(file.inode()).len(), count * PART);
}

#[tokio::test(start_paused = true)]
async fn random_calls_have_the_results_of_an_array() {
    for seed in 0..20 {
        let cluster = Cluster::start();
        let (client, _) = cluster.client_with(Caching::Full).await;
        let (file, count) = begin(&cluster, &client).await;
        let appending = open(&client, OpenFlags { append: true, ..OpenFlags::READ_WRITE }).await;
        let mut array: Vec<u8> = (0..count).flat_map(|part| vec![part as u8; PART]).collect();
        let mut random = SmallRng::seed_from_u64(seed);
        for value in 0..150 {
            let offset = random.random_range(0..array.len() + 3_000);
            let length = random.random_range(1..6_000);
            match random.random_range(0..100) {
                0..50 => {
                    client.write(&file, offset as u64, vec![value; length].into()).await.unwrap();
                    array.resize(array.len().max(offset + length), 0);
                    array[offset..offset + length].fill(value);
                }
                50..75 => {
                    client.write(&appending, 0, vec![value; length].into()).await.unwrap();
                    array.resize(array.len() + length, value);
                }
                75..85 => {
                    let read = client.read(&file, offset as u64, length).await.unwrap();
                    let end = array.len().min(offset + length);
                    assert_eq!(read, array[offset.min(end)..end], "seed {seed}");
                }
                85..90 => {
                    let size = client.getattr(&root(), file.inode()).await.unwrap().size;
                    assert_eq!(size, array.len() as u64, "seed {seed}");
                }
                90..93 => {
                    let size = Some(offset as u64);
                    let set = SetAttributes { size, size_by_handle: true, ..Default::default() };
                    client.setattr(&root(), file.inode(), set).await.unwrap();
                    array.resize(offset, 0);
                }
                _ => tokio::time::sleep(Duration::from_millis(30)).await,
            }
        }
        let read = client.read(&file, 0, array.len() + 1).await.unwrap();
        assert!(read == array, "seed {seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn data_of_a_machine_that_slept_is_written_unless_others_have_changed_the_file() {
    for (has_ended, is_changed) in [(false, false), (true, false), (true, true)] {
        let cluster = Cluster::start();
        let (client, _) = cluster.client_with(Caching::Full).await;
        let (file, count) = begin(&cluster, &client).await;
        cluster.sleep(Duration::from_secs(60));
        if has_ended {
            // Before others use its files.
            cluster.end_sessions();
        }
        if is_changed {
            cluster.touch(file.inode());
        }
        let flushed = client.flush(&file).await;
        match is_changed {
            false => {
                assert_eq!(flushed, Ok(()));
                assert_eq!(cluster.storage().bytes(file.inode()).len(), count * PART);
            }
            true => {
                assert_eq!(flushed, Err(FsError::Damaged));
                let flushed = client.flush(&file).await;
                assert_eq!(flushed, Err(FsError::Damaged), "a child may have closed its copy");
                assert_eq!(client.fsync(&file, false).await, Err(FsError::Damaged));
                assert_eq!(client.fsync(&file, false).await, Ok(()), "it is reported once");
                assert_eq!(client.close(file).await, Ok(()));
                assert_eq!(client.shutdown().await, Err(FsError::Damaged));
            }
        }
    }
}

/// Overwrites the first part with this byte, and syncs the file. Returns whether storage has it on its disks.
async fn commit(cluster: &Cluster, client: &Client, file: &FileHandle, byte: u8) -> bool {
    client.write(file, 0, vec![byte; PART].into()).await.unwrap();
    client.fsync(file, false).await.unwrap();
    cluster.storage().synced(file.inode())[..PART] == [byte; PART]
}

#[tokio::test(start_paused = true)]
async fn an_overwrite_is_synced_with_its_write_unless_a_disk_is_slow() {
    let cluster = Cluster::start();
    let (client, path) = cluster.client_with(Caching::Full).await;
    let (file, _) = begin(&cluster, &client).await;
    client.fsync(&file, false).await.unwrap();
    assert_eq!(path.take_synced_chunks(), [0]);
    let (writes, settles) = (path.writes(), cluster.applied("settle"));
    assert!(commit(&cluster, &client, &file, 101).await);
    assert_eq!((path.writes() - writes, path.take_synced_chunks()), (1, vec![]));
    assert_eq!(cluster.applied("settle") - settles, 1, "the times are logged too");
    path.slow_down_disks();
    assert!(commit(&cluster, &client, &file, 102).await);
    assert_eq!(path.take_synced_chunks(), [0]);
}

#[tokio::test(start_paused = true)]
async fn an_fsync_waits_for_storage_although_the_minister_has_the_write() {
    let cluster = Cluster::start();
    let (client, path) = cluster.client_with(Caching::Full).await;
    let (file, _) = begin(&cluster, &client).await;
    client.fsync(&file, false).await.unwrap();
    let settles = cluster.applied("settle");
    path.shut();
    let mut committed = std::pin::pin!(commit(&cluster, &client, &file, 101));
    assert!(tokio::time::timeout(Duration::from_millis(500), &mut committed).await.is_err());
    assert_eq!(cluster.applied("settle") - settles, 1);
    path.let_through(1);
    assert!(committed.await);
}

#[tokio::test(start_paused = true)]
async fn an_fsync_that_outlasts_its_session_loses_nothing() {
    let cluster = Cluster::start();
    let (client, path) = cluster.client_with(Caching::Full).await;
    let (file, _) = begin(&cluster, &client).await;
    client.fsync(&file, false).await.unwrap();
    path.shut();
    cluster.inject(&[Fault::Busy; 8]);
    let mut committed = std::pin::pin!(commit(&cluster, &client, &file, 101));
    assert!(tokio::time::timeout(Duration::from_millis(20), &mut committed).await.is_err());
    assert!(cluster.faults_left() > 0, "the minister does not have the report");
    cluster.sleep(Duration::from_secs(60));
    cluster.end_sessions();
    path.let_through(10);
    assert!(committed.await);
}

#[tokio::test(start_paused = true)]
async fn an_fsync_syncs_the_chunks_that_were_written_since_the_last_one() {
    let cluster = Cluster::start();
    let (client, path) = cluster.client_with(Caching::Full).await;
    let (file, _) = begin(&cluster, &client).await;
    let write = async |offset| client.write(&file, offset, vec![1; PART].into()).await.unwrap();
    let synced_chunks = async || {
        client.fsync(&file, true).await.unwrap();
        path.take_synced_chunks()
    };
    write(CHUNK_BYTES).await;
    assert_eq!(synced_chunks().await, [0, 1], "earlier writes may be anywhere");
    assert!(synced_chunks().await.is_empty());
    write(CHUNK_BYTES + PART as u64).await;
    assert_eq!(synced_chunks().await, [1]);
    write(0).await;
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(synced_chunks().await, [0]);
    // Others may have written now.
    cluster.end_sessions();
    tokio::time::sleep(Duration::from_millis(900)).await;
    client.getattr(&root(), file.inode()).await.unwrap();
    assert_eq!(synced_chunks().await, [0, 1]);
}

/// Overwrites the first 33 even bytes. Returns the result of the flush, and the offsets that storage lacks.
async fn scatter(
    cluster: &Cluster,
    client: &Client,
    file: &FileHandle,
) -> (Result<(), FsError>, Vec<usize>) {
    let offsets = (0..66).step_by(2);
    for offset in offsets.clone() {
        client.write(file, offset as u64, vec![101].into()).await.unwrap();
    }
    let flushed = client.flush(file).await;
    let stored = cluster.storage().bytes(file.inode());
    (flushed, offsets.filter(|offset| stored[*offset..offset + 2] != [101, 0]).collect())
}

#[tokio::test(start_paused = true)]
async fn scattered_writes_share_requests() {
    let cluster = Cluster::start();
    let (client, path) = cluster.client_with(Caching::Full).await;
    let (file, _) = begin(&cluster, &client).await;
    client.fsync(&file, false).await.unwrap();
    let writes = path.writes();
    assert_eq!(scatter(&cluster, &client, &file).await, (Ok(()), vec![]));
    assert_eq!(path.writes() - writes, 3, "the last extent and two lists");
    assert_eq!(client.read(&file, 0, 66).await.unwrap(), [101, 0].repeat(33));
}

#[tokio::test(start_paused = true)]
async fn an_extent_that_storage_rejects_does_not_cost_the_others_of_its_list() {
    let cluster = Cluster::start();
    let (client, _) = cluster.client_with(Caching::Full).await;
    let (file, _) = begin(&cluster, &client).await;
    cluster.storage().damage(file.inode(), 10);
    assert_eq!(scatter(&cluster, &client, &file).await, (Err(FsError::Damaged), vec![10]));
}
