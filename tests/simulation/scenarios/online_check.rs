//! Checks run without a pause: while programs change names across ministries, and then while the tree migrates.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ministry_client::Client;
use ministry_types::operations::{RenameMode, SetAttributes};
use ministry_types::{FsError, InodeId, MinistryId};
use ministry_wire::admin::MigrationGoal;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use super::programs::{
    RECOVERS, begin_migration, call, mkdir, operate, recover, start, until_migrated,
};
use super::transactions::{delay, until_phase};
use crate::clients::me;
use crate::phases::Phase;
use crate::run::Run;
use crate::{checker, migrations, trace};

const ROUNDS: u64 = 8;
const CHECKERS: usize = 3;
const MIGRATIONS: usize = 4;
/// The root, and four directories with a file each.
const INODES: u64 = 9;

pub fn play(run: &mut Run, seed: u64) -> bool {
    let Some(tops) = run.come_up().then(|| call(run, create)).flatten() else { return false };
    let goal = MigrationGoal::Split { roots: tops[..2].to_vec(), nodes: Vec::new() };
    if begin_migration(run, goal).is_none() || !until_migrated(run) {
        return false;
    }
    for (here, there) in [(tops[0], tops[2]), (tops[3], tops[1])] {
        start(run, "mover", move |client| move_back_and_forth(client, here, there));
    }
    start(run, "writer", truncate);
    // Checks see one half of a rename for a while.
    let hold = |run: &mut Run| {
        until_phase(run, (MinistryId::ROOT, Phase::Committed))
            && delay(run, MinistryId::ROOT, MinistryId(2))
    };
    if !check_meanwhile(run, None, hold) || !recover(run) {
        return false;
    }
    let shared = run.shared.clone();
    shared.works(true);
    operate(run, move |operator| async move {
        let routing = || shared.with(|history| Arc::clone(&history.routing));
        let (mut rng, mut done) = (SmallRng::seed_from_u64(seed), 0);
        while done < MIGRATIONS {
            let goal = migrations::draw(&routing(), &tops, &mut rng).expect("all have owners");
            done += usize::from(operator.begin_migration(goal, 1).await.is_some());
            while !routing().migrations.is_empty() {
                sleep(Duration::from_millis(10)).await;
            }
        }
        shared.works(false);
    });
    check_meanwhile(run, Some(INODES), |_| true) && until_migrated(run) && recover(run)
}

/// Checks until the other programs have ended.
fn check_meanwhile(run: &mut Run, inodes: Option<u64>, fault: fn(&mut Run) -> bool) -> bool {
    let shared = run.shared.clone();
    shared.works(true);
    operate(run, move |operator| async move {
        let checks = (0..CHECKERS).map(|_| async {
            while shared.working() > 1 {
                let report = checker::check(&operator, &shared).await;
                let is_complete =
                    report.gaps.is_empty() && inodes.is_none_or(|all| all == report.inodes);
                if !report.damage.is_empty() || !is_complete {
                    trace::breach(format_args!("a sound tree gives {report:?}"));
                }
            }
        });
        futures::future::join_all(checks).await;
        shared.works(false);
    });
    fault(run) && run.until("the programs end", RECOVERS, |run| run.shared.working() == 0)
}

async fn create(client: Client) -> Result<Vec<InodeId>, FsError> {
    let mut tops = Vec::new();
    for name in ["a", "b", "c", "d"] {
        let top = mkdir(&client, InodeId::ROOT, name).await?;
        client.put(&me(), top, b"file", 0o644, Bytes::new()).await?;
        tops.push(top);
    }
    Ok(tops)
}

async fn move_back_and_forth(
    client: Client,
    here: InodeId,
    there: InodeId,
) -> Result<Client, FsError> {
    let places = [(here, &b"file"[..]), (there, b"guest"), (there, b"renamed")];
    for step in 0..3 * ROUNDS as usize {
        client.rename(&me(), places[step % 3], places[(step + 1) % 3], RenameMode::Replace).await?;
    }
    Ok(client)
}

async fn truncate(client: Client) -> Result<Client, FsError> {
    for _ in 0..ROUNDS {
        let content = Bytes::from(vec![1; 5_000]);
        let file = client.put(&me(), InodeId::ROOT, b"large", 0o644, content).await?.inode;
        client.setattr(&me(), file, SetAttributes { size: Some(1), ..Default::default() }).await?;
        client.get(&me(), InodeId::ROOT, b"large").await?;
    }
    client.unlink(&me(), InodeId::ROOT, b"large").await?;
    Ok(client)
}
