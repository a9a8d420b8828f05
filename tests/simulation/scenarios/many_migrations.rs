//! Random migrations scatter a tree. Merges must then leave one ministry, and a map with joined intervals.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ministry_client::Client;
use ministry_types::{FsError, InodeId, MinistryId};
use ministry_wire::admin::MigrationGoal;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use super::programs::{RECOVERS, begin_migration, call, mkdir, operate, recover, until_migrated};
use crate::clients::me;
use crate::run::Run;
use crate::{migrations, trace};

/// Environment variable: number of migrations.
const MIGRATIONS: &str = "MINISTRY_MIGRATIONS";
/// Number of directories. They form a binary tree, and each has a file.
const DIRECTORIES: usize = 10;

pub fn play(run: &mut Run, seed: u64) -> bool {
    let Some(directories) = run.come_up().then(|| call(run, create)).flatten() else {
        return false;
    };
    let count = ministry_tests::sizes::size(MIGRATIONS, 12, 1_000);
    let (shared, roots) = (run.shared.clone(), directories.clone());
    shared.works(true);
    operate(run, move |operator| async move {
        let routing = || shared.with(|history| Arc::clone(&history.routing));
        let (mut rng, mut done) = (SmallRng::seed_from_u64(seed), 0);
        while done < count {
            let goal = migrations::draw(&routing(), &roots, &mut rng).expect("all have owners");
            done += u64::from(operator.begin_migration(goal, 4).await.is_some());
            while !routing().migrations.is_empty() {
                sleep(Duration::from_millis(10)).await;
            }
        }
        shared.works(false);
    });
    let limit = RECOVERS + count * 3_000;
    if !run.until("the migrations end", limit, |run| run.shared.working() == 0) || !recover(run) {
        return false;
    }
    let others = Vec::from_iter(run.map().ministries.keys().copied().skip(1));
    let are_merged = others.into_iter().all(|source| {
        let goal = MigrationGoal::Merge { source, target: Some(MinistryId::ROOT) };
        begin_migration(run, goal).is_some() && until_migrated(run)
    });
    let (ministries, map) = (run.map().ministries.len(), &run.map().ownership);
    if ministries != 1
        || map.intervals().len() != map.numbers_of(MinistryId::ROOT).intervals().len()
    {
        trace::breach(format_args!("{ministries} ministries are left, with {map:?}"));
    }
    are_merged && recover(run) && call(run, |client| check(client, directories)).is_some()
}

async fn create(client: Client) -> Result<Vec<InodeId>, FsError> {
    let mut directories = vec![InodeId::ROOT];
    for number in 0..DIRECTORIES {
        let directory = mkdir(&client, directories[number / 2], &number.to_string()).await?;
        client.put(&me(), directory, b"file", 0o644, Bytes::from(directory.to_string())).await?;
        directories.push(directory);
    }
    Ok(directories.split_off(1))
}

async fn check(client: Client, directories: Vec<InodeId>) -> Result<(), FsError> {
    for directory in directories {
        let (_, found) = client.get(&me(), directory, b"file").await?;
        if found != directory.to_string() {
            trace::breach(format_args!("the file in {directory} has {found:?}"));
        }
        mkdir(&client, directory, "new").await?;
    }
    Ok(())
}
