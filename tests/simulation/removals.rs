//! The workload of `ministryctl rm`: trees with parts in several ministries are removed with one call.
//!
//! # Invariants
//!
//! The name is gone when the call returns. An open file and a file with a name outside keep their content, and lose
//! one link. [`crate::fsck`] and the search for objects without a file check that everything else is freed.
//!
//! The writers are further clients on the same hosts, so that their lost changes fail no other call.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Client, NewObject, OpenFlags};
use ministry_types::operations::RenameMode;
use ministry_types::{FsError, InodeId};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::time::sleep;

use crate::clients::me;
use crate::history::{History, Shared};
use crate::large_directory::LargeDirectory;
use crate::{bursts, trace, transactions, young_files};

/// Number of directories below the top of a tree.
const PARTS: usize = 3;
/// Names in a directory that comes in pages, if it is requested during a series of changes.
const PAGED: usize = 260;
/// Pause before a tree is made, and before it is removed, in milliseconds.
const PAUSE: Range<u64> = 1..1_500;
/// Content of the files that survive. It is inline, so no fault of storage can lose it.
const KEPT: Bytes = Bytes::from_static(b"kept");
/// Content of a file that storage must free.
const FREED: Bytes = Bytes::from_static(&[7; 8_192]);

/// Makes and removes trees with `client` until the clients are stopped.
pub async fn work(
    number: usize,
    shared: Shared,
    (reader, client): (Client, Client),
    mut rng: SmallRng,
) {
    while !shared.is_stopping() {
        let began = trace::tick();
        let result = round(&shared, &client, &reader, &mut rng).await;
        transactions::check_error(&shared, number, began, result);
        sleep(Duration::from_millis(rng.random_range(PAUSE))).await;
    }
    client.shutdown().await.ok();
}

async fn round(
    shared: &Shared,
    client: &Client,
    reader: &Client,
    rng: &mut SmallRng,
) -> Result<(), FsError> {
    let homes = shared.with(|history| history.transactions.homes.clone());
    let new_name = || format!("removed-{}", shared.with(History::serial)).into_bytes();
    let any = |of: &[InodeId], rng: &mut SmallRng| *of.choose(rng).expect("there are some");
    let (me, name, directory) = (me(), new_name(), || NewObject::directory(0o755));
    let mut parts = vec![client.create(&me, InodeId::ROOT, &name, directory()).await?.inode];
    for _ in 0..PARTS {
        let (home, to, part) = (any(&homes, rng), any(&parts, rng), new_name());
        parts.push(client.create(&me, home, &part, directory()).await?.inode);
        client.rename(&me, (home, &part), (to, &part), RenameMode::NoReplace).await?;
    }
    client.put(&me, any(&parts, rng), b"freed", 0o644, FREED).await?;
    let open = client.put(&me, any(&parts, rng), b"open", 0o644, KEPT).await?.inode;
    let linked = client.put(&me, any(&parts, rng), b"linked", 0o644, KEPT).await?.inode;
    if rng.random_ratio(1, 12) {
        let mut large = LargeDirectory::fill(client, any(&parts, rng), PAGED).await?;
        // The reader uses its number, which must be in the log.
        client.fsync_directory(large.inode).await?;
        large.look_up(reader, 0).await?;
        large.churn(client, 20, rng).await?;
        large.compare(reader).await?;
    }
    if rng.random_ratio(1, 3) {
        young_files::round((reader, client), any(&parts, rng), rng).await?;
    }
    let outside = any(&homes, rng);
    client.link(&me, linked, outside, &name).await?;
    for directory in homes.iter().chain(&parts) {
        client.fsync_directory(*directory).await?;
    }
    if rng.random_ratio(1, 3) {
        bursts::round(reader, any(&parts, rng), 16).await?;
    }
    let handle = reader.open(&me, open, OpenFlags::READ).await?;
    reader.lookup(&me, InodeId::ROOT, &name).await?;
    sleep(Duration::from_millis(rng.random_range(PAUSE))).await;

    // These are still in a journal when the removal reaches them.
    let own = client.create(&me, any(&parts, rng), b"own", directory()).await?.inode;
    client.create(&me, own, b"new", NewObject::file(0o644)).await?;
    client.remove_tree(&me, InodeId::ROOT, &name).await?;
    trace::note(format_args!("the tree {parts:?} is removed, with {open} and {linked}"));
    match reader.lookup(&me, InodeId::ROOT, &name).await {
        Ok(found) => trace::breach(format_args!("a removed tree is found: {found:?}")),
        Err(FsError::NotFound) => {}
        Err(error) => return Err(error),
    }
    for (inode, links) in [(open, 0), (linked, 1)] {
        while reader.getattr(&me, inode).await?.links > links {
            sleep(Duration::from_millis(100)).await;
        }
    }
    let found = [reader.read(&handle, 0, 100).await?, reader.get(&me, outside, &name).await?.1];
    if found != [KEPT; 2] {
        trace::breach(format_args!("{open} and {linked} of a removed tree have {found:?}"));
    }
    shared.with(|history| history.removed_trees += 1);
    client.unlink(&me, outside, &name).await
}
