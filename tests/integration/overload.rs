//! Ten times the requests that a node accepts: all return, no process exits, memory is bounded.

use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use ministry_client::{Caching, Client, NewObject};
use ministry_tests::stalls::Stalls;
use ministry_tests::{Cluster, Plan};
use ministry_types::limits::{CLIENT_REQUESTS_PER_NODE_MAX, SLOTS_PER_SESSION};
use ministry_types::{Caller, FsError, InodeId};
use tokio::runtime::{Builder, Runtime};
use tokio::task::JoinSet;

/// Number of clients with their own connections, because a single client limits its requests. Their
/// changes alone, one per slot, are four times what a node accepts.
const CLIENTS: usize = 4 * CLIENT_REQUESTS_PER_NODE_MAX / SLOTS_PER_SESSION as usize;
/// Total number of requests, all started at once.
const REQUESTS: usize = 10 * CLIENT_REQUESTS_PER_NODE_MAX;
/// One in this many requests is a read. The others are changes, which wait for the log.
const QUESTION_EVERY: usize = 4;
/// One in this many reads is a listing, which has the largest answer.
const LISTING_EVERY: usize = 16;
/// Number of names in the listed directory.
const NAMES: usize = 1000;
/// Maximum memory of all nodes under overload: the request limit of one node plus the memory
/// that they use when idle.
const MEMORY_MAX: u64 = 1200 << 20;
/// Metric for the number of reigns that a node has begun.
const REIGNS: &str = "ministry_minister_accession_seconds_count";
/// The load must cause no failover. The host of a virtual machine can cause some, if it stops a core.
const FAILOVERS_MAX: f64 = 2.0;

async fn connect(identity: &Path) -> Client {
    Client::from_credentials(identity, Caching::Read).await.expect("a connection")
}

/// Samples the memory of the nodes until `done` and returns the maximum.
fn watch_memory(cluster: &Cluster, done: &AtomicBool) -> u64 {
    let mut most = 0;
    while !done.load(Ordering::Relaxed) {
        most = most.max(cluster.memory());
        // Sleep: the interval between two samples.
        std::thread::sleep(Duration::from_millis(50));
    }
    most
}

async fn storm(clients: &[Client], folder: InodeId, busy: &AtomicU64) {
    let mut requests = JoinSet::new();
    for number in 0..REQUESTS {
        let client = clients[number * clients.len() / REQUESTS].clone();
        requests.spawn(async move {
            let caller = Caller::root();
            if !number.is_multiple_of(QUESTION_EVERY) {
                let name = format!("new-{number}");
                let new = NewObject::file(0o644);
                client.create(&caller, folder, name.as_bytes(), new).await.map(|_| ())
            } else if number.is_multiple_of(QUESTION_EVERY * LISTING_EVERY) {
                client.list(&caller, folder, 0, NAMES, true).await.map(|_| ())
            } else {
                client.getattr(&caller, folder).await.map(|_| ())
            }
        });
    }
    while let Some(ended) = requests.join_next().await {
        match ended.expect("no request panics") {
            Ok(()) => {}
            // The errors that a program gets under overload: it can retry.
            Err(FsError::Overloaded | FsError::TimedOut) => {
                busy.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => panic!("a request ended in {error}"),
        }
    }
}

/// Returns a client with a lease on the folder, and its runtime, which nobody runs. Changes wait until the lease lapses, so
/// they reach the limit of a node however fast it is.
fn stopped_reader(identity: &Path, folder: InodeId) -> (Client, Runtime) {
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    let client = runtime.block_on(connect(identity));
    // After a recall, only the second query gets a lease.
    for _ in 0..2 {
        runtime.block_on(client.getattr(&Caller::root(), folder)).expect("attributes");
    }
    (client, runtime)
}

/// Overloads the minister for some seconds.
pub fn provoke(cluster: &Cluster) {
    let identity = cluster.new_client("storm");
    let runtime = Runtime::new().expect("a runtime");
    let (clients, folder) = runtime.block_on(prepare(&identity));
    let _reader = stopped_reader(&identity, folder);
    runtime.block_on(async {
        storm(&clients, folder, &AtomicU64::new(0)).await;
        futures::future::join_all(clients.iter().map(Client::shutdown)).await;
    });
}

async fn prepare(identity: &Path) -> (Vec<Client>, InodeId) {
    let mut clients = Vec::new();
    for _ in 0..CLIENTS {
        clients.push(connect(identity).await);
    }
    let caller = Caller::root();
    let new = NewObject::directory(0o755);
    let folder = clients[0].create(&caller, InodeId::ROOT, b"d", new).await.unwrap().inode;
    for number in 0..NAMES {
        let name = format!("name-{number}-{}", "x".repeat(100));
        let new = NewObject::file(0o644);
        clients[0].create(&caller, folder, name.as_bytes(), new).await.unwrap();
    }
    (clients, folder)
}

#[test]
fn ten_times_the_load_is_slow_and_nothing_worse() {
    let mut cluster = Cluster::with(Plan { nodes: 3, ..Plan::default() });
    let identity = cluster.new_client("storm");
    let runtime = Runtime::new().expect("a runtime");
    let (clients, folder) = runtime.block_on(prepare(&identity));
    let (busy, done, began) = (AtomicU64::new(0), AtomicBool::new(false), Instant::now());
    let reigns = cluster.metric_sum(REIGNS);
    let _reader = stopped_reader(&identity, folder);
    let most = std::thread::scope(|scope| {
        let watch = scope.spawn(|| watch_memory(&cluster, &done));
        runtime.block_on(storm(&clients, folder, &busy));
        done.store(true, Ordering::Relaxed);
        watch.join().expect("the watch does not panic")
    });
    let refused = cluster.metric_sum("ministry_minister_busy_total");
    let failovers = cluster.metric_sum(REIGNS) - reigns;
    println!(
        "{REQUESTS} requests at once: {:?}, {refused} refused, {} given up, {failovers} failovers, at most {} MiB",
        began.elapsed(),
        busy.load(Ordering::Relaxed),
        most >> 20
    );
    assert!(most < MEMORY_MAX, "{} MiB of memory", most >> 20);
    assert!(reigns > 0.0, "{REIGNS} does not count");
    assert!(failovers <= FAILOVERS_MAX, "the load caused {failovers} failovers");
    // Later requests are served as usual.
    let (stalls, began) = (Stalls::watch(), Instant::now());
    std::fs::write(cluster.mount(0).join("after"), "content").unwrap();
    stalls.assert_below(began.elapsed(), Duration::from_secs(5), "a write after the load");
    assert!(refused > 0.0, "nothing was refused: this was no overload");
    cluster.assert_all_run();
}
