//! The requests about tiers.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::join_all;
use ministry_types::NodeId;
use ministry_types::government::NodeCondition;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::tiers::{BeatStep, Place, Tier, TierChange, TierId, TierUsage, Tiers};
use ministry_wire::admin::AdminError;
use ministry_wire::node::NodeClient;
use ministry_wire::tiers::{BUCKET_TEST_TIME_MAX, check_fit, check_pruning, may_have_successor};

use super::{AdminService, refused};
use crate::cold_status;
use crate::government::Order;

impl AdminService {
    pub(super) async fn change_tiers(
        &self,
        change: Option<TierChange>,
    ) -> Result<Arc<Tiers>, AdminError> {
        self.check_president().await?;
        self.log.group.linearize(ATTEMPT_TIMEOUT).await.map_err(|_| AdminError::NoPresident)?;
        if let Some(change) = change
            && self.is_needed(&change).await.map_err(refused)?
        {
            self.order(Order::Tier(change), &self.asked()).await?;
        }
        Ok(Arc::clone(self.log.government().tiers()))
    }

    /// Makes the checks that the cluster log cannot make. `false`: an earlier attempt has made the change.
    async fn is_needed(&self, change: &TierChange) -> Result<bool, String> {
        let government = self.log.government();
        let tiers = government.tiers();
        match change {
            TierChange::Create(tier) if tiers.named(&tier.name).is_some_and(|of| of.1 == tier) => {
                return Ok(false);
            }
            TierChange::Remove(id) | TierChange::Detach(id) if tiers.has_removed(*id) => {
                return Ok(false);
            }
            TierChange::Shortage(_)
            | TierChange::Beat(_, BeatStep::Announce(_) | BeatStep::Count { .. }) => {
                return Err("only the president gives this order".to_owned());
            }
            _ => Tiers::clone(tiers).apply(change, government.volumes(), Default::default())?,
        }
        match change {
            TierChange::Create(tier) => self.test_place(tier).await?,
            TierChange::Relocate(id, bucket) => {
                let (old, beats) =
                    tiers.get(*id).zip(tiers.beats(*id)).ok_or("there is no such tier")?;
                let new = Tier { place: Place::Bucket(bucket.clone()), ..old.clone() };
                let recognized = self.status.tiering.buckets.recognize(&new, beats).await;
                recognized.map_err(|why| format!("{} cannot be used: {why}", new.place))?;
                self.test_place(&new).await?;
            }
            TierChange::Remove(id) => self.check_empty(*id, |of| of.pieces).await?,
            TierChange::Detach(id) => self.check_empty(*id, |of| of.records).await?,
            TierChange::Prune(_) => check_pruning(&self.log.map().borrow())?,
            _ => {}
        }
        Ok(true)
    }

    async fn test_place(&self, tier: &Tier) -> Result<(), String> {
        let map = Arc::clone(&self.log.map().borrow());
        if let Some(code) = tier.code() {
            return check_fit(code, &map);
        }
        let alive = map.nodes.iter().filter(|(_, of)| of.condition == NodeCondition::Alive);
        let tests = Vec::from_iter(alive.map(|(node, _)| self.test_bucket(*node, tier.clone())));
        let mut failures = BTreeMap::<String, Vec<String>>::new();
        for (node, result) in join_all(tests).await {
            result
                .err()
                .into_iter()
                .for_each(|why| failures.entry(why).or_default().push(node.short()));
        }
        let lines = failures.iter().map(|(why, nodes)| format!("node {}: {why}", nodes.join(", ")));
        match failures.is_empty() {
            true => Ok(()),
            false => Err(format!(
                "{} cannot be a tier: {}",
                tier.place,
                Vec::from_iter(lines).join("; ")
            )),
        }
    }

    async fn test_bucket(&self, node: NodeId, tier: Tier) -> (NodeId, Result<(), String>) {
        if node == self.log.me {
            return (node, self.status.tiering.buckets.test(&tier).await);
        }
        let request =
            |client: NodeClient, context| async move { client.test_bucket(context, tier).await };
        let limit = BUCKET_TEST_TIME_MAX + ATTEMPT_TIMEOUT;
        let asked = self.calls.call(node, limit, request).await;
        (node, asked.unwrap_or_else(|_| Err("the node does not answer".to_owned())))
    }

    async fn check_empty(&self, id: TierId, count: fn(&TierUsage) -> u64) -> Result<(), String> {
        let census = cold_status::census(&self.calls).await;
        let census = census.ok_or("a minister has not counted its cold data: try again")?;
        if !self.log.routing().borrow().migrations.is_empty() {
            return Err(
                "a migration is running, so the pieces cannot be counted: try again".to_owned()
            );
        }
        match census.tiers.get(&id).map_or(0, count) {
            0 => Ok(()),
            count => {
                Err(format!("the tier still has {count} pieces: see 'ministryctl tier status'"))
            }
        }
    }

    /// Fails while a node that can return holds fragments.
    pub(super) async fn check_holds_nothing(&self, node: NodeId) -> Result<(), String> {
        if self.log.government().is_revoked(node) {
            return Ok(());
        }
        let cold = Box::pin(cold_status::take(&self.status)).await;
        let map = Arc::clone(&self.log.map().borrow());
        let usages = cold.census.iter().flat_map(|of| of.tiers.values());
        let mut holders = usages.flat_map(|of| of.fragments.keys());
        match cold.fragments_at(node) {
            Some(0) if holders.any(|of| may_have_successor(&map, *of)) => Err(
                "the node may have the fragments of an earlier identity, which are not rebuilt yet: 'ministryctl tier check' \
                 shows whether they can be"
                    .to_owned(),
            ),
            Some(0) => Ok(()),
            Some(count) => Err(format!("the node holds {count} fragments of cold data")),
            None => Err("a minister has not counted the node's fragments of cold data".to_owned()),
        }
    }
}
