//! Makes the [beats](ministry_types::tiers::Beats) of all tiers. Without a tier, it has no timer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ministry_cold::{Item, ShelfError};
use ministry_roles_government::{Order, OrderReply};
use ministry_types::Timestamp;
use ministry_types::tiers::{BeatName, BeatStep, Beats, Tier, TierChange, TierId, Tiers};
use tokio::time::{Instant, sleep_until, timeout};

use super::context::PresidentContext;

/// Time limit of a beat.
const BEAT_TIMEOUT: Duration = Duration::from_secs(60);
/// Names of a list that are logged. Any further ones are met after a claim has removed these.
const LISTED_MAX: usize = 128;
/// A tier that has yet to count a beat is tried so many times in its interval.
const FIRST_TRIES: u32 = 60;

/// Runs for as long as this node is president. Cancel safe.
pub(crate) async fn run(node: Arc<PresidentContext>) {
    let (mut maps, mut last) = (node.log.routing(), BTreeMap::<TierId, Instant>::new());
    loop {
        let (tiers, mut next) = (Arc::clone(&maps.borrow_and_update().tiers), None::<Instant>);
        for (id, tier, beats) in tiers.iter() {
            // Only a full interval makes garbage older, also if presidents change often.
            let interval = tier.rhythm.interval / if beats.await_first() { FIRST_TRIES } else { 1 };
            let is_first = !last.contains_key(&id) && beats.await_first();
            let since = last.entry(id).or_insert_with(Instant::now);
            if is_first || since.elapsed() >= interval {
                let beaten = timeout(BEAT_TIMEOUT, beat(&node, id, tier)).await;
                if let Err(why) = beaten.unwrap_or_else(|_| Err("it does not answer".to_owned())) {
                    tracing::warn!(
                        tier = tier.name,
                        why,
                        "a beat has failed, so no garbage gets older"
                    );
                }
                *since = Instant::now();
            }
            next = next.into_iter().chain([*since + interval]).min();
        }
        // So that a claim is followed by a beat at once.
        let is_claimed = |id: &TierId, now: &Tiers| {
            [&*tiers, now].map(|of| of.beats(*id).map(Beats::await_first))
                == [Some(false), Some(true)]
        };
        let changed = async { maps.wait_for(|map| map.tiers != tiers).await.is_ok() };
        tokio::select! {
            biased;
            is_open = changed => if !is_open { return },
            () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {}
        }
        let now = Arc::clone(&maps.borrow().tiers);
        last.retain(|id, _| now.beats(*id).is_some() && !is_claimed(id, &now));
    }
}

async fn beat(node: &PresidentContext, id: TierId, tier: &Tier) -> Result<(), String> {
    let log = async |step| {
        let order = Order::Tier(TierChange::Beat(id, step));
        match node.log.order(order, "a beat is due".to_owned()).await {
            Ok(OrderReply::Done) => Ok(()),
            _ => Err("the cluster log has not taken it".to_owned()),
        }
    };
    let mut name = BeatName([0; 16]);
    (node.entropy)(&mut name.0);
    if tier.code().is_some() {
        // A clone has fragments of its own, so a gap means nothing.
        log(BeatStep::Announce(name)).await?;
        return log(BeatStep::Count { name, time: Timestamp(0), others: Vec::new() }).await;
    }
    let (shelf, text) = ((node.shelves)(tier)?, |of: ShelfError| of.to_string());
    // A tier that is down then leaves no names in the log.
    shelf.beats().await.map_err(text)?;
    log(BeatStep::Announce(name)).await?;
    shelf.put(Item::Beat(name), Default::default()).await.map_err(text)?;
    let mut listed = shelf.beats().await.map_err(text)?;
    let time = listed.remove(&name).ok_or("its list lacks the new beat")?;
    let others = Vec::from_iter(listed.into_keys().take(LISTED_MAX));
    log(BeatStep::Count { name, time, others: others.clone() }).await?;
    let tiers = Arc::clone(node.log.government().tiers());
    for old in
        others.into_iter().filter(|old| tiers.beats(id).is_some_and(|of| of.may_delete(*old)))
    {
        shelf.delete(Item::Beat(old)).await.map_err(text)?;
    }
    Ok(())
}
