//! Finds out whether this node can use the buckets.
//!
//! A bucket can take long, so a task asks it, and callers get the last result if the new one is late.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use metrics::gauge;
use ministry_types::cold::SegmentId;
use ministry_types::tiers::{Beats, Tier, TierId};
use ministry_wire::tiers::BUCKET_TEST_TIME_MAX;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};

use super::troubles::Troubles;
use crate::cluster_log::ClusterLog;
use crate::cold::{Entropy, Item, ShelfError, Shelves};

/// Time after which it asks although nobody wants to know. Each request costs money.
const REFRESH_AFTER: Duration = Duration::from_mins(5);
/// Time for which a result is new enough.
const KEPT_FOR: Duration = Duration::from_secs(5);
/// Time for which a caller waits for a new one.
const PATIENCE: Duration = Duration::from_millis(500);

type Failures = BTreeMap<TierId, String>;

/// See the module.
pub(crate) struct Buckets {
    shelves: Shelves,
    entropy: Entropy,
    troubles: Arc<Troubles>,
    wanted: Notify,
    last: watch::Sender<Option<(Instant, Failures)>>,
}

async fn limited(call: impl Future<Output = Result<(), String>>) -> Result<(), String> {
    let late = |_| format!("it has not answered in {} s", BUCKET_TEST_TIME_MAX.as_secs());
    timeout(BUCKET_TEST_TIME_MAX, call).await.map_err(late)?
}

impl Buckets {
    pub fn new(shelves: Shelves, entropy: Entropy) -> Buckets {
        let (troubles, wanted, last) = Default::default();
        Buckets { shelves, entropy, troubles, wanted, last }
    }

    /// Returns shelves whose failures are reported too.
    pub fn watch(&self, shelves: Shelves) -> Shelves {
        self.troubles.watch(shelves)
    }

    /// Lists a bucket. After a failure of any request, it makes the whole test.
    async fn look(&self, tier: &Tier) -> Result<(), String> {
        if self.troubles.has(&tier.name) {
            return self.test(tier).await.and_then(|()| self.troubles.passed(&tier.name));
        }
        limited(async {
            (self.shelves)(tier)?.beats().await.map(drop).map_err(|of| of.to_string())
        })
        .await
    }

    /// Makes each kind of request that a tier needs, and leaves nothing behind if they work.
    pub async fn test(&self, tier: &Tier) -> Result<(), String> {
        let mut id = SegmentId([0; 16]);
        (self.entropy)(&mut id.0);
        let cannot =
            |what: &'static str| move |error: ShelfError| format!("cannot {what}: {error}");
        limited(async {
            let shelf = (self.shelves)(tier)?;
            shelf.beats().await.map_err(cannot("list it"))?;
            shelf
                .put(Item::Piece(id), Bytes::copy_from_slice(&id.0))
                .await
                .map_err(cannot("write to it"))?;
            let found = shelf.get(id, 4..12).await;
            shelf.delete(Item::Piece(id)).await.map_err(cannot("delete from it"))?;
            let is_right = found.map_err(cannot("read from it"))? == id.0[4..12];
            is_right.then_some(()).ok_or_else(|| "gets other bytes than it has stored".to_owned())
        })
        .await
    }

    /// Fails if a tier has had beats, and its bucket has none. An old one will do, so that an operator can go back.
    pub async fn recognize(&self, tier: &Tier, beats: &Beats) -> Result<(), String> {
        limited(async {
            let listed = (self.shelves)(tier)?.beats().await.map_err(|of| of.to_string())?;
            let refusal = "it is neither the tier's bucket nor a copy of it";
            (beats.total() == 0 || !listed.is_empty())
                .then_some(())
                .ok_or_else(|| refusal.to_owned())
        })
        .await
    }

    /// Returns why this node cannot use buckets.
    pub async fn failures(&self) -> Failures {
        let mut last = self.last.subscribe();
        if last.borrow().as_ref().is_none_or(|(at, _)| at.elapsed() >= KEPT_FOR) {
            self.wanted.notify_one();
            let _the_last_result_will_do = timeout(PATIENCE, last.changed()).await;
        }
        last.borrow().as_ref().map(|(_, failures)| failures.clone()).unwrap_or_default()
    }

    /// Never returns. Cancel safe.
    pub async fn run(self: Arc<Self>, log: ClusterLog) {
        let mut gauges = Vec::<metrics::Gauge>::new();
        loop {
            let tiers = Arc::clone(log.government().tiers());
            let list = async |(id, tier, _): (TierId, &Tier, _)| {
                (id, tier.name.clone(), self.look(tier).await.err())
            };
            let buckets =
                Vec::from_iter(tiers.iter().filter(|(_, tier, _)| tier.code().is_none()).map(list));
            let mut failures = Failures::new();
            let found = join_all(buckets).await;
            gauges.drain(..).for_each(|gauge| gauge.set(0.0));
            for (id, name, why) in found {
                let gauge = gauge!("ministry_node_tier_unreachable", "tier" => name);
                gauge.set(u8::from(why.is_some()));
                gauges.push(gauge);
                failures.extend(why.map(|why| (id, why)));
            }
            let pause = if failures.is_empty() { REFRESH_AFTER } else { REFRESH_AFTER / 10 };
            self.last.send_replace(Some((Instant::now(), failures)));
            tokio::select! {
                () = sleep(pause) => {}
                () = self.wanted.notified() => {}
                () = self.troubles.began.notified() => {}
            }
        }
    }
}
