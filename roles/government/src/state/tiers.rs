//! The orders about tiers and their policies.

use std::sync::Arc;

use ministry_types::format::FeatureLevel;
use ministry_types::tiers::{BeatStep, TierChange, TierPolicy, Tiers};
use ministry_types::units::time_text;

use super::Government;

impl Government {
    /// Returns the tiers and their policies.
    pub fn tiers(&self) -> &Arc<Tiers> {
        &self.tiers
    }

    /// Fails below the feature level of tiers.
    pub(super) fn check_tiers(&self) -> Result<(), String> {
        let refusal = "a tier needs feature level 4: see 'ministryctl upgrade status'";
        (self.level >= FeatureLevel::TIERS).then_some(()).ok_or_else(|| refusal.to_owned())
    }

    pub(super) fn change_tiers(&mut self, change: &TierChange) -> Result<(), String> {
        self.check_tiers()?;
        Arc::make_mut(&mut self.tiers).apply(change, &self.volumes, self.map_version)
    }

    pub(super) fn describe_tiers(&self, change: &TierChange) -> Option<(String, String)> {
        let of_tier =
            |id, text: &str| Some((format!("tier {}", self.tiers.get(id)?.name), text.to_owned()));
        let (volume, policy) = match change {
            TierChange::Create(tier) => {
                return Some((
                    format!("tier {}", tier.name),
                    format!("is created: {}", tier.place),
                ));
            }
            TierChange::Beat(id, BeatStep::Claim) => return of_tier(*id, "is claimed"),
            TierChange::Remove(id) => return of_tier(*id, "is removed"),
            TierChange::Detach(id) => {
                return of_tier(*id, "is removed, and its garbage stays in the bucket");
            }
            TierChange::Relocate(id, bucket) => {
                return of_tier(*id, &format!("has a new address for {}", bucket.url()));
            }
            TierChange::Prune(id) => return of_tier(*id, "lets go of its held pieces"),
            TierChange::Check(check) => return of_tier(check.tier, "is checked"),
            TierChange::Shortage(is_short) => {
                let text =
                    if *is_short { "take younger files too" } else { "wait as long as usual" };
                return Some(("tiers".to_owned(), text.to_owned()));
            }
            // They would displace all other events.
            TierChange::Beat(..) | TierChange::Search => return None,
            TierChange::SetPolicy(volume, policy) => (*volume, *policy),
        };
        let text = match policy {
            None => "has no tier of its own".to_owned(),
            Some(TierPolicy::Hot) => "keeps its data hot".to_owned(),
            Some(TierPolicy::Cool { tier, after, .. }) => {
                let (name, after) = (&self.tiers.get(tier)?.name, time_text(after.as_secs()));
                format!("moves files to the tier {name} after {after}")
            }
        };
        Some((format!("volume {volume}"), format!("{} {text}", self.volumes.get(volume)?.path)))
    }
}
