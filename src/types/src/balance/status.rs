//! What operators see of balancing. These types are only sent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::resource::Resource;
use super::settings::{BalanceSettings, Rule};
use super::spread::Spreads;
use crate::load::Permille;
use crate::{MinistryId, NodeId};

/// The state of balancing. Every node knows settings and pins, and only the president the rest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalanceStatus {
    /// The settings.
    pub settings: BalanceSettings,
    /// The rules from which ministries are exempt.
    pub pins: BTreeMap<MinistryId, BTreeSet<Rule>>,
    /// The nodes that have reported their load lately.
    pub nodes: BTreeMap<NodeId, NodeBalance>,
    /// The ministries whose ministers have.
    pub ministries: BTreeMap<MinistryId, MinistryBalance>,
    /// The overloaded nodes for which no order is given.
    pub unrelieved: Vec<Unrelieved>,
    /// The orders that would be given now, if the mode were not `advise`.
    pub advice: Vec<Advice>,
}

/// Completes [`BalanceStatus`], which is released.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BalanceDetails {
    /// The nodes that have reported their load lately.
    pub nodes: BTreeMap<NodeId, NodeResources>,
    /// The size of each ministry's state, as far as it is known.
    pub bytes: BTreeMap<MinistryId, u64>,
    /// The spread directories.
    pub spreads: Spreads,
    /// What migrations have been waiting for, by their sources.
    pub waits: BTreeMap<MinistryId, String>,
}

/// How much a node uses of each resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeResources {
    /// The used parts.
    pub used: BTreeMap<Resource, Permille>,
    /// The resources that hold its ministries back.
    pub short: BTreeSet<Resource>,
}

/// The load of a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeBalance {
    /// Its utilization.
    pub utilization: Permille,
    /// The part of that which is work for ministries.
    pub metadata: Permille,
    /// The utilization of its machine, if it counts as one with other nodes there.
    pub shared: Option<Permille>,
    /// How long it has been above the limit `overloaded`.
    pub high_for: Duration,
}

/// The load of a ministry, in units of one node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MinistryBalance {
    /// All that it uses of its minister's node.
    pub minister: Permille,
    /// R: reads, at all members together.
    pub read: Permille,
    /// W: changes at the minister, without applying them.
    pub write: Permille,
    /// The part of the time in which its minister applies the log.
    pub apply_busy: Permille,
    /// σ: the minister's load for one more clerk.
    pub sigma: Permille,
    /// The label of the subtrees that a split would move, and their share of the load.
    pub candidate: Option<(String, Permille)>,
    /// Whether the policy has made it.
    pub is_automatic: bool,
    /// Why it gets no order now, or how near a merge is.
    pub note: Option<String>,
}

/// An overloaded node for which no order is given.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unrelieved {
    /// The node.
    pub node: NodeId,
    /// Its utilization.
    pub utilization: Permille,
    /// Why no rule applies.
    pub reason: String,
}

/// An order that the policy would give.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Advice {
    /// The rule.
    pub rule: Rule,
    /// The ministry.
    pub ministry: MinistryId,
    /// The order in words.
    pub text: String,
    /// Its reason.
    pub reason: String,
}

/// A position in a node's history of the policy's rounds. The default is its beginning.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryCursor {
    /// Number of the file.
    pub segment: u64,
    /// Offset in it.
    pub offset: u64,
}

/// A part of one file of that history.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HistoryPage {
    /// Its bytes. Empty at the end of the history.
    pub bytes: Bytes,
    /// The position behind them, in their file.
    pub next: HistoryCursor,
}
