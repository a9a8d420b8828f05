//! The part of the cluster log's state that belongs to balancing. With it, a new president keeps
//! the waiting times of its predecessor.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::settings::{Assignment, BalanceSettings, Mode, Rule, percent};
use super::waits::Waits;
use crate::format::FeatureLevel;
use crate::load::Permille;
use crate::{LogIndex, MinistryId, NodeId, Timestamp};

/// Steps that the ledger holds. Further ones are refused, because to forget one would lift a limit.
const LEDGER_MAX: usize = 8192;
/// σ of a ministry before its first measurement.
const SIGMA_INITIAL: Permille = 50;

/// What the policy must remember of one of its orders.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// The rule.
    pub rule: Rule,
    /// The ministry that it changes; the source of a migration.
    pub ministry: MinistryId,
    /// The target of a migration.
    pub target: Option<MinistryId>,
    /// Whether the order creates that target.
    pub creates_target: bool,
    /// The node that loses a role in the ministry.
    pub from: Option<NodeId>,
    /// The node that gets one.
    pub to: Option<NodeId>,
    /// The nodes whose highest utilization is predicted. Empty: the prediction is the busy time of
    /// the ministries' `apply`, or their size.
    pub watched: Vec<NodeId>,
    /// That value before the order.
    pub before: Permille,
    /// The prediction.
    pub predicted: Permille,
    /// The minister's load for a million writes a second, if the step measures σ.
    pub write_cost: Option<u64>,
}

impl Step {
    /// Returns the ministries that it concerns.
    pub fn ministries(&self) -> impl Iterator<Item = MinistryId> + use<> {
        [self.ministry].into_iter().chain(self.target)
    }
}

/// A step that was ordered.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LedgerEntry {
    /// The step.
    pub step: Step,
    /// When it was completed or given up.
    pub ended: Option<Timestamp>,
    /// Whether its result is recorded.
    pub has_result: bool,
}

impl LedgerEntry {
    /// Returns the time since its end; zero while it runs.
    pub fn age(&self, now: Timestamp) -> Duration {
        let nanoseconds = self.ended.map_or(0, |ended| now.0.saturating_sub(ended.0));
        Duration::from_nanos(nanoseconds.try_into().unwrap_or(0))
    }
}

/// An order that changes only the [`BalanceState`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BalanceOrder {
    /// Sets the mode. Steps that are under way go on.
    SetMode(Mode),
    /// Sets limits, all or none.
    SetLimits(Vec<Assignment>),
    /// Exempts a ministry from rules, or ends that.
    Pin {
        /// The ministry.
        ministry: MinistryId,
        /// The rules.
        rules: BTreeSet<Rule>,
        /// Whether it is exempt from them afterwards.
        pinned: bool,
    },
    /// Records what a step has achieved. Only the president gives it.
    RecordResult {
        /// Index of the step's order.
        index: LogIndex,
        /// The value that the step has predicted. `None`: it could not be measured.
        measured: Option<Permille>,
        /// The ministry's new σ.
        sigma: Option<Permille>,
    },
}

impl BalanceOrder {
    /// Returns the name of the order in the history.
    pub fn word(&self) -> &'static str {
        match self {
            BalanceOrder::SetMode(_) | BalanceOrder::SetLimits(_) => "balance",
            BalanceOrder::Pin { .. } => "pin",
            BalanceOrder::RecordResult { .. } => "result",
        }
    }
}

/// Settings, pins and recent steps.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalanceState {
    /// The settings.
    pub settings: BalanceSettings,
    /// The rules from which ministries are exempt.
    pub pins: BTreeMap<MinistryId, BTreeSet<Rule>>,
    /// The ministries that the policy has made. It merges no others.
    pub made: BTreeSet<MinistryId>,
    /// The steps that still limit later ones, by the index of their order.
    pub ledger: BTreeMap<LogIndex, LedgerEntry>,
    sigmas: BTreeMap<MinistryId, Permille>,
}

impl BalanceState {
    /// Returns σ: the minister's load for one more clerk.
    pub fn sigma(&self, ministry: MinistryId) -> Permille {
        self.sigmas.get(&ministry).copied().unwrap_or(SIGMA_INITIAL)
    }

    /// Returns the waiting times.
    pub fn waits(&self, level: FeatureLevel) -> Waits<'_> {
        Waits { settings: &self.settings, level }
    }

    /// Returns whether a ministry is exempt from a rule.
    pub fn is_pinned(&self, ministry: MinistryId, rule: Rule) -> bool {
        self.pins.get(&ministry).is_some_and(|rules| rules.contains(&rule))
    }

    /// Applies an order, or returns why it is refused.
    pub fn apply(
        &mut self,
        order: &BalanceOrder,
        exists: impl Fn(MinistryId) -> bool,
    ) -> Result<(), String> {
        match order {
            BalanceOrder::SetMode(mode) => self.settings.mode = *mode,
            BalanceOrder::SetLimits(limits) => self.settings = self.settings.with(limits)?,
            BalanceOrder::Pin { ministry, .. } if !exists(*ministry) => {
                return Err(format!("there is no ministry {ministry}"));
            }
            BalanceOrder::Pin { ministry, rules, pinned } => {
                let old = self.pins.remove(ministry).unwrap_or_default();
                let new = if *pinned { &old | rules } else { &old - rules };
                self.pins.extend((!new.is_empty()).then_some((*ministry, new)));
            }
            BalanceOrder::RecordResult { index, sigma, .. } => {
                let entry = self.ledger.get_mut(index).filter(|entry| !entry.has_result);
                let entry = entry.ok_or("the result of this order is already recorded")?;
                entry.has_result = true;
                self.sigmas.extend(sigma.map(|sigma| (entry.step.ministry, sigma)));
            }
        }
        Ok(())
    }

    /// Returns subject and text of the event for an order that was just applied.
    pub fn describe(&self, order: &BalanceOrder) -> (String, String) {
        let general = |text: String| ("balancing".to_owned(), text);
        match order {
            BalanceOrder::SetMode(Mode::Advise) => {
                general("balancing only gives advice".to_owned())
            }
            BalanceOrder::SetMode(mode) => general(format!("balancing is {}", mode.name())),
            BalanceOrder::SetLimits(limits) => {
                let limits: Vec<String> = limits.iter().map(Assignment::to_string).collect();
                general(format!("balancing uses {}", limits.join(" ")))
            }
            BalanceOrder::Pin { ministry, .. } => {
                let rules = self.pins.get(ministry).into_iter().flatten();
                let text = match rules.map(|rule| rule.name()).collect::<Vec<_>>().join(", ") {
                    rules if rules.is_empty() => format!("ministry {ministry} is not pinned"),
                    rules => format!("ministry {ministry} is pinned against: {rules}"),
                };
                (format!("ministry {ministry}"), text)
            }
            BalanceOrder::RecordResult { index, measured, .. } => {
                let Some(LedgerEntry { step, .. }) = self.ledger.get(index) else {
                    return general(format!("order {index} has a result"));
                };
                let text = format!(
                    "{} of ministry {}{} (order {index}): before {}, predicted {}, {}",
                    step.rule,
                    step.ministry,
                    step.target.map_or(String::new(), |target| format!(" into ministry {target}")),
                    percent(step.before),
                    percent(step.predicted),
                    measured.map_or("not measured".to_owned(), |it| format!(
                        "measured {}",
                        percent(it)
                    )),
                );
                (format!("ministry {}", step.ministry), text)
            }
        }
    }

    /// Checks that no order has overtaken the decision for a step.
    pub fn admits(&self, step: &Step, now: Timestamp, level: FeatureLevel) -> Result<(), String> {
        let waits = self.waits(level);
        let recent =
            self.ledger.values().filter(|entry| entry.age(now) < waits.rest(entry.step.rule));
        let mut resting = recent.flat_map(|entry| entry.step.ministries());
        let why = if self.settings.mode != Mode::On {
            "balancing is not on"
        } else if step.ministries().any(|ministry| self.is_pinned(ministry, step.rule)) {
            "the ministry is pinned"
        } else if resting.any(|other| step.ministries().any(|ministry| ministry == other)) {
            "the ministry rests after another order"
        } else if self.ledger.len() >= LEDGER_MAX {
            "there are too many recent balancing orders"
        } else {
            return Ok(());
        };
        Err(why.to_owned())
    }

    /// Records a step whose order was applied.
    pub fn begin(&mut self, index: LogIndex, step: Step) {
        self.made.extend(step.target.filter(|_| step.creates_target));
        self.ledger.insert(index, LedgerEntry { step, ended: None, has_result: false });
    }

    /// Follows any applied order: notes the steps that it has ended, and forgets what no longer
    /// matters. `is_changing`: the ministry takes part in a migration, or replaces a member.
    pub fn update(
        &mut self,
        now: Timestamp,
        level: FeatureLevel,
        exists: impl Fn(MinistryId) -> bool,
        is_changing: impl Fn(MinistryId) -> bool,
    ) {
        let kept = self.waits(level).memory();
        self.ledger.retain(|_, entry| {
            if entry.ended.is_none() && !is_changing(entry.step.ministry) {
                entry.ended = Some(now);
            }
            !entry.has_result || entry.age(now) < kept
        });
        self.pins.retain(|ministry, _| exists(*ministry));
        self.made.retain(|ministry| exists(*ministry));
        self.sigmas.retain(|ministry, _| exists(*ministry));
    }
}
