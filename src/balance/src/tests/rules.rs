//! Each rule: when it applies, and what it orders.

use ministry_types::balance::{BalanceOrder, Mode, Rule};
use ministry_types::{LogIndex, MinistryId};

use super::fixture::{id, idle, quiet, read_heavy, saturated};
use crate::input::Disk;
use crate::status;

#[test]
fn a_saturated_ministry_splits_onto_idle_nodes_and_says_why() {
    let decision = saturated(7).decision(30);
    assert_eq!(decision.text(), "split /b from ministry 1, onto 03030303, 04040404, 05050505");
    assert_eq!(
        decision.reason,
        "rule split: node 00000000 at 100 % (limit 85) for 30 s; ministry 1 uses 100 % of the node \
         (limit 30); the subtree has 46 % of its load; the bottleneck is CPU; \
         not lead: gains 0 of the 10 points needed; \
         not chosen: 06060606 at 0 %; predicted 54 %"
    );
}

#[test]
fn a_split_helps_on_three_nodes_and_far_above_a_budget() {
    let decision = saturated(3).decision(30);
    assert_eq!((decision.members[0], decision.step.predicted), (id(1), 724));
    let decision = idle(6).with(&[0, 1, 2], 5000, 2000, 0).decision(30);
    assert_eq!((decision.step.rule, decision.step.predicted), (Rule::Split, 2700));
}

#[test]
fn a_dip_of_the_load_counts_the_wait_down() {
    let mut input = saturated(6);
    input.run(25);
    let high = *input.usage(0);
    (input.usage(0).utilization, input.usage(0).cpu) = (850, 850);
    assert_eq!(input.run(5).decisions, []);
    *input.usage(0) = high;
    assert_eq!(input.decision(10).step.rule, Rule::Split);
}

#[test]
fn a_split_uses_a_ministry_of_the_policy_that_stays_low() {
    for (load, is_made, target) in [(30, true, 2), (50, true, 3), (30, false, 3)] {
        let mut input = saturated(6).with(&[3, 4, 5], load, 10, 0);
        input.state.made.extend(is_made.then_some(MinistryId(2)));
        assert_eq!(input.decision(30).step.target, Some(MinistryId(target)));
    }
}

#[test]
fn a_busy_apply_splits_a_ministry_on_nodes_with_room() {
    let mut input = idle(3).with(&[0, 1, 2], 200, 100, 0);
    input.ministries[0].minister.apply_busy = 900;
    let step = input.decision(30).step;
    assert_eq!((step.rule, step.before, step.predicted), (Rule::Split, 900, 486));
}

#[test]
fn file_data_causes_no_split() {
    for (load, cause) in [(50, "the rest is file data"), (250, "uses 25 % of the node (limit 30)")]
    {
        let mut input = idle(6).with(&[0, 1, 2], load, 20, 0);
        (0..3).for_each(|node| input.burden(node, 1000 - load));
        input.refuses(cause);
    }
}

#[test]
fn nodes_of_one_machine_count_as_one() {
    let on_machines = |nodes, sharing| {
        let mut input = idle(nodes).with(&[0, 1, 2], 500, 200, 0);
        input.ministries[0].minister.apply_busy = 950;
        (0..sharing).for_each(|node| input.usage(node).machine = Some(1));
        input
    };
    on_machines(6, 6).refuses("share the cores of one machine");
    assert_eq!(on_machines(9, 6).decision(30).members, [6, 7, 8].map(id));
}

#[test]
fn a_clerk_takes_over_if_that_is_quick() {
    let two = || idle(3).with(&[0, 1, 2], 480, 100, 0).with(&[0, 1, 2], 450, 100, 0);
    let step = two().decision(30).step;
    assert_eq!(
        (step.rule, step.ministry.0, step.to, step.predicted),
        (Rule::Lead, 1, Some(id(1)), 580)
    );

    let mut input = two();
    input.report(0).hears_all_sessions = false;
    input.ministries[1].clerks[0].lags = true;
    let step = input.decision(30).step;
    assert_eq!((step.rule, step.ministry.0, step.to), (Rule::Lead, 2, Some(id(2))));
}

#[test]
fn predictions_follow_the_sizes_of_nodes() {
    let mut input = saturated(3);
    input.usage(2).capacity = 4000;
    (input.usage(2).utilization, input.usage(2).cpu, input.ministries[0].clerks[1].apply) =
        (100, 100, 100);
    let step = input.decision(30).step;
    assert_eq!((step.rule, step.to, step.predicted), (Rule::Lead, Some(id(2)), 400));
}

#[test]
fn a_clerk_of_several_busy_ministries_is_replaced_in_one() {
    let mut input = idle(7).with(&[1, 0, 2], 700, 460, 0).with(&[3, 0, 4], 700, 440, 0);
    input.nodes[5].domain = 1;
    assert_eq!(input.decision(30).text(), "replace 00000000 by 06060606 in ministry 1");
}

#[test]
fn clerks_are_added_as_far_as_the_formula_allows() {
    assert_eq!(read_heavy().decision(30).text(), "add clerk 03030303 to ministry 1");
    let mut writing = idle(6).with(&[0, 1, 2], 800, 400, 590);
    writing.ministries[0].details.by_load.clear();
    writing.refuses("R 1.18, W 0.40 and σ 0.05 call for 1.7 clerks, and it has 2");
    let mut largest = idle(12).with(&Vec::from_iter(0..9), 0, 0, 1000);
    largest.ministries[0].details.by_load.clear();
    largest.refuses("has 6 added clerks");
}

#[test]
fn a_ministry_that_cannot_grow_further_splits() {
    let mut input = idle(12).with(&Vec::from_iter(0..9), 1000, 0, 1000);
    assert_eq!(input.decision(30).members, [9, 10, 11].map(id));
}

#[test]
fn a_clerk_is_removed_if_the_others_can_do_its_work() {
    let with_reads = |read| idle(4).with(&[0, 1, 2, 3], 0, 0, read);
    assert_eq!(with_reads(560).decision(600).text(), "remove clerk 03030303 from ministry 1");
    assert_eq!(with_reads(570).run(700).decisions, []);
}

#[test]
fn an_added_clerk_makes_room_for_a_split() {
    let mut input = saturated(7).with(&[3, 4, 5, 6], 600, 100, 480);
    (1..3).for_each(|node| input.burden(node, 400));
    let decision = input.decision(30);
    assert_eq!(decision.text(), "remove clerk 06060606 from ministry 2");
    assert!(decision.reason.contains("no node has room for a split of ministry 1"));
}

#[test]
fn only_quiet_ministries_of_the_policy_are_merged() {
    assert_eq!(quiet().decision(3600).text(), "merge ministry 2 into ministry 1");
    let [mut manual, mut busy, mut full, mut apart] = [(); 4].map(|()| quiet());
    manual.state.made.clear();
    busy.ministries[0].minister.write += 50;
    full.burden(0, 600);
    apart.ministries[1].pool.0 += 1;
    for mut input in [manual, busy, full, apart] {
        assert_eq!(input.run(3700).decisions, []);
    }
}

#[test]
fn only_small_ministries_that_fit_on_each_member_of_their_parent_are_merged() {
    let sized = |own: Option<u64>, parent: u64, room: u64| {
        let mut input = quiet();
        input.ministries[0].bytes = Some(parent << 20);
        input.ministries[1].bytes = own.map(|own| own << 20);
        input.nodes[2].disk = Some(Disk { device: 2, bytes: 1 << 40, room: room << 20 });
        input
    };
    assert_eq!(sized(Some(78), 1, 200).decision(3600).text(), "merge ministry 2 into ministry 1");
    for mut input in [sized(Some(78), 1, 112), sized(Some(78), 2000, 9000), sized(None, 1, 9000)] {
        assert_eq!(input.run(3700).decisions, []);
    }
}

#[test]
fn a_split_passes_over_a_node_without_room() {
    let mut input = saturated(7);
    let chosen = input.clone().decision(30).members[0];
    input.nodes[usize::from(chosen.0[0])].disk = Some(Disk::default());
    assert!(!input.decision(30).members.contains(&chosen));
}

#[test]
fn an_incomplete_merge_is_tried_again_later() {
    let mut input = quiet();
    let step = input.decision(3600).step;
    assert_eq!(input.after(step.clone()).decision(3600).step, step);
}

#[test]
fn the_result_and_sigma_are_measured_once() {
    let step = read_heavy().decision(30).step;
    let mut input = idle(6).with(&[0, 1, 2, 3], 290, 50, 650).after(step);
    assert_eq!(input.run(115).results, []);
    let (result, _) = input.run(5).results.remove(0);
    assert_eq!(
        result,
        BalanceOrder::RecordResult { index: LogIndex(9), measured: Some(700), sigma: Some(70) }
    );
    input.state.apply(&result, |_| true).unwrap();
    let (_, text) = input.state.describe(&result);
    assert_eq!(text, "grow of ministry 1 (order 9): before 99 %, predicted 68 %, measured 70 %");
    assert_eq!(input.state.sigma(MinistryId::ROOT), 70);
    assert_eq!(input.run(5).results, []);
}

#[test]
fn the_mode_decides_what_operators_see() {
    for (mode, expected) in
        [(Mode::On, (1, 0, 0)), (Mode::Advise, (1, 1, 1)), (Mode::Off, (0, 0, 1))]
    {
        let mut input = saturated(6);
        input.state.settings.mode = mode;
        let outcome = input.run(30);
        let status = status(&input, &outcome);
        assert_eq!(
            (outcome.decisions.len(), status.advice.len(), status.unrelieved.len()),
            expected
        );
    }
}

#[test]
fn a_split_waits_a_limited_time_for_new_nodes() {
    let young = || {
        let mut input = saturated(6);
        input.nodes[3..].iter_mut().for_each(|node| node.answered_for /= 100);
        input
    };
    let mut input = young();
    input.refuses("waits until the new node 03030303 may get load");
    input.nodes = saturated(6).nodes;
    assert_eq!(input.decision(5).members, [3, 4, 5].map(id));
    assert!(young().decision(90).members.contains(&id(0)));
}

#[test]
fn clerks_below_the_limit_for_growing_need_no_relief() {
    for (read, unrelieved) in [(900, 0), (910, 2)] {
        let mut input = idle(3).with(&[0, 1, 2], 200, 50, read);
        input.ministries[0].details.by_load.clear();
        assert_eq!(input.run(60).unrelieved.len(), unrelieved);
    }
}

#[test]
fn a_split_that_fits_nowhere_names_the_best_node() {
    let mut input = saturated(6);
    (1..6).for_each(|node| input.burden(node, 500));
    input.refuses("the subtrees would bring node 03030303 to 96 %");
}
