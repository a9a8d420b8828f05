//! The six rules. Each returns an order that has passed the hard limits, or why it has none.

use std::cmp::Reverse;
use std::time::Duration;

use ministry_types::balance::{Limit, Rule, percent, time_text};
use ministry_types::limits::{LEARNERS_MAX, MINISTRY_MEMBERS};
use ministry_types::load::{Permille, SplitCandidate};
use ministry_types::{MinistryId, mutant};

use crate::cluster::{Cluster, WHOLE, scale};
use crate::hard_limits::HardLimits;
use crate::input::{Condition, Member, Ministry, NodeIndex, Timers};
use crate::placement::Placement;
use crate::proposal::{Goal, Prediction, Proposal};

/// Existing ministries that are tried as the target of a split.
const TARGETS_TRIED: usize = 8;

/// A proposal that has passed the hard limits.
pub struct Approved<'a> {
    pub proposal: Proposal<'a>,
    pub prediction: Prediction,
    /// The figures that the rule has used, with their limits.
    pub inputs: String,
}

/// The answer of a rule.
pub type Verdict<'a> = Result<Approved<'a>, String>;

/// The rules, for one round.
pub struct Rules<'a> {
    pub cluster: &'a Cluster<'a>,
    pub limits: HardLimits<'a>,
    pub placement: Placement<'a>,
    timers: &'a Timers,
}

impl<'a> Rules<'a> {
    pub fn new(cluster: &'a Cluster<'a>, timers: &'a Timers) -> Rules<'a> {
        Rules {
            cluster,
            limits: HardLimits::new(cluster),
            placement: Placement::new(cluster),
            timers,
        }
    }

    pub fn timer(&self, condition: Condition) -> Duration {
        self.timers.get(&condition).copied().unwrap_or_default()
    }

    /// Returns whether a condition has held for long enough.
    pub fn is_due(&self, condition: Condition) -> bool {
        let limit = match condition {
            Condition::NodeHigh(_) | Condition::ApplyHigh(_) | Condition::ClerksHigh(_) => {
                Limit::OverloadedFor
            }
            Condition::ClerksLow(_) => Limit::ShrinkAfter,
            Condition::Quiet(_) => Limit::MergeAfter,
        };
        self.timer(condition) >= self.cluster.time(limit)
    }

    /// Returns a figure with its limit, and how long it has been beyond it.
    pub fn lasting(&self, value: Permille, limit: Limit, condition: Condition) -> String {
        let (limit, time) = (self.cluster.ratio(limit) / 10, time_text(self.timer(condition)));
        format!("{} (limit {limit}) for {time}", percent(value))
    }

    /// Asks the rule for a condition of a ministry, if that is due.
    pub fn answer(&self, condition: Condition) -> Option<(Rule, Verdict<'a>)> {
        let due = |id| self.is_due(condition).then(|| self.cluster.ministry(id))?;
        Some(match condition {
            Condition::NodeHigh(_) => return None,
            Condition::ApplyHigh(id) => (Rule::Split, self.split(due(id)?, Goal::RelieveApply)),
            Condition::ClerksHigh(id) => (Rule::Grow, self.grow(due(id)?)),
            Condition::ClerksLow(id) => (Rule::Shrink, self.shrink(due(id)?)),
            Condition::Quiet(id) => (Rule::Merge, self.merge(due(id)?)),
        })
    }

    fn approve(&self, proposal: Proposal<'a>, inputs: impl FnOnce() -> String) -> Verdict<'a> {
        let prediction = self.limits.check(&proposal)?;
        Ok(Approved { proposal, prediction, inputs: inputs() })
    }

    fn has_room(&self, node: NodeIndex) -> bool {
        self.cluster.utilization(node) <= self.cluster.ratio(Limit::Overloaded)
    }

    /// The minister and a clerk exchange their roles.
    pub fn lead(&self, ministry: &'a Ministry) -> Verdict<'a> {
        self.limits.check_ministry(ministry, Rule::Lead)?;
        let (cluster, minister) = (self.cluster, &ministry.minister);
        let voters = ministry.clerks.iter().filter(|clerk| !clerk.is_added);
        let verdicts = voters.filter(|clerk| self.has_room(clerk.node)).map(|clerk| {
            let mut proposal = Proposal::new(Rule::Lead, ministry, Goal::Relieve(minister.node));
            (proposal.from, proposal.to) = (Some(minister.node), Some(clerk.node));
            proposal.transfer(cluster, minister.total(), minister.node, clerk.node);
            proposal.transfer(cluster, clerk.total(), clerk.node, minister.node);
            let approved = self.approve(proposal, || {
                format!(
                    "ministry {} uses {} as minister and {} as clerk; node {} is at {}",
                    ministry.id,
                    percent(minister.total()),
                    percent(clerk.total()),
                    cluster.name(clerk.node),
                    percent(cluster.utilization(clerk.node)),
                )
            })?;
            match clerk.lags {
                true => Err(format!("clerk {} lags", cluster.name(clerk.node))),
                false => Ok(approved),
            }
        });
        let best =
            verdicts.min_by_key(|it| it.as_ref().map_or(Permille::MAX, |it| it.prediction.after));
        let best = best.ok_or("no clerk's node has room")??;
        match ministry.report.as_ref().is_some_and(|report| report.hears_all_sessions) {
            true => Ok(best),
            false => Err("a new minister would wait for a silent client".to_owned()),
        }
    }

    /// Adds a clerk, while `n < (R - W + 1) / (1 + σ)`.
    pub fn grow(&self, ministry: &'a Ministry) -> Verdict<'a> {
        self.limits.check_ministry(ministry, Rule::Grow)?;
        let (cluster, count) = (self.cluster, ministry.clerks.len());
        let (read, write) = (ministry.read(), ministry.minister.write);
        let sigma = cluster.state.sigma(ministry.id);
        let useful = scale((read + WHOLE).saturating_sub(write), WHOLE, WHOLE + sigma);
        let [r, w, s, n] = [read, write, sigma, useful].map(|it| f64::from(it) / f64::from(WHOLE));
        let formula =
            format!("R {r:.2}, W {w:.2} and σ {s:.2} call for {n:.1} clerks, and it has {count}");
        if count as u32 * WHOLE >= useful {
            return Err(formula);
        }
        if ministry.clerks.iter().filter(|clerk| clerk.is_added).count() >= LEARNERS_MAX {
            return Err(format!("ministry {} has {LEARNERS_MAX} added clerks", ministry.id));
        }
        let mean = cluster.clerk_utilization(ministry, 0);
        let mut proposal = Proposal::new(Rule::Grow, ministry, Goal::StayBelow(mean));
        let is_apart =
            |node| ministry.members().all(|it| cluster.host(it.node) != cluster.host(node));
        let cost = |node| proposal.clerk_cost(cluster, WHOLE, count + 1, node);
        let node = self.placement.choose(&self.limits, &proposal, &[], is_apart, cost)?;
        let cost = cost(node);
        proposal.to = Some(node);
        proposal.add(node, cost);
        for clerk in &ministry.clerks {
            proposal.remove(clerk.node, clerk.read / (count as u32 + 1));
        }
        self.approve(proposal, || {
            let clerks = self.lasting(mean, Limit::GrowAbove, Condition::ClerksHigh(ministry.id));
            format!("the clerks of ministry {} are at {clerks}; {formula}", ministry.id)
        })
    }

    /// Replaces a voting clerk whose node is in `busy` busy ministries.
    pub fn member(&self, ministry: &'a Ministry, clerk: &Member, busy: usize) -> Verdict<'a> {
        self.limits.check_ministry(ministry, Rule::Member)?;
        let cluster = self.cluster;
        let mut proposal = Proposal::new(Rule::Member, ministry, Goal::Relieve(clerk.node));
        proposal.voters.retain(|node| *node != clerk.node);
        let is_wanted = |node| ministry.member(node).is_none() && self.has_room(node);
        let cost = |node| cluster.convert(clerk.total(), clerk.node, node);
        let node =
            self.placement.choose(&self.limits, &proposal, &proposal.voters, is_wanted, cost)?;
        proposal.voters.push(node);
        (proposal.from, proposal.to) = (Some(clerk.node), Some(node));
        proposal.transfer(cluster, clerk.total(), clerk.node, node);
        self.approve(proposal, || {
            let load = percent(clerk.total());
            format!("it is in {busy} busy ministries, and ministry {} uses {load}", ministry.id)
        })
    }

    /// Migrates the minister's candidate to an existing ministry, or else to a new one.
    pub fn split(&self, ministry: &'a Ministry, goal: Goal) -> Verdict<'a> {
        self.limits.check_ministry(ministry, Rule::Split)?;
        let (cluster, id) = (self.cluster, ministry.id);
        let cause = if let Goal::Relieve(node) = goal {
            let load = ministry.member(node).map_or(0, Member::total);
            let part = scale(load, WHOLE, cluster.utilization(node).max(WHOLE));
            let limit = cluster.ratio(Limit::SplitShare);
            let cause =
                format!("ministry {id} uses {} of the node (limit {})", percent(part), limit / 10);
            if part < limit {
                return Err(cause);
            }
            cause
        } else {
            let busy = ministry.minister.apply_busy;
            let busy = self.lasting(busy, Limit::Overloaded, Condition::ApplyHigh(id));
            format!("the apply of ministry {id} is busy {busy}")
        };
        let subtrees = ministry.report.as_ref().and_then(|report| report.candidate.as_ref());
        let subtrees = subtrees
            .ok_or_else(|| format!("the load of ministry {id} cannot be divided by subtrees"))?;
        let proposal = match self.to_existing(ministry, goal, subtrees) {
            Some(proposal) => proposal,
            None => self.to_new(Proposal::new(Rule::Split, ministry, goal), subtrees)?,
        };
        let subject = if subtrees.roots.len() == 1 { "subtree has" } else { "subtrees have" };
        let inputs = || format!("{cause}; the {subject} {} of its load", percent(subtrees.share));
        self.approve(proposal, inputs)
            .or_else(|why| self.make_room(ministry, goal, subtrees).ok_or(why))
    }

    fn to_existing(
        &self,
        source: &'a Ministry,
        goal: Goal,
        subtrees: &'a SplitCandidate,
    ) -> Option<Proposal<'a>> {
        let (cluster, limit) = (self.cluster, self.cluster.ratio(Limit::MoveBelow));
        let blank =
            || Proposal { subtrees: Some(subtrees), ..Proposal::new(Rule::Split, source, goal) };
        let probe = blank();
        let stays_low = |node| {
            cluster.utilization(node) + probe.minister_cost(cluster, subtrees.share, node) < limit
        };
        let mut targets: Vec<_> = (cluster.input.ministries.iter())
            .filter(|it| it.pool == source.pool && stays_low(it.minister.node))
            .filter(|it| cluster.host(it.minister.node) != cluster.host(source.minister.node))
            // An operator has made the others to keep their trees apart.
            .filter(|it| it.id == MinistryId::ROOT || cluster.state.made.contains(&it.id))
            .filter(|it| self.limits.check_ministry(it, Rule::Split).is_ok())
            .collect();
        let transactions = &source.report.as_ref()?.transactions;
        targets.sort_by_key(|it| {
            (Reverse(transactions.get(&it.id)), cluster.utilization(it.minister.node))
        });
        targets.into_iter().take(TARGETS_TRIED).find_map(|target| {
            let mut proposal = blank();
            proposal.migrate_to(cluster, subtrees.share, target);
            self.limits.check(&proposal).is_ok().then_some(proposal)
        })
    }

    fn to_new(
        &self,
        mut proposal: Proposal<'a>,
        subtrees: &'a SplitCandidate,
    ) -> Result<Proposal<'a>, String> {
        let (cluster, source, share) = (self.cluster, proposal.ministry, subtrees.share);
        proposal.subtrees = Some(subtrees);
        proposal.voters.clear();
        proposal.unload(share);
        for seat in 0..MINISTRY_MEMBERS {
            let is_wanted =
                |node| seat > 0 || cluster.host(node) != cluster.host(source.minister.node);
            let cost = |node| match seat {
                0 => proposal.minister_cost(cluster, share, node),
                // The new ministry can grow as the source has. If its two clerks had to bear the
                // reads of many, a ministry with added clerks could never split.
                _ => proposal.clerk_cost(cluster, share, source.clerks.len(), node),
            };
            let node = self.placement.choose(
                &self.limits,
                &proposal,
                &proposal.voters,
                is_wanted,
                cost,
            )?;
            let cost = cost(node);
            proposal.add(node, cost);
            proposal.voters.push(node);
        }
        match self.awaited_node(&proposal) {
            Some(node) => {
                Err(format!("waits until the new node {} may get load", cluster.name(node)))
            }
            None => Ok(proposal),
        }
    }

    /// Returns a node that can soon take the seat which a split would give to the overloaded node.
    fn awaited_node(&self, proposal: &Proposal<'_>) -> Option<NodeIndex> {
        let (cluster, Goal::Relieve(busy)) = (self.cluster, proposal.goal) else { return None };
        // A node that keeps restarting must not hold the split up.
        let wait_max = cluster.time(Limit::OverloadedFor) + cluster.probation();
        let has_waited = self.timer(Condition::NodeHigh(cluster.nodes[busy].id)) >= wait_max;
        if has_waited || !proposal.voters.contains(&busy) || mutant!("split-awaits-no-new-node") {
            return None;
        }
        self.placement.by_utilization().find(|index| {
            let node = &cluster.nodes[*index];
            node.unfit.is_none() && node.answered_for < cluster.probation() && self.has_room(*index)
        })
    }

    /// Takes an added clerk from the ministry with the lowest R, if a split is possible afterwards.
    fn make_room(
        &self,
        source: &'a Ministry,
        goal: Goal,
        subtrees: &'a SplitCandidate,
    ) -> Option<Approved<'a>> {
        let cluster = self.cluster;
        let others = cluster.input.ministries.iter().filter(|it| it.id != source.id);
        let donor = others
            .filter(|it| it.clerks.iter().any(|clerk| clerk.is_added))
            .filter(|it| self.limits.check_ministry(it, Rule::Shrink).is_ok())
            .min_by_key(|it| it.read())?;
        let shrink = self.without_clerk(donor)?;
        let mut split = Proposal::new(Rule::Split, source, goal);
        split.shifts.extend(shrink.shifts.iter().filter(|(_, shift)| **shift < 0));
        self.limits.check(&self.to_new(split, subtrees).ok()?).ok()?;
        let inputs = || {
            format!(
                "no node has room for a split of ministry {}, and ministry {} has the fewest reads",
                source.id, donor.id
            )
        };
        self.approve(shrink, inputs).ok()
    }

    /// Removes an added clerk.
    fn shrink(&self, ministry: &'a Ministry) -> Verdict<'a> {
        self.approve(self.without_clerk(ministry).ok_or("it has no added clerk")?, || {
            let mean = self.cluster.clerk_utilization(ministry, 1);
            let mean = self.lasting(mean, Limit::ShrinkBelow, Condition::ClerksLow(ministry.id));
            format!(
                "{} clerks of ministry {} would have been at {mean}",
                ministry.clerks.len() - 1,
                ministry.id
            )
        })
    }

    fn without_clerk(&self, ministry: &'a Ministry) -> Option<Proposal<'a>> {
        let cluster = self.cluster;
        let added = ministry.clerks.iter().filter(|clerk| clerk.is_added);
        let leaving = added.max_by_key(|clerk| cluster.utilization(clerk.node))?;
        let goal = Goal::StayBelow(cluster.ratio(Limit::GrowAbove));
        let mut proposal = Proposal::new(Rule::Shrink, ministry, goal);
        proposal.from = Some(leaving.node);
        proposal.remove(leaving.node, leaving.apply);
        let part = scale(leaving.read, 1, ministry.clerks.len() as u32 - 1);
        for clerk in ministry.clerks.iter().filter(|clerk| clerk.node != leaving.node) {
            proposal.transfer(cluster, part, leaving.node, clerk.node);
        }
        Some(proposal)
    }

    /// Merges a ministry into its parent.
    fn merge(&self, ministry: &'a Ministry) -> Verdict<'a> {
        self.limits.check_ministry(ministry, Rule::Merge)?;
        let cluster = self.cluster;
        let parent = cluster.parent(ministry).ok_or("it is the last ministry of its pool")?;
        self.limits.check_ministry(parent, Rule::Merge)?;
        let goal = Goal::StayBelow(cluster.ratio(Limit::Overloaded));
        let mut proposal = Proposal::new(Rule::Merge, ministry, goal);
        proposal.migrate_to(cluster, WHOLE, parent);
        self.approve(proposal, || {
            let load = cluster.merged_load(ministry, parent);
            let load = self.lasting(load, Limit::MergeBelow, Condition::Quiet(ministry.id));
            format!("ministry {} and ministry {} together at {load}", ministry.id, parent.id)
        })
    }
}
