//! Describes a round for operators.

use ministry_types::balance::{
    Advice, BalanceStatus, Limit, MinistryBalance, Mode, NodeBalance, time_text,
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
        let candidate = ministry.report.as_ref().and_then(|report| report.candidate.as_ref());
        let balance = MinistryBalance {
            minister: ministry.minister.total(),
            read: ministry.read(),
            write: ministry.minister.write,
            apply_busy: ministry.minister.apply_busy,
            sigma: state.sigma(ministry.id),
            candidate: candidate.map(|it| (label(it), it.share)),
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

fn note(rules: &Rules<'_>, ministry: &Ministry) -> Option<String> {
    match rules.limits.check_ready(ministry) {
        Err(Objection::Ministry(_, why)) => return Some(why.to_owned()),
        Err(Objection::Rests(_, left)) => {
            return Some(format!("rests for another {}", time_text(left)));
        }
        _ => {}
    }
    let conditions = [Condition::ApplyHigh, Condition::ClerksLow, Condition::Quiet];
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
