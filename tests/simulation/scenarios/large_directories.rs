//! What changes in a large directory cost after another client has read its files, and that they survive faults.

use ministry_client::{Caching, Client};
use ministry_types::limits::OWN_ENTRIES_MAX;
use ministry_types::{FsError, InodeId, MinistryId};
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::programs::{RECOVERS, Signal, kill, recover, start_with, until_working};
use crate::clients::me;
use crate::large_directory::LargeDirectory;
use crate::run::Run;
use crate::trace;

const FILES: usize = OWN_ENTRIES_MAX as usize + 100;
/// Numbers of changes in a short and in a long series.
const FEW: usize = 30;
const MANY: usize = 600;
/// Between clients and nodes, in milliseconds. It is long, so that durations count messages.
const ROUND_TRIP: u64 = 10;
const GRANTS: &str = "ministry_minister_own_grants_total";

fn check_at_most(what: &str, found: u64, limit: usize) {
    trace::note(format_args!("{what}: {found}"));
    if found > limit as u64 {
        trace::breach(format_args!("{what}: {found}, more than {limit}"));
    }
}

async fn round_trips(work: impl Future<Output = Result<(), FsError>>) -> Result<u64, FsError> {
    let began = trace::tick();
    work.await.map(|()| (trace::tick() - began) / ROUND_TRIP)
}

/// Caches the attributes of all files.
async fn stat_all(client: &Client, directory: InodeId) -> Result<Vec<InodeId>, FsError> {
    let (mut after, mut files) = (0, Vec::new());
    loop {
        let page = client.list(&me(), directory, after, FILES, true).await?;
        files.extend(page.entries.iter().map(|entry| entry.inode));
        match page.entries.last() {
            Some(last) if !page.end => after = last.cookie,
            _ => return Ok(files),
        }
    }
}

pub fn play(run: &mut Run) -> bool {
    if !run.come_up() {
        return false;
    }
    run.world.network.set_client_round_trip(ROUND_TRIP);
    let signals: [Signal; 3] = Default::default();
    let [has_made_few, churns, ends] = signals.clone();
    let (sender, reader) = tokio::sync::oneshot::channel();
    start_with(run, "reader", Caching::Read, |client| async move {
        drop(sender.send(client.clone()));
        ends.wait().await;
        Ok(client)
    });
    start_with(run, "writer", Caching::Full, |client| async move {
        let [has_made_few, churns, ends] = signals;
        let reader = reader.await.expect("it connects");
        let mut directory = LargeDirectory::fill(&client, InodeId::ROOT, FILES).await?;
        costs(&mut directory, (&client, &reader), has_made_few).await?;
        let mut rng = SmallRng::seed_from_u64(trace::tick());
        directory.churn(&client, 6, &mut rng).await?;
        churns.set();
        directory.churn(&client, FEW, &mut rng).await?;
        directory.compare(&client).await?;
        directory.compare(&reader).await?;
        ends.set();
        Ok(client)
    });
    run.until("a few files are renamed", RECOVERS, |_| has_made_few.is_set());
    check_at_most("files given for a few renames", run.counters.sum(GRANTS, ""), 64 * FEW);
    let is_sound = run.until("the writer has some pages", 3 * RECOVERS, |_| churns.is_set());
    is_sound && kill(run, Some(MinistryId::ROOT)) && until_working(run, 0) && recover(run)
}

async fn costs(
    directory: &mut LargeDirectory,
    (client, reader): (&Client, &Client),
    has_made_few: Signal,
) -> Result<(), FsError> {
    let mut files = stat_all(reader, directory.inode).await?;
    let changes = round_trips(async {
        for number in 0..MANY {
            match number % 2 {
                0 => directory.rename(client, number, FILES + number).await?,
                _ => directory.unlink(client, number).await?,
            }
            if number + 1 == FEW {
                has_made_few.set();
            }
        }
        Ok(())
    });
    // Each would otherwise take at least two: for the change, and for the recall.
    check_at_most("round trips of the changes", changes.await?, MANY / 2);
    directory.look_up(reader, 1).await?;
    files.sort_unstable();
    let mut stats = 0;
    // The second pass needs no message.
    for file in &files[FILES - FEW..].repeat(2) {
        let stat = round_trips(async { reader.getattr(&me(), *file).await.map(drop) });
        // The network delays a few messages for several round trips.
        stats += stat.await?.min(2);
    }
    check_at_most("round trips of the reader afterwards", stats, FEW * 5 / 4);
    Ok(())
}
