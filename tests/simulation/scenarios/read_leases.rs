//! What the read lease costs a reader, and how long a reader that confirms no recall delays others.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use ministry_client::{Caching, Client, OpenFlags, OuterCache};
use ministry_types::limits::{READ_LEASE, RECALL_TIMEOUT};
use ministry_types::{FsError, InodeId};
use tokio::time::sleep;

use super::programs::{RECOVERS, Signal, call, mkdir, start_with, until_working};
use crate::clients::me;
use crate::run::Run;
use crate::straggler::{BYTES, FIRST, NEWER, fill};
use crate::trace;

/// Pause between the calls of a busy reader.
const PAUSE: Duration = Duration::from_millis(10);
/// Length of an observation, in milliseconds.
const SPAN: u64 = 2_000;
const RENEWALS: &str = "ministry_minister_read_renewals_total";

pub fn play(run: &mut Run) -> bool {
    let create = |client: Client| async move {
        let content = vec![FIRST; BYTES].into();
        let file = client.put(&me(), InodeId::ROOT, b"file", 0o644, content).await?.inode;
        Ok((mkdir(&client, InodeId::ROOT, "directory").await?, file))
    };
    let Some((directory, file)) = run.come_up().then(|| call(run, create)).flatten() else {
        return false;
    };
    [(0, 5), (130, 10)].into_iter().all(|(round_trip, rate)| costs(run, file, round_trip, rate))
        && stuck_reader(run, directory, file)
}

fn check_at_most(what: &str, found: u64, limit: u64) {
    trace::note(format_args!("{what}: {found}"));
    if found > limit {
        trace::breach(format_args!("{what}: {found}, more than {limit}"));
    }
}

/// A busy reader never waits, an idle one renews nothing, and a pause keeps the cache. `rate`: renewals a second.
fn costs(run: &mut Run, file: InodeId, round_trip: u64, rate: u64) -> bool {
    run.world.network.set_round_trip(round_trip);
    run.world.network.set_client_round_trip(round_trip);
    let signals: [Signal; 3] = Default::default();
    let [is_warm, rests, resumes] = signals.clone();
    start_with(run, "reader", Caching::Read, move |client| async move {
        let [is_warm, rests, resumes] = signals;
        let file = client.open(&me(), file, OpenFlags::READ).await?;
        let mut waited = 0;
        for number in (0..).take_while(|_| !rests.is_set()) {
            let began = trace::tick();
            client.read(&file, 0, BYTES).await?;
            waited += trace::tick() - began;
            if number == 50 {
                is_warm.set();
                waited = 0;
            }
            sleep(PAUSE).await;
        }
        check_at_most("milliseconds that a busy reader has waited", waited, 0);
        resumes.wait().await;
        client.read(&file, 0, BYTES).await?;
        Ok(client)
    });
    run.until("the cache is warm", RECOVERS, |_| is_warm.is_set());
    let renewals = |run: &mut Run| {
        let before = run.counters.sum(RENEWALS, "");
        run.steps(SPAN);
        run.counters.sum(RENEWALS, "") - before
    };
    check_at_most("renewals of a busy reader", renewals(run), rate * SPAN / 1000 + 1);
    rests.set();
    run.steps(READ_LEASE.as_millis() as u64);
    check_at_most("renewals of an idle reader", renewals(run), 0);
    let hits = |run: &Run| run.counters.sum("ministry_client_data_cache_total", "hit");
    let before = hits(run);
    resumes.set();
    let is_sound = until_working(run, 0);
    if hits(run) == before {
        trace::breach(format_args!("the read after a pause has not used the cache"));
    }
    run.world.network.set_round_trip(0);
    run.world.network.set_client_round_trip(0);
    is_sound
}

/// Holds up the first recall, and so the delivery of all later ones.
#[derive(Debug)]
struct StuckCache;

impl OuterCache for StuckCache {
    fn recall(&self, inodes: &[InodeId]) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(sleep(if inodes.is_empty() { Duration::ZERO } else { 3 * RECALL_TIMEOUT }))
    }

    fn lease_ended(&self, _: Option<InodeId>) {}
}

/// The reader goes on asking for read leases. The oracle checks that it gets none.
fn stuck_reader(run: &mut Run, directory: InodeId, file: InodeId) -> bool {
    let signals: [Signal; 2] = Default::default();
    let [is_warm, has_changed] = signals.clone();
    start_with(run, "stuck", Caching::Read, move |client| async move {
        let ([is_warm, has_changed], outer) = (signals, Arc::new(StuckCache));
        client.set_outer_cache(Arc::<StuckCache>::downgrade(&outer));
        let file = client.open(&me(), file, OpenFlags::READ).await?;
        client.getattr(&me(), InodeId::ROOT).await?;
        loop {
            let must_be_new = has_changed.is_set();
            let has_name = client.lookup(&me(), directory, b"new").await != Err(FsError::NotFound);
            let has_data = client.read(&file, 0, BYTES).await?[0] == NEWER;
            if must_be_new {
                check_at_most("stale answers", u64::from(!has_name) + u64::from(!has_data), 0);
                return Ok(client);
            }
            is_warm.set();
            sleep(PAUSE).await;
        }
    });
    run.until("the cache is warm", RECOVERS, |_| is_warm.is_set());
    start_with(run, "writer", Caching::None, move |client| async move {
        let (file, began) = (client.open(&me(), file, OpenFlags::READ_WRITE).await?, trace::tick());
        mkdir(&client, InodeId::ROOT, "new").await?;
        mkdir(&client, directory, "new").await?;
        fill(&client, &file, NEWER).await?;
        let limit = RECALL_TIMEOUT.as_millis() as u64 * 3 / 2;
        check_at_most("milliseconds for three changes", trace::tick() - began, limit);
        has_changed.set();
        Ok(client)
    });
    until_working(run, 0)
}
