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

    pub(super) fn change_tiers(&mut self, change: &TierChange) -> Result<(), String> {
        if self.level < FeatureLevel::TIERS {
            return Err("this needs feature level 4: see 'ministryctl upgrade status'".to_owned());
        }
        Arc::make_mut(&mut self.tiers).apply(change, &self.volumes, self.map_version)
    }

    pub(super) fn describe_tiers(&self, change: &TierChange) -> Option<(String, String)> {
        let (volume, policy) = match change {
            TierChange::Create(tier) => {
                return Some((format!("tier {}", tier.name), "is created".to_owned()));
            }
            TierChange::Beat(id, BeatStep::Claim) => {
                return Some((
                    format!("tier {}", self.tiers.get(*id)?.name),
                    "is claimed".to_owned(),
                ));
            }
            // They would displace all other events.
            TierChange::Beat(..) => return None,
            TierChange::SetPolicy(volume, policy) => (*volume, *policy),
        };
        let text = match policy {
            None => "has no tier of its own".to_owned(),
            Some(TierPolicy::Hot) => "keeps its data hot".to_owned(),
            Some(TierPolicy::Cool { tier, after }) => {
                let (name, after) = (&self.tiers.get(tier)?.name, time_text(after.as_secs()));
                format!("moves files to the tier {name} after {after}")
            }
        };
        Some((format!("volume {volume}"), format!("{} {text}", self.volumes.get(volume)?.path)))
    }
}
