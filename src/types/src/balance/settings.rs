//! The mode, the rules and the limits of balancing. They are logged, so the enums only grow at
//! their end.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::load::{LOAD_INTERVAL, Permille};

const MINUTE: u32 = 60;
const HOUR: u32 = 60 * MINUTE;
const DAY: u32 = 24 * HOUR;
const TIME_UNITS: [(char, u32); 4] = [('d', DAY), ('h', HOUR), ('m', MINUTE), ('s', 1)];

/// Formats a ratio as whole percent.
pub fn percent(ratio: Permille) -> String {
    format!("{} %", ratio.saturating_add(5) / 10)
}

/// Formats a time for a sentence, rounded down.
pub fn time_text(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}

/// What the president does with the decisions of the policy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Mode {
    /// It gives them as orders.
    #[default]
    On,
    /// The policy decides nothing.
    Off,
    /// It only shows them.
    Advise,
}

impl Mode {
    /// Returns its name in commands.
    pub fn name(self) -> &'static str {
        match self {
            Mode::On => "on",
            Mode::Off => "off",
            Mode::Advise => "advise",
        }
    }
}

/// A rule of the policy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Rule {
    /// Appoints a clerk in place of a minister on an overloaded node.
    Lead,
    /// Adds a clerk for reads.
    Grow,
    /// Replaces a member on an overloaded node.
    Member,
    /// Migrates busy subtrees to another ministry.
    Split,
    /// Removes an added clerk.
    Shrink,
    /// Merges a quiet ministry that the policy has made.
    Merge,
}

impl Rule {
    /// All rules, in the order in which they are tried.
    pub const ALL: [Rule; 6] =
        [Rule::Lead, Rule::Grow, Rule::Member, Rule::Split, Rule::Shrink, Rule::Merge];

    /// Returns its name in commands and reasons.
    pub fn name(self) -> &'static str {
        match self {
            Rule::Lead => "lead",
            Rule::Grow => "grow",
            Rule::Member => "member",
            Rule::Split => "split",
            Rule::Shrink => "shrink",
            Rule::Merge => "merge",
        }
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Rule {
    type Err = String;

    fn from_str(text: &str) -> Result<Rule, String> {
        let found = Rule::ALL.into_iter().find(|rule| rule.name() == text);
        found.ok_or_else(|| format!("the rules are {}", Rule::ALL.map(Rule::name).join(", ")))
    }
}

/// A limit that an operator can set. Its value is whole percent or whole seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Limit {
    /// Utilization above which a node is overloaded.
    Overloaded,
    /// How long a high load must last.
    OverloadedFor,
    /// Points by which an order must lower the highest utilization.
    Gain,
    /// Time without orders for a ministry after its last one.
    Rest,
    /// Part of an overloaded node that a ministry must use to be split.
    SplitShare,
    /// Utilization below which an existing ministry must stay to take the subtrees of a split.
    MoveBelow,
    /// Mean utilization of the clerks above which one is added.
    GrowAbove,
    /// Mean utilization that the other clerks must keep for one to be removed.
    ShrinkBelow,
    /// How long that must hold.
    ShrinkAfter,
    /// Load of two ministries below which they are merged.
    MergeBelow,
    /// How long that must hold. If it is set, no order is reversed sooner.
    MergeAfter,
}

#[derive(PartialEq)]
enum Unit {
    Percent,
    Seconds,
}

impl Limit {
    /// All limits.
    pub const ALL: [Limit; 11] = [
        Limit::Overloaded,
        Limit::OverloadedFor,
        Limit::Gain,
        Limit::Rest,
        Limit::SplitShare,
        Limit::MoveBelow,
        Limit::GrowAbove,
        Limit::ShrinkBelow,
        Limit::ShrinkAfter,
        Limit::MergeBelow,
        Limit::MergeAfter,
    ];

    /// Returns name, unit and the value if none is stored. Orders are checked against these values when they are
    /// applied, so they never change.
    fn definition(self) -> (&'static str, Unit, u32) {
        match self {
            Limit::Overloaded => ("overloaded", Unit::Percent, 85),
            Limit::OverloadedFor => ("overloaded-for", Unit::Seconds, 30),
            Limit::Gain => ("gain", Unit::Percent, 10),
            Limit::Rest => ("rest", Unit::Seconds, 10 * MINUTE),
            Limit::SplitShare => ("split-share", Unit::Percent, 30),
            Limit::MoveBelow => ("move-below", Unit::Percent, 50),
            Limit::GrowAbove => ("grow-above", Unit::Percent, 95),
            Limit::ShrinkBelow => ("shrink-below", Unit::Percent, 85),
            Limit::ShrinkAfter => ("shrink-after", Unit::Seconds, 10 * MINUTE),
            Limit::MergeBelow => ("merge-below", Unit::Percent, 40),
            Limit::MergeAfter => ("merge-after", Unit::Seconds, HOUR),
        }
    }

    /// Returns its name in commands.
    pub fn name(self) -> &'static str {
        self.definition().0
    }

    /// Returns whether its value is seconds, and not percent.
    pub fn is_time(self) -> bool {
        self.definition().1 == Unit::Seconds
    }

    /// Returns the limit with its default value.
    pub fn by_default(self) -> Assignment {
        match self {
            // A load that returns each week keeps its ministries.
            Limit::MergeAfter => Assignment { limit: self, value: 8 * DAY },
            _ => self.unless_stored(),
        }
    }

    fn unless_stored(self) -> Assignment {
        Assignment { limit: self, value: self.definition().2 }
    }

    fn range(self) -> RangeInclusive<u32> {
        if self.is_time() { LOAD_INTERVAL.as_secs() as u32..=30 * DAY } else { 1..=99 }
    }

    fn expectation(self) -> String {
        let [least, most] = [*self.range().start(), *self.range().end()]
            .map(|value| Assignment { limit: self, value }.value_text());
        let kind = if self.is_time() { "a time with a unit" } else { "whole percent" };
        format!("{} takes {kind} from {least} to {most}, or 'default'", self.name())
    }
}

/// A limit with a value, written `NAME=VALUE`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Assignment {
    /// The limit.
    pub limit: Limit,
    /// Percent or seconds.
    pub value: u32,
}

impl Assignment {
    fn value_text(self) -> String {
        let unit = TIME_UNITS.into_iter().find(|(_, seconds)| self.value.is_multiple_of(*seconds));
        match unit.filter(|_| self.limit.is_time()) {
            Some((unit, seconds)) => format!("{}{unit}", self.value / seconds),
            None => format!("{}%", self.value),
        }
    }
}

impl fmt::Display for Assignment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.limit.name(), self.value_text())
    }
}

impl FromStr for Assignment {
    type Err = String;

    fn from_str(text: &str) -> Result<Assignment, String> {
        let (name, value) = text.split_once('=').ok_or("write NAME=VALUE, for example rest=5m")?;
        let limit = Limit::ALL.into_iter().find(|limit| limit.name() == name).ok_or_else(|| {
            format!(
                "there is no such limit; the limits are {}",
                Limit::ALL.map(Limit::name).join(", ")
            )
        })?;
        let value = match value {
            "default" => Some(limit.by_default().value),
            _ if limit.is_time() => crate::units::time(value)
                .ok()
                .filter(|time| time.subsec_nanos() == 0)
                .and_then(|time| time.as_secs().try_into().ok()),
            _ => value.strip_suffix('%').unwrap_or(value).parse().ok(),
        };
        let value = value.filter(|value| limit.range().contains(value));
        value.map(|value| Assignment { limit, value }).ok_or_else(|| limit.expectation())
    }
}

/// Pairs of limits whose first must be below the second, and what would happen otherwise.
const ASCENDING: [(Limit, Limit, &str); 4] = [
    (Limit::MergeBelow, Limit::Overloaded, "a merged ministry would be split again"),
    (Limit::MoveBelow, Limit::Overloaded, "a move would overload its target"),
    (Limit::Gain, Limit::Overloaded, "no order could gain so much"),
    (Limit::ShrinkBelow, Limit::GrowAbove, "a removed clerk would be added again"),
];

/// The settings of balancing.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalanceSettings {
    /// What becomes of decisions.
    pub mode: Mode,
    /// The limits that differ from the defaults of level 2. A map, so that a new limit keeps the encoding.
    limits: BTreeMap<Limit, u32>,
}

impl BalanceSettings {
    /// Returns the settings with the defaults of this release in place of those of feature level 2.
    #[must_use]
    pub fn upgraded(mut self) -> BalanceSettings {
        self.limits.entry(Limit::MergeAfter).or_insert(Limit::MergeAfter.by_default().value);
        self
    }

    /// Returns a limit with its value.
    pub fn get(&self, limit: Limit) -> Assignment {
        self.limits.get(&limit).map_or(limit.unless_stored(), |&value| Assignment { limit, value })
    }

    /// Returns a limit that is set in percent.
    pub fn ratio(&self, limit: Limit) -> Permille {
        debug_assert!(!limit.is_time());
        self.get(limit).value * 10
    }

    /// Returns a limit that is set in seconds.
    pub fn time(&self, limit: Limit) -> Duration {
        debug_assert!(limit.is_time());
        Duration::from_secs(self.get(limit).value.into())
    }

    /// Returns the settings with these values, or why they cannot be used together.
    pub fn with(&self, changes: &[Assignment]) -> Result<BalanceSettings, String> {
        let (mut new, mut seen) = (self.clone(), BTreeMap::new());
        for &Assignment { limit, value } in changes {
            if !limit.range().contains(&value) {
                return Err(limit.expectation());
            }
            if seen.insert(limit, value).is_some_and(|earlier| earlier != value) {
                return Err(format!("{} is given twice, with different values", limit.name()));
            }
        }
        new.limits.extend(seen);
        new.limits.retain(|limit, value| *value != limit.unless_stored().value);
        for (low, high, otherwise) in ASCENDING {
            let (low, high) = (new.get(low), new.get(high));
            if low.value >= high.value {
                return Err(format!(
                    "{low} must be below {high}, or {otherwise}: set both at once"
                ));
            }
        }
        let (rest, merge_after) = (new.get(Limit::Rest), new.get(Limit::MergeAfter));
        if merge_after.value < rest.value {
            return Err(format!(
                "{merge_after} must not be shorter than {rest}, because a ministry that rests is \
                 not merged: set both at once"
            ));
        }
        Ok(new)
    }
}
