//! Small clusters with given loads.

use std::time::Duration;

use ministry_types::balance::{MinisterDetails, Step};
use ministry_types::format::FeatureLevel;
use ministry_types::load::{LOAD_INTERVAL, MinisterLoad, Permille, SplitCandidate};
use ministry_types::pools::PoolId;
use ministry_types::{InodeId, LogIndex, MinistryId, NodeId};

use crate::input::{Member, Ministry, Node, NodeIndex, Usage};
use crate::{Decision, Input, Outcome, decide};

pub fn id(node: NodeIndex) -> NodeId {
    NodeId([node as u8; 32])
}

/// Idle nodes, each in a failure domain of its own.
pub fn idle(nodes: usize) -> Input {
    let long = Duration::from_secs(1000);
    let usage = Some(Usage { age: LOAD_INTERVAL, capacity: 1000, ..Usage::default() });
    let node = |domain| Node {
        id: id(domain),
        domain,
        answered_for: long,
        settled_for: long,
        usage,
        ..Node::default()
    };
    Input {
        nodes: (0..nodes).map(node).collect(),
        next_ministry: MinistryId::ROOT,
        ..Input::default()
    }
}

/// One ministry whose writes saturate node 0.
pub fn saturated(nodes: usize) -> Input {
    idle(nodes).with(&[0, 1, 2], 1000, 400, 0)
}

/// One ministry whose reads saturate its two clerks.
pub fn read_heavy() -> Input {
    idle(6).with(&[0, 1, 2], 200, 50, 940)
}

/// Two quiet ministries, of which the policy has made the second.
pub fn quiet() -> Input {
    let mut input = idle(6).with(&[0, 1, 2], 200, 80, 0).with(&[3, 4, 5], 150, 60, 0);
    input.state.made.insert(MinistryId(2));
    input
}

impl Input {
    /// Adds a ministry: the whole load of its minister, and the applies and reads of each clerk.
    pub(super) fn with(
        mut self,
        nodes: &[NodeIndex],
        load: Permille,
        apply: Permille,
        read: Permille,
    ) -> Input {
        let base = Member { apply, writes: 1000, ..Member::default() };
        let clerk = |seat: usize| Member { node: nodes[seat], is_added: seat > 2, read, ..base };
        let candidate =
            SplitCandidate { roots: vec![InodeId(7)], path: "/b".to_owned(), share: 460 };
        let ministry = Ministry {
            id: self.next_ministry,
            pool: PoolId::ROOT,
            minister: Member { node: nodes[0], write: load - apply, ..base },
            clerks: (1..nodes.len()).map(clerk).collect(),
            report: Some(MinisterLoad { hears_all_sessions: true, ..MinisterLoad::default() }),
            obstacle: None,
            bytes: Some(0),
            inodes: 0,
            details: MinisterDetails { by_load: vec![candidate.into()], ..Default::default() },
        };
        ministry.members().for_each(|member| self.burden(member.node, member.total()));
        self.ministries.push(ministry);
        self.next_ministry.0 += 1;
        self
    }

    /// Gives the cluster the default waiting times that adapt.
    pub(super) fn upgraded(mut self) -> Input {
        (self.level, self.state.settings) =
            (FeatureLevel::SUPPORTED, self.state.settings.upgraded());
        self
    }

    pub(super) fn set(mut self, limit: &str) -> Input {
        self.state.settings = self.state.settings.with(&[limit.parse().unwrap()]).unwrap();
        self
    }

    pub(super) fn usage(&mut self, node: NodeIndex) -> &mut Usage {
        self.nodes[node].usage.as_mut().unwrap()
    }

    pub(super) fn report(&mut self, ministry: usize) -> &mut MinisterLoad {
        self.ministries[ministry].report.as_mut().unwrap()
    }

    pub(super) fn burden(&mut self, node: NodeIndex, load: Permille) {
        self.usage(node).utilization += load;
        self.usage(node).cpu += load;
    }

    /// Records a step that has just ended.
    pub(super) fn after(mut self, step: Step) -> Input {
        self.state.begin(LogIndex(9), step);
        self.state.update(self.now, self.level, |_| true, |_| false);
        self
    }

    /// Runs rounds for some seconds, and returns the last. The others must decide nothing.
    #[track_caller]
    pub(super) fn run(&mut self, seconds: u64) -> Outcome {
        let mut outcome = Outcome::default();
        for round in 0..seconds / LOAD_INTERVAL.as_secs() {
            assert_eq!(outcome.decisions, [], "in round {round}");
            self.now.0 += LOAD_INTERVAL.as_nanos() as i64;
            outcome = decide(self);
            self.timers.clone_from(&outcome.timers);
        }
        outcome
    }

    /// Returns the one decision, which must come after just this time.
    #[track_caller]
    pub(super) fn decision(&mut self, seconds: u64) -> Decision {
        let mut outcome = self.run(seconds);
        assert_eq!(outcome.decisions.len(), 1, "{outcome:#?}");
        outcome.decisions.remove(0)
    }

    /// Checks that an overloaded node gets no order, for this cause.
    #[track_caller]
    pub(super) fn refuses(&mut self, cause: &str) {
        let outcome = self.run(60);
        assert_eq!(outcome.decisions, [], "despite: {cause}");
        assert!(
            outcome.unrelieved.iter().any(|it| it.reason.contains(cause)),
            "{cause}: {outcome:#?}"
        );
    }
}
