//! Describes a round for operators.

use ministry_types::balance::{
    Advice, BalanceDetails, BalanceStatus, Limit, MinistryBalance, Mode, NodeBalance,
    NodeResources, Resource, time_text,
};

use crate::cluster::{Cluster, recent_usage};
use crate::hard_limits::Objection;
use crate::input::{Condition, Input, Member, Ministry};
use crate::policy::Outcome;
use crate::proposal::label;
use crate::rules::Rules;

/// Returns the loads of a round, and what the policy has made of them.
pub fn status(input: &Input, outcome: &Outcome) -> BalanceStatus {
    let (cluster, state) = (Cluster::new(input), &input.state);
    let rules = Rules::new(&cluster, &outcome.timers);
    let nodes = input.nodes.iter().enumerate().filter_map(|(index, node)| {
        let members = rules.placement.roles(index).iter().filter_map(|it| it.member(index));
        let balance = NodeBalance {
            utilization: recent_usage(node)?.utilization,
            metadata: members.map(Member::total).sum(),
            shared: (cluster.host_size(index) > 1).then(|| cluster.utilization(index)),
            high_for: rules.timer(Condition::NodeHigh(node.id)),
        };
        Some((node.id, balance))
    });
    let ministries = input.ministries.iter().filter_map(|ministry| {
        recent_usage(&input.nodes[ministry.minister.node])?;
        let candidate = ministry.details.by_load.first().filter(|it| it.divides());
        let balance = MinistryBalance {
            minister: ministry.minister.total(),
            read: ministry.read(),
            write: ministry.minister.write,
            apply_busy: ministry.minister.apply_busy,
            sigma: state.sigma(ministry.id),
            candidate: candidate.map(|it| (label(it), it.subtrees.share)),
            is_automatic: state.made.contains(&ministry.id),
            note: note(&rules, ministry),
        };
        Some((ministry.id, balance))
    });
    let advised = outcome.decisions.iter().filter(|_| state.settings.mode == Mode::Advise);
    let advice = advised.map(|decision| Advice {
        rule: decision.step.rule,
        ministry: decision.step.ministry,
        text: decision.text(),
        reason: decision.reason.clone(),
    });
    BalanceStatus {
        settings: state.settings.clone(),
        pins: state.pins.clone(),
        nodes: nodes.collect(),
        ministries: ministries.collect(),
        unrelieved: outcome.unrelieved.clone(),
        advice: advice.collect(),
    }
}

/// Returns the resources of the nodes and the sizes of the ministries in a round.
pub fn details(input: &Input) -> BalanceDetails {
    let (cluster, mut found) = (Cluster::new(input), BalanceDetails::default());
    let limit = cluster.ratio(Limit::Overloaded);
    for (index, node) in input.nodes.iter().enumerate() {
        let Some(usage) = recent_usage(node) else { continue };
        let used = [
            (Resource::Cpu, usage.cpu),
            (Resource::Thread, usage.thread),
            (Resource::LogDisk, usage.log_disk),
            (Resource::Space, cluster.level(Resource::Space, index)),
        ];
        let bottleneck = cluster.bottleneck(index);
        let short =
            (bottleneck == Resource::Cpu || usage.utilization > limit).then_some(bottleneck);
        found.nodes.insert(
            node.id,
            NodeResources { used: used.into(), short: short.into_iter().collect() },
        );
    }
    for ministry @ Ministry { minister, .. } in &input.ministries {
        found.bytes.extend(ministry.bytes.map(|bytes| (ministry.id, bytes)));
        let is_congested = cluster.congested_member(ministry).is_some();
        for node in ministry.voters() {
            let Some(resources) = found.nodes.get_mut(&input.nodes[node].id) else { continue };
            let all = [
                (Resource::Thread, node == minister.node && minister.apply_busy > limit),
                (Resource::LogDisk, is_congested && cluster.level(Resource::LogDisk, node) > limit),
                (Resource::Space, cluster.crowds(node, ministry.live_bytes(), 0)),
            ];
            resources
                .short
                .extend(all.into_iter().filter_map(|(it, is_short)| is_short.then_some(it)));
        }
    }
    found
}

fn note(rules: &Rules<'_>, ministry: &Ministry) -> Option<String> {
    match rules.limits.check_ready(ministry) {
        Err(Objection::Ministry(_, why)) => return Some(why.to_owned()),
        Err(Objection::Rests(_, left)) => {
            return Some(format!("rests for another {}", time_text(left)));
        }
        _ => {}
    }
    if rules.cluster.state.settings.mode == Mode::Off {
        return None;
    }
    let conditions = [
        Condition::Large,
        Condition::Entangled,
        Condition::LogHigh,
        Condition::ApplyHigh,
        Condition::ClerksLow,
        Condition::Quiet,
    ];
    let mut answers = conditions.into_iter().filter_map(|it| rules.answer(it(ministry.id)));
    let refusal =
        answers.find_map(|(rule, verdict)| Some(format!("no {rule}: {}", verdict.err()?)));
    refusal.or_else(|| {
        let quiet = rules.timer(Condition::Quiet(ministry.id));
        let needed = time_text(rules.cluster.time(Limit::MergeAfter));
        (!quiet.is_zero())
            .then(|| format!("quiet for {}; a merge needs {needed}", time_text(quiet)))
    })
}
