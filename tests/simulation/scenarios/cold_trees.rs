//! New clients, far from the nodes, use a tree as `git`, `tar` and a shuffling reader do. Time is counted in round trips.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_client::{Caching, Client, OpenFlags};
use ministry_roles_node::government::{GrantOrder, Order};
use ministry_transport::Subject;
use ministry_types::grants::{Grant, IdMap, IdRange};
use ministry_types::limits::LEASED_INODES_MAX;
use ministry_types::{Attributes, ClientId, FileKind, FsError, InodeId};
use tokio::time::sleep;

use super::prefetch::check;
use super::programs::{mkdir, start_with, until_working};
use crate::clients::{WorldClock, connect_by, me};
use crate::counters::Counters;
use crate::run::Run;
use crate::trace;

/// In milliseconds. It is so long that the other delays of the simulation hardly count.
const ROUND_TRIP: u64 = 100;
const GROUPS: u64 = 6;
const DIRECTORIES: u64 = 10;
const FILES: u64 = 10;
const SET: u64 = 200;
const SET_BYTES: u64 = 20_000;
const LIMITED: ClientId = ClientId([1; 16]);
const AHEAD: &str = "ministry_client_prefetched_bytes_total";

type Work = fn(Client, Counters) -> BoxFuture<'static, Result<(), FsError>>;

pub fn play(run: &mut Run) -> bool {
    run.world.few_leases = LEASED_INODES_MAX;
    if !run.come_up() {
        return false;
    }
    start_with(run, "writer", Caching::Full, |client| async move {
        fill(&client).await.map(|()| client)
    });
    let all = IdRange { local: 0, cluster: 0, count: 65_536 };
    let ids = IdMap { uids: Some(all), gids: Some(all), ..IdMap::default() };
    let grant = Grant { ids, ..Grant::default() };
    run.world.order(&Order::Grant(GrantOrder::Set { client: LIMITED, grant }));
    if !until_working(run, 0) || !run.steps(2_000) {
        return false;
    }
    run.world.network.set_client_round_trip(ROUND_TRIP);
    let works: [(bool, Work); 6] = [
        (false, |client, counters| one_file(client, counters).boxed()),
        (false, |client, _| known_names(client).boxed()),
        (true, |client, _| known_names(client).boxed()),
        (false, |client, _| archive(client, 60).boxed()),
        // It needs a capability for each file before the data.
        (true, |client, _| archive(client, 90).boxed()),
        (false, |client, counters| shuffle(client, counters).boxed()),
    ];
    works.into_iter().all(|(is_limited, work)| {
        let (shared, counters) = (run.shared.clone(), run.counters.clone());
        shared.works(true);
        let subject = move |id| Subject::Client(if is_limited { LIMITED } else { id });
        run.world.start_guest("reader", subject, move |link, security, mut rng| async move {
            let clock = Arc::new(WorldClock::default());
            let client = connect_by(link, security, &mut rng, clock, Caching::Full).await;
            let done = async {
                // A mount has opened its session, and has its connections after its first read.
                client.getattr(&me(), InodeId::ROOT).await?;
                work(client.clone(), counters).await
            };
            if let Err(error) = done.await {
                trace::breach(format_args!("a call has failed: {error}"));
            }
            client.shutdown().await.ok();
            shared.works(false);
        });
        // The shuffle needs a round trip for nearly each file.
        run.until("a reader ends", 3 * SET * ROUND_TRIP, |run| run.shared.working() == 0)
    })
}

/// From 1 to 30,000 bytes, so that some files are inline.
fn content(name: &[u8]) -> Vec<u8> {
    let number: u64 = String::from_utf8_lossy(&name[1..]).parse().unwrap();
    let size = if name[0] == b's' { SET_BYTES } else { 1 + number * 7_919 % 30_000 };
    vec![number as u8; size as usize]
}

/// In the order of their names.
fn paths() -> impl Iterator<Item = [String; 3]> {
    (0..GROUPS * DIRECTORIES * FILES).map(|file| {
        let directory = file / FILES;
        [format!("g{}", directory / DIRECTORIES), format!("d{directory:02}"), format!("f{file:03}")]
    })
}

async fn fill(client: &Client) -> Result<(), FsError> {
    let create = async |directory, name: &str| {
        let (name, flags) = (name.as_bytes(), OpenFlags::READ_WRITE);
        let (_, file) = client.create_and_open(&me(), directory, name, 0o644, flags, true).await?;
        client.write(&file, 0, content(name).into()).await?;
        client.close(file).await.ok();
        Ok::<_, FsError>(())
    };
    let enter = async |parent, name: &str| match client.lookup(&me(), parent, name.as_bytes()).await
    {
        Ok(found) => Ok(found.inode),
        Err(_) => mkdir(client, parent, name).await,
    };
    let (top, set) = (enter(InodeId::ROOT, "tree").await?, enter(InodeId::ROOT, "set").await?);
    for [group, directory, file] in paths() {
        create(enter(enter(top, &group).await?, &directory).await?, &file).await?;
    }
    for number in 0..SET {
        create(set, &format!("s{number:03}")).await?;
    }
    client.sync_all().await
}

async fn read(client: &Client, of: &Attributes, name: &[u8]) -> Result<(), FsError> {
    let file = client.open(&me(), of.inode, OpenFlags::READ).await?;
    if client.read(&file, 0, 1 << 16).await? != content(name) {
        trace::breach(format_args!("file {} has other content", of.inode));
    }
    client.close(file).await.ok();
    Ok(())
}

async fn one_file(client: Client, counters: Counters) -> Result<(), FsError> {
    let fetched =
        || counters.sum(AHEAD, "") + counters.sum("ministry_minister_prefetched_inodes_total", "");
    let before = fetched();
    read(&client, &client.resolve(&me(), b"/tree/g0/d00/f001").await?, b"f001").await?;
    sleep(Duration::from_secs(1)).await;
    check("fetched beside one file", fetched() - before, 0..=0);
    Ok(())
}

async fn known_names(client: Client) -> Result<(), FsError> {
    let began = trace::tick();
    for path in paths() {
        client.resolve(&me(), format!("/tree/{}", path.join("/")).as_bytes()).await?;
    }
    check("round trips for known names", (trace::tick() - began) / ROUND_TRIP, 1..=40);
    Ok(())
}

async fn archive(client: Client, round_trips: u64) -> Result<(), FsError> {
    let (began, mut files) = (trace::tick(), 0);
    let mut next = vec![(InodeId::ROOT, b"tree".to_vec())];
    while let Some((parent, name)) = next.pop() {
        let found = client.lookup(&me(), parent, &name).await?;
        if found.kind == FileKind::Directory {
            let entries = client.list(&me(), found.inode, 0, 1_000, false).await?.entries;
            next.extend(entries.into_iter().rev().map(|entry| (found.inode, entry.name)));
        } else {
            read(&client, &found, &name).await?;
            files += 1;
        }
    }
    assert_eq!(files, paths().count());
    check("round trips for an archive", (trace::tick() - began) / ROUND_TRIP, 1..=round_trips);
    Ok(())
}

/// The cache holds a quarter of the set.
async fn shuffle(client: Client, counters: Counters) -> Result<(), FsError> {
    client.set_cache_size((SET * SET_BYTES / 4) as usize);
    let fetched = || {
        counters.sum(AHEAD, "")
            + SET_BYTES * counters.sum("ministry_client_data_cache_total", "miss")
    };
    let (before, set) = (fetched(), client.resolve(&me(), b"/set").await?.inode);
    for entry in client.list(&me(), set, 0, 1_000, false).await?.entries {
        client.lookup(&me(), set, &entry.name).await?;
    }
    for number in (0..SET).map(|turn| turn * 77 % SET) {
        let name = format!("s{number:03}").into_bytes();
        read(&client, &client.lookup(&me(), set, &name).await?, &name).await?;
    }
    check(
        "percent fetched in a shuffle",
        100 * (fetched() - before) / (SET * SET_BYTES),
        100..=150,
    );
    Ok(())
}
