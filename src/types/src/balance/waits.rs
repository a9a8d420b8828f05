//! The waiting times between orders. Those that an operator has set hold exactly, and the default ones adapt.

use std::time::Duration;

use super::settings::{BalanceSettings, Limit, Rule};
use crate::format::FeatureLevel;

/// Time in which the nodes measure the effect of an order.
const SHORT_REST: Duration = Duration::from_secs(30);
const HOUR: Duration = Duration::from_secs(3600);

/// The waiting times at a feature level. Orders are checked against them when they are applied.
#[derive(Debug, Clone, Copy)]
pub struct Waits<'a> {
    /// The settings.
    pub settings: &'a BalanceSettings,
    /// The level of the cluster.
    pub level: FeatureLevel,
}

impl Waits<'_> {
    /// Returns whether the policy may depart from a limit.
    pub fn adapts(self, limit: Limit) -> bool {
        self.level >= FeatureLevel::ADAPTIVE_BALANCING
            && self.settings.get(limit) == limit.by_default()
    }

    /// Returns the time without orders after one of this rule.
    pub fn rest(self, after: Rule) -> Duration {
        match after {
            Rule::Lead | Rule::Member => self.settings.time(Limit::Rest),
            _ if self.adapts(Limit::Rest) => SHORT_REST,
            _ => self.settings.time(Limit::Rest),
        }
    }

    /// Returns the time in which an order is not reversed.
    pub fn reversal(self) -> Duration {
        match self.adapts(Limit::MergeAfter) {
            true => HOUR.max(self.settings.time(Limit::Rest)),
            false => self.settings.time(Limit::MergeAfter),
        }
    }

    /// Returns how long the ledger keeps a step.
    pub fn memory(self) -> Duration {
        match self.adapts(Limit::MergeAfter) {
            true => self.reversal().max(8 * HOUR),
            false => self.reversal(),
        }
    }
}
