//! The default policy on the model, with loads that are not steady, independent and bound by the CPU.

use ministry_types::balance::{BalanceSettings, Resource, Rule, SpreadKind};

use crate::history::{Replay, encode};
use crate::model::{Model, Sample};
use crate::{Decision, Workload};

struct Trial(Model);

/// What has happened in some minutes.
#[derive(Debug)]
struct Period {
    orders: Vec<Decision>,
    highest: f64,
    /// The mean of the highest utilization.
    mean: f64,
    end: Sample,
}

impl Trial {
    fn new(nodes: u32, load: Workload, seed: u64) -> Trial {
        println!(
            "repeat: ministryctl balance simulate --nodes {nodes} --load {} --seed {seed}",
            load.name()
        );
        Trial(Model::new(nodes, load, BalanceSettings::default().upgraded(), seed))
    }

    /// Also checks that each order replays.
    fn run(&mut self, minutes: u32) -> Period {
        let (mut orders, mut replay) = (Vec::new(), Replay::default());
        let rounds = (0..minutes * 12).map(|_| {
            self.0.round(|input, outcome| {
                if !outcome.decisions.is_empty() {
                    replay.feed(&encode(input, &outcome.decisions)).unwrap();
                    orders.extend(outcome.decisions.clone());
                }
            })
        });
        let samples: Vec<Sample> = rounds.collect();
        assert_eq!((replay.differences, replay.decisions), (vec![], orders.len() as u64));
        let highest = samples.iter().map(|it| it.highest).fold(0.0, f64::max);
        let mean = samples.iter().map(|it| it.highest).sum::<f64>() / samples.len() as f64;
        Period { orders, highest, mean, end: *samples.last().unwrap() }
    }
}

#[test]
fn saturated_log_disks_are_relieved() {
    let Period { orders, highest, end, .. } = Trial::new(6, Workload::SlowDisks, 1).run(10);
    assert_eq!(Vec::from_iter(orders.iter().map(|it| it.resource)), [Resource::LogDisk]);
    assert!(highest / end.highest > 1.5, "from {highest} to {end:?}");
}

#[test]
fn nine_disks_take_twice_what_one_holds() {
    let mut trial = Trial::new(9, Workload::Growing, 1);
    let Period { orders, highest, end, .. } = trial.run(25 * 60);
    assert!(highest < 0.8 && end.ministries < 18, "{highest}, {end:?}");
    assert!(orders.iter().all(|it| it.resource == Resource::Space));
    assert_eq!(trial.run(120).orders, []);
}

#[test]
fn the_night_merges_nothing() {
    let mut trial = Trial::new(30, Workload::Daily, 1);
    let [first, second] = [(); 2].map(|()| trial.run(24 * 60));
    assert!(first.end.ministries > 10, "{:?}", first.end);
    let migrations = second.orders.iter().filter(|it| it.step.target.is_some());
    assert_eq!(Vec::from_iter(migrations.map(Decision::text)), [""; 0]);
}

#[test]
fn overload_with_pauses_is_relieved() {
    let mut trial = Trial::new(6, Workload::Bursts, 1);
    let peaks = [5, 1].map(|minutes| trial.run(minutes).highest);
    assert!(peaks[0] > 1.2 && peaks[1] < 0.85, "{peaks:?}");
}

#[test]
fn a_split_that_would_cost_more_than_it_gains_is_not_offered() {
    for load in [Workload::Renames, Workload::ContentStore] {
        let Period { orders, end, .. } = Trial::new(6, load, 1).run(30);
        assert_eq!((orders, end.overloaded), (vec![], 1));
    }
}

#[test]
fn a_split_that_turns_out_harmful_is_undone_once() {
    let mut trial = Trial::new(6, Workload::LateRenames, 1);
    assert_eq!(trial.run(9).end.ministries, 2);
    let Period { orders, highest, end, .. } = trial.run(6);
    assert!(highest > 1.7 && end.highest < 1.0 / 0.9, "from {highest} to {end:?}");
    assert!(orders[0].step.rule == Rule::Merge && orders[0].reason.contains("transactions"));
    assert_eq!(trial.run(24 * 60).orders, []);
}

#[test]
fn the_share_of_many_homes_is_true() {
    for seed in 1..=5 {
        let mut trial = Trial::new(9, Workload::Homes, seed);
        let Period { orders, highest, end, .. } = trial.run(2);
        let claimed = f64::from(orders[0].subtrees.as_ref().unwrap().subtrees.share) / 1000.0;
        let after = std::iter::repeat_with(|| trial.0.round(|_, _| {}).highest)
            .take(200)
            .find(|it| *it < highest);
        let kept = after.unwrap_or(end.highest) / highest;
        assert!((claimed - 0.5).abs() < 0.05 && kept < 0.56, "claims {claimed}, keeps {kept}");
        assert!(trial.run(20).end.highest < 0.85);
    }
}

#[test]
fn new_jobs_are_spread_and_finished_ones_stay() {
    let mut trial = Trial::new(9, Workload::Jobs, 1);
    let before = trial.run(15);
    assert!(before.end.ministries >= 3, "{before:?}");
    for part in before.orders.iter().filter_map(|it| it.subtrees.as_ref()) {
        assert_eq!(part.buckets.as_ref().map(|it| it.kind), Some(SpreadKind::ShortLived));
    }
    let after = trial.run(15);
    assert!(after.mean <= before.highest / 2.0 && after.orders.is_empty(), "{after:?}");
}

#[test]
fn a_skewed_load_fits_within_half_an_hour() {
    // On 100 nodes, a directory whose reads need whole nodes can come last, when none is empty any more.
    for (nodes, fitting) in [(30, 20), (100, 15)] {
        let ends = Vec::from_iter(
            (1..=20).map(|seed| Trial::new(nodes, Workload::Zipf, seed).run(30).end),
        );
        let near = ends.iter().filter(|end| end.highest <= 1.25 * end.lower_bound).count();
        println!("{near} of 20 seeds on {nodes} nodes are within 1.25 of the lower bound");
        assert!(ends.iter().filter(|end| end.highest < 1.0).count() >= fitting, "{ends:?}");
    }
}

#[test]
fn an_alternating_load_keeps_its_clerks() {
    let mut trial = Trial::new(30, Workload::Alternating, 1);
    trial.run(150);
    let highest = trial.run(240).highest;
    assert!(highest < 1.0, "{highest}");
}
