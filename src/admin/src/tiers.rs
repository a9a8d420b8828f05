//! Creates and removes tiers, sets policies, and waits for the work that they cause.

use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use ministry_report::tiers::unfinished;
use ministry_transport::Target;
use ministry_types::government::ClusterMap;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::ownership::OwnershipMap;
use ministry_types::tiers::{
    BeatStep, Bucket, Check, ColdCensus, Obstacle, PolicyProgress, Tier, TierChange, TierId,
    TierPolicy, TierUsage, Tiers,
};
use ministry_types::volumes::{VolumeId, Volumes};
use ministry_types::{Epoch, MinistryId};
use ministry_wire::admin::{AdminClient, Status};
use ministry_wire::tiers::{BUCKET_TEST_TIME_MAX, ColdStatus, check_pruning};
use tokio::time::{Instant, sleep};

use crate::access::Repeat;
use crate::target::Directory;
use crate::{Access, Failure, Kind, volumes};

/// The time after which files cool, unless a policy names another one.
pub const DEFAULT_WAIT: Duration = Duration::from_hours(30 * 24);

const LOOK_PAUSE: Duration = Duration::from_millis(200);
/// Waiting ends if bytes are left, and none has moved for so long.
const STALLED_AFTER: Duration = Duration::from_secs(60);
/// Time for which a view waits until the ministers have counted the newest changes.
const CENSUS_PATIENCE: Duration = Duration::from_secs(2);

async fn ask(access: &mut Access, change: Option<&TierChange>) -> Result<Arc<Tiers>, Failure> {
    let asked = access.change(Repeat::Harmless, |client, context| async move {
        client.tiers(context, change.cloned()).await
    });
    Box::pin(asked).await
}

/// Returns the tiers.
pub async fn read(access: &mut Access) -> Result<Arc<Tiers>, Failure> {
    ask(access, None).await
}

/// Returns the tier with a name.
pub async fn find(access: &mut Access, name: &str) -> Result<(TierId, Tier), Failure> {
    let found = read(access).await?.named(name).map(|(id, tier)| (id, tier.clone()));
    found.ok_or_else(|| {
        anyhow!("no tier has the name '{name}': 'ministryctl tier status' shows all").into()
    })
}

/// Creates a tier, after the nodes have tested its place. It is no error if the same one exists.
pub async fn create(access: &mut Access, tier: &Tier) -> Result<(), Failure> {
    tier.check().map_err(|why| Failure::text(Kind::Usage, why))?;
    let _progress = access.options.progress("the nodes are testing the tier");
    access.allow_slow_calls(BUCKET_TEST_TIME_MAX + 3 * ATTEMPT_TIMEOUT);
    ask(access, Some(&TierChange::Create(tier.clone()))).await.map(drop)
}

/// Gives the bucket of a tier another address, after the nodes have tested that.
pub async fn relocate(access: &mut Access, id: TierId, bucket: Bucket) -> Result<(), Failure> {
    let _progress = access.options.progress("the nodes are testing the tier");
    access.allow_slow_calls(2 * BUCKET_TEST_TIME_MAX + 3 * ATTEMPT_TIMEOUT);
    ask(access, Some(&TierChange::Relocate(id, bucket))).await.map(drop)
}

/// Gives a directory a policy, and makes it a volume if it is none. With `None`, it inherits one.
pub async fn set(
    access: &mut Access,
    top: &Directory,
    policy: Option<TierPolicy>,
) -> Result<(), Failure> {
    let (id, tiers) = (VolumeId(top.inode), read(access).await?);
    if !tiers.were_used() {
        return Err(anyhow!("there is no tier: see 'ministryctl tier create'").into());
    } else if tiers.policies().get(&id).copied() == policy {
        return Ok(());
    } else if id != VolumeId::ROOT {
        volumes::ensure_volume(access, top).await?;
    }
    ask(access, Some(&TierChange::SetPolicy(id, policy))).await.map(drop)
}

/// Asks the node that has given a status.
pub async fn look(access: &Access, status: &Status) -> Result<ColdStatus, Failure> {
    let address = status.map.address(status.node).ok_or_else(|| anyhow!("the node is unknown"))?;
    let request = |client: AdminClient, context| async move { client.cold_status(context).await };
    let asked = access.ask_node(Target::node(status.node, address), request).await;
    asked.map_err(|error| Failure::new(Kind::Unreachable, error))
}

/// Returns the state of cold data. It has the newest changes, unless counting them takes long.
pub async fn status(access: &mut Access) -> Result<ColdStatus, Failure> {
    let (began, status) = (Instant::now(), access.status().await?);
    loop {
        let (asked, cold) = (began.elapsed(), look(access, &status).await?);
        if asked >= CENSUS_PATIENCE || cold.census.as_ref().is_some_and(|of| of.age <= asked) {
            return Ok(cold);
        }
        sleep(LOOK_PAUSE).await;
    }
}

/// Returns what a tier has.
pub async fn usage(access: &mut Access, id: TierId) -> Result<TierUsage, Failure> {
    let census = status(access).await?.census;
    let mut census = census.ok_or_else(|| {
        Failure::text(Kind::Unknown, "a minister has not counted its cold data: try again")
    })?;
    Ok(census.tiers.remove(&id).unwrap_or_default())
}

/// Removes a tier that is empty. A dry run only finds out whether it is. Returns the bytes of garbage that are left.
pub async fn remove(
    access: &mut Access,
    id: TierId,
    leaves_garbage: bool,
    dry_run: bool,
) -> Result<u64, Failure> {
    let table = volumes::volumes(access).await?;
    read(access).await?.check_unused(id, &table).map_err(|why| anyhow!(why))?;
    let left = usage(access, id).await?;
    let (change, count) = match leaves_garbage {
        true => (TierChange::Detach(id), left.records),
        false => (TierChange::Remove(id), left.pieces),
    };
    let why = if count == 0 {
        if !dry_run {
            ask(access, Some(&change)).await?;
        }
        return Ok(left.garbage_bytes);
    } else if left.cold_bytes > 0 {
        "files use the tier: 'ministryctl tier set PATH hot' brings them back"
    } else if left.snapshot_bytes > 0 {
        "snapshots use the tier: delete them first"
    } else if left.records > 0 {
        "segments are on their way to or from the tier: try again"
    } else if left.held_bytes > 0 {
        "the tier has held pieces: see 'ministryctl tier prune'"
    } else {
        "the tier has garbage, which is deleted after its waiting time: see 'ministryctl tier status'"
    };
    Err(anyhow!(why).into())
}

/// Lets the held pieces of a tier be deleted, and returns their size. A dry run only finds out whether it may.
pub async fn prune(access: &mut Access, id: TierId, dry_run: bool) -> Result<u64, Failure> {
    let held = usage(access, id).await?.held_bytes;
    if held > 0 && dry_run {
        check_pruning(&access.status().await?.map).map_err(|why| anyhow!(why))?;
    } else if held > 0 {
        ask(access, Some(&TierChange::Prune(id))).await?;
    }
    Ok(held)
}

/// Ends the pause of a tier, and waits for the beat that shows it. Returns whether it was paused.
pub async fn claim(access: &mut Access, id: TierId) -> Result<bool, Failure> {
    let is_paused = |tiers: Arc<Tiers>| tiers.beats(id).is_some_and(|of| of.pause().is_some());
    if !is_paused(read(access).await?) {
        return Ok(false);
    }
    let _progress = access.options.progress("waiting for the next beat");
    ask(access, Some(&TierChange::Beat(id, BeatStep::Claim))).await?;
    while is_paused(read(access).await?) {
        if Instant::now() + 2 * LOOK_PAUSE >= access.deadline() {
            let text = "the tier is claimed, and stays paused until a beat works: see 'ministryctl tier status'";
            return Err(Failure::text(Kind::Unknown, text));
        }
        sleep(LOOK_PAUSE).await;
    }
    Ok(true)
}

/// Has the ministers search for files that are old enough. Returns the number of the request.
pub async fn search(access: &mut Access) -> Result<u64, Failure> {
    Ok(ask(access, Some(&TierChange::Search)).await?.requests().searches)
}

/// What a walk of all ministries relies on. If it changes, the walk can have missed files.
type Layout = (Vec<(MinistryId, Epoch)>, OwnershipMap);

fn layout(map: &ClusterMap) -> Layout {
    (Vec::from_iter(map.ministries.iter().map(|(id, of)| (*id, of.epoch))), map.ownership.clone())
}

/// Returns the sum of a volume and of those inside it.
fn below(census: &ColdCensus, table: &Volumes, top: VolumeId) -> PolicyProgress {
    let mut sum = PolicyProgress::default();
    let inside = census.volumes.iter().filter(|(id, _)| table.chain(**id).any(|of| of.id == top));
    inside.for_each(|(_, part)| sum.add(part));
    sum
}

/// Waits until the policies are carried out in a volume and inside it. Returns what is cold there.
pub async fn apply(access: &mut Access, top: VolumeId) -> Result<PolicyProgress, Failure> {
    access.wait_long();
    let (table, progress) = (volumes::volumes(access).await?, access.options.progress("searching"));
    let (mut moved, mut returning) = ((None, Instant::now()), 0);
    let (mut before, mut request) = (access.status().await?, search(access).await?);
    // A search passes over the bytes that have yet to come back from another tier, so a second one must agree.
    let mut was_done = false;
    let mut left = "the ministers are searching".to_owned();
    while Instant::now() + 2 * LOOK_PAUSE < access.deadline() {
        sleep(LOOK_PAUSE).await;
        let now = access.status().await?;
        let Ok(ColdStatus { census: Some(census), tiers, .. }) = look(access, &now).await else {
            continue;
        };
        let usage = below(&census, &table, top);
        returning = usage.returning_bytes.max(returning);
        let text = format!("{} cold", progress.bytes(usage.cold_bytes));
        progress.set(returning - usage.returning_bytes, returning, text);
        let (is_searched, rest) = (census.searched >= request, unfinished(&usage));
        let is_steady = layout(&before.map) == layout(&now.map) && now.migrations.is_empty();
        if is_searched {
            let is_done = is_steady && rest.is_none();
            if is_done && was_done {
                return Ok(usage);
            }
            was_done = is_done;
        }
        let all = Some(census.tiers.values().map(|of| of.cold_bytes).sum::<u64>());
        if moved.0 != all || rest.is_none() {
            moved = (all, Instant::now());
        }
        let is_paused = tiers.iter().any(|(.., beats)| beats.pause().is_some());
        let needs_operator =
            |of: &Obstacle| *of == Obstacle::Snapshot || (*of == Obstacle::Paused && is_paused);
        let is_final = is_searched
            && !usage.waiting_bytes.is_empty()
            && usage.returning_bytes + usage.unreleased_bytes == 0
            && usage.waiting_bytes.keys().all(needs_operator);
        match rest {
            Some(rest) if is_final || moved.1.elapsed() >= STALLED_AFTER => {
                return Err(anyhow!(
                    "{rest}; see 'ministryctl tier status' and 'ministryctl doctor'"
                )
                .into());
            }
            Some(rest) => left = rest,
            None => {}
        }
        if is_searched {
            (before, request) = (now, search(access).await?);
        }
    }
    Err(Failure::text(
        Kind::Unknown,
        format!("{left}; it goes on: use a longer --timeout to wait for the end"),
    ))
}

/// Has the ministers check all pieces of a tier, and returns what they have found.
pub async fn check(access: &mut Access, check: Check) -> Result<TierUsage, Failure> {
    access.wait_long();
    let progress = access.options.progress("checking");
    // The layout, the request and the checked bytes at its start.
    let mut running: Option<(Layout, u64, u64)> = None;
    while Instant::now() + 2 * LOOK_PAUSE < access.deadline() {
        let now = access.status().await?;
        if let Ok(ColdStatus { census: Some(mut census), tiers, .. }) = look(access, &now).await
            && now.migrations.is_empty()
        {
            let usage = census.tiers.remove(&check.tier).unwrap_or_default();
            match running.as_ref().filter(|(begun, ..)| *begun == layout(&now.map)) {
                None => {
                    let number =
                        ask(access, Some(&TierChange::Check(check))).await?.requests().checks;
                    running = Some((layout(&now.map), number, census.checked_bytes));
                }
                Some((_, number, _))
                    if tiers.requests().checks > *number && tiers.requests().check != check =>
                {
                    return Err(anyhow!("another check has taken the place of this one").into());
                }
                Some((_, number, _)) if census.checked >= *number => return Ok(usage),
                Some((.., earlier)) => {
                    let (done, all) = (
                        census.checked_bytes.saturating_sub(*earlier),
                        usage.cold_bytes + usage.snapshot_bytes,
                    );
                    progress.set(done.min(all), all, format!("checked {}", progress.bytes(done)));
                }
            }
        }
        sleep(LOOK_PAUSE).await;
    }
    Err(Failure::text(
        Kind::Unknown,
        "the check goes on: 'ministryctl tier status' will show what it finds",
    ))
}
