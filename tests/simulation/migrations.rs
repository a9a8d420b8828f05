//! An operator who splits, moves, merges and cancels at random, and one who adds and removes clerks.
//!
//! The workloads must not notice. [`crate::ownership`] and [`crate::fsck`] check the ministries.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ministry_client::Client;
use ministry_transport::Security;
use ministry_types::pools::PoolId;
use ministry_types::routing::Routing;
use ministry_types::{FileKind, InodeId, MinistryId};
use ministry_wire::admin::{MigrationGoal, WantedClerks};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, IteratorRandom};
use tokio::time::sleep;

use crate::clients::{connect, me};
use crate::history::Shared;
use crate::network::Link;
use crate::operator::Operator;

/// Sizes of batches. Without some large ones, few merges would come to their end during the faults.
const BATCH_INODES: [u32; 6] = [3, 4, 4, 4, 5, 64];
/// With so many ministries there is no further split.
const MINISTRIES_MAX: usize = 4;
/// Pause between two looks at the migrations, in milliseconds.
const PAUSE: Range<u64> = 10..300;
/// Share of these looks that cancel one.
const CANCELS: f64 = 0.025;
/// Pause between two changes of clerks, in milliseconds.
const CLERKS_PAUSE: Range<u64> = 500..5_000;

/// Orders migrations of the directories in the root until the clients are stopped. The last ones must end by themselves.
pub async fn work(shared: Shared, link: Link, security: Arc<Security>, mut rng: SmallRng) {
    let operator = Operator::new(link.clone(), Arc::clone(&security));
    let client = connect(link, security, &mut rng).await;
    while !shared.is_stopping() {
        let routing = shared.with(|history| Arc::clone(&history.routing));
        let running = routing.migrations.keys().choose(&mut rng).copied();
        if let Some(source) = running.filter(|_| rng.random_bool(CANCELS)) {
            operator.cancel_migration(source).await;
        } else if (running.is_none() || rng.random_bool(0.1))
            && let Some(goal) = draw(&routing, &directories(&client).await, &mut rng)
        {
            let size = *BATCH_INODES.choose(&mut rng).expect("there are sizes");
            operator.begin_migration(goal, size).await;
        }
        sleep(Duration::from_millis(rng.random_range(PAUSE))).await;
    }
    client.shutdown().await.ok();
    shared.works(false);
}

async fn directories(client: &Client) -> Vec<InodeId> {
    let listing = client.list(&me(), InodeId::ROOT, 0, 200, false).await;
    let entries = listing.into_iter().flat_map(|listing| listing.entries);
    entries.filter(|entry| entry.kind == FileKind::Directory).map(|entry| entry.inode).collect()
}

/// Draws a migration of some of these directories. The president may refuse it.
pub fn draw(routing: &Routing, all: &[InodeId], rng: &mut SmallRng) -> Option<MigrationGoal> {
    let ministries = routing.ministries.iter().filter(|(_, entry)| entry.pool == PoolId::ROOT);
    let ministries = Vec::from_iter(ministries.map(|(id, _)| *id));
    let first = *all.choose(rng)?;
    let owner = routing.ownership.owner(first)?;
    let beside = all.iter().copied().filter(|at| routing.ownership.owner(*at) == Some(owner));
    let roots = Vec::from_iter(beside.filter(|at| *at == first || rng.random_bool(0.5)));
    let other = ministries.iter().copied().filter(|id| *id != owner).choose(rng);
    let may_split = ministries.len() < MINISTRIES_MAX;
    let Some(other) = other.filter(|_| !may_split || rng.random_bool(0.7)) else {
        return Some(MigrationGoal::Split { roots, nodes: Vec::new() });
    };
    Some(match rng.random_range(0..7) {
        0..3 => MigrationGoal::Move { roots, source: None, target: other },
        // Collects remote inodes.
        3 => MigrationGoal::Move { roots, source: Some(other), target: owner },
        _ if owner == MinistryId::ROOT => MigrationGoal::Merge { source: other, target: None },
        _ => MigrationGoal::Merge { source: owner, target: Some(other) },
    })
}

/// Adds and removes clerks until the clients are stopped. With an added one, all clerks of a ministry answer queries.
pub async fn change_clerks(shared: Shared, link: Link, security: Arc<Security>, mut rng: SmallRng) {
    let operator = Operator::new(link, security);
    let (mut ministry, mut count) = (MinistryId::ROOT, 1);
    while !shared.is_stopping() {
        operator.set_clerks(ministry, WantedClerks::Count(count)).await;
        sleep(Duration::from_millis(rng.random_range(CLERKS_PAUSE))).await;
        let routing = shared.with(|history| Arc::clone(&history.routing));
        ministry = *routing.ministries.keys().choose(&mut rng).expect("the root has one");
        count = rng.random_range(0..=2);
    }
    shared.works(false);
}
