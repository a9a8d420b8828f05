//! The policy over hours, on the model. The seeds are fixed, so a failure repeats.

use std::collections::{BTreeMap, BTreeSet};

use ministry_types::MinistryId;
use ministry_types::balance::{BalanceSettings, Rule, Step};

use super::fixture::saturated;
use crate::history::{Replay, encode, is_idle};
use crate::model::{Model, Sample};
use crate::{Input, Outcome, Workload};

const HOUR: i64 = 3600;
/// Waiting times that an operator has set, and which the policy must keep exactly.
const FIXED: [&str; 2] = ["rest=601s", "merge-after=1h"];

fn run(
    nodes: u32,
    load: Workload,
    seed: u64,
    hours: i64,
    mut observe: impl FnMut(&Input, &Outcome),
) -> Sample {
    println!(
        "repeat: ministryctl balance simulate --nodes {nodes} --load {} --seed {seed} --set {}",
        load.name(),
        FIXED.join(" ")
    );
    let mut model = Model::new(
        nodes,
        load,
        BalanceSettings::default().with(&FIXED.map(|it| it.parse().unwrap())).unwrap(),
        seed,
    );
    loop {
        let sample = model.round(&mut observe);
        if model.time().as_secs() as i64 >= hours * HOUR {
            return sample;
        }
    }
}

#[test]
fn constant_load_comes_to_rest() {
    for (seed, nodes) in (1..).zip([6, 9, 20, 40]) {
        for load in [Workload::Zipf, Workload::OneDirectory] {
            let mut last_order = 0;
            let end = run(nodes, load, seed, 24, |input, outcome| {
                if !outcome.decisions.is_empty() {
                    last_order = input.now.seconds();
                }
            });
            // Noise can take hours to lift a node that is just at the limit.
            assert!(
                (1..12 * HOUR).contains(&last_order),
                "the last order came after {last_order} s"
            );
            assert!((end.lower_bound..0.97).contains(&end.highest), "{end:?}");
        }
    }
}

/// Checks the limits from what happens to the cluster, without the policy's ledger.
#[derive(Default)]
struct Referee {
    /// When each ministry was last seen to change.
    changed: BTreeMap<MinistryId, i64>,
    steps: Vec<(i64, Step)>,
}

impl Referee {
    fn observe(&mut self, input: &Input, outcome: &Outcome) {
        let now = input.now.seconds();
        let mut busy = BTreeSet::new();
        for ministry in &input.ministries {
            let domains =
                BTreeSet::from_iter(ministry.voters().map(|node| input.nodes[node].domain));
            assert_eq!(domains.len(), 3, "{ministry:?}");
            if ministry.obstacle.is_some() {
                self.changed.insert(ministry.id, now);
                busy.extend(ministry.members().map(|member| input.nodes[member.node].id));
            }
        }
        assert!(input.copies <= (input.nodes.len() / 10).max(1));
        assert!(input.ministries.len() <= 2 * input.nodes.len() + 1);
        for decision in &outcome.decisions {
            let step = &decision.step;
            let ministries =
                input.ministries.iter().filter(|it| step.ministries().any(|id| id == it.id));
            let members = ministries.flat_map(|it| it.members()).map(|it| input.nodes[it.node].id);
            let nodes: BTreeSet<_> =
                members.chain(decision.members.clone()).chain(step.to).collect();
            assert!(nodes.into_iter().all(|node| busy.insert(node)), "a busy node: {decision:?}");
            self.check(now, step);
        }
    }

    fn check(&mut self, now: i64, step: &Step) {
        for ministry in step.ministries() {
            assert!(
                self.changed.insert(ministry, now).is_none_or(|at| now - at >= 600),
                "no rest: {step:?}"
            );
        }
        if let Rule::Lead | Rule::Member | Rule::Split = step.rule {
            assert!(step.before > 850 && step.predicted + 100 <= step.before, "no gain: {step:?}");
        }
        for (_, old) in self.steps.iter().filter(|(at, _)| now - at < HOUR) {
            let is_same = old.ministry == step.ministry;
            let reverses = match (old.rule, step.rule) {
                (Rule::Grow, Rule::Shrink) | (Rule::Shrink, Rule::Grow) => is_same,
                (Rule::Merge, Rule::Split) => old.target == Some(step.ministry),
                _ if old.target.is_some() => {
                    (old.target, step.target) == (Some(step.ministry), Some(old.ministry))
                }
                _ => is_same && old.rule == step.rule && (old.from, old.to) == (step.to, step.from),
            };
            assert!(!reverses, "{step:?} reverses {old:?}");
        }
        self.steps.push((now, step.clone()));
    }
}

#[test]
fn changing_load_keeps_the_hard_limits() {
    let mut rules = BTreeSet::new();
    let alternating = [60, 30, 12, 8].map(|nodes| (nodes, Workload::Alternating, 5));
    let others = [
        (30, Workload::Daily, 26),
        (60, Workload::Zipf, 4),
        (100, Workload::Zipf, 4),
        (4, Workload::Alternating, 5),
        (100, Workload::Alternating, 5),
    ];
    for (seed, (nodes, load, hours)) in (1..).zip(alternating.into_iter().chain(others)) {
        let mut referee = Referee::default();
        run(nodes, load, seed, hours, |input, outcome| referee.observe(input, outcome));
        rules.extend(referee.steps.iter().map(|(_, step)| step.rule));
    }
    assert_eq!(rules, Rule::ALL.into());
}

fn replay(history: &[u8], changes: &[&str]) -> Replay {
    let mut replay = Replay::new(changes.iter().map(|it| it.parse().unwrap()).collect());
    replay.feed(history).unwrap();
    replay
}

#[test]
fn a_replay_equals_the_history_unless_limits_differ() {
    let (mut history, mut rounds, mut times) = (Vec::new(), 0, Vec::new());
    run(12, Workload::Daily, 1, 7, |input, outcome| {
        if !is_idle(input, outcome) || !outcome.decisions.is_empty() {
            history.extend(encode(input, &outcome.decisions));
            times.extend(outcome.decisions.iter().map(|_| input.now));
            rounds += 1;
        }
    });
    let same = replay(&history, &[]);
    assert_eq!((same.rounds, same.decisions, same.skipped), (rounds, times.len() as u64, 0));
    assert_eq!(same.differences, []);
    assert!(same.span.unwrap().0.seconds() > HOUR, "the night is idle");

    let earlier = &replay(&history, &["overloaded=60"]).differences[0];
    assert!(earlier.time < times[0] && earlier.recorded.is_empty(), "{earlier:?}");
}

#[test]
fn a_replay_notices_other_decisions_and_damage() {
    let mut input = saturated(6);
    input.run(25);
    let mut history = encode(&input, &[]).repeat(3);
    let torn = replay(&history[..history.len() - 1], &[]);
    assert_eq!((torn.rounds, torn.skipped, torn.differences.len()), (2, 1, 1));
    assert_eq!(torn.differences[0].replayed, [input.decision(5)]);
    history[40] ^= 1;
    let damaged = replay(&history, &[]);
    assert_eq!((damaged.rounds, damaged.skipped), (0, 1));
}
