//! Each hard limit stops an order that would be given without it.

use std::time::Duration;

use ministry_types::MinistryId;
use ministry_types::balance::{Mode, Rule, Step};
use ministry_types::limits::OWNERSHIP_INTERVALS_MAX;

use super::fixture::{id, idle, quiet, read_heavy, saturated};
use crate::Input;
use crate::input::{Obstacle, Unfit};

#[test]
fn each_limit_stops_a_split_and_is_named() {
    let stops = |cause, change: fn(&mut Input)| {
        let mut input = saturated(3);
        change(&mut input);
        input.refuses(cause);
    };
    stops("split: gains 7 of the 10", |it| (1..3).for_each(|node| it.burden(node, 250)));
    stops("is pinned", |it| it.state.pins = [(MinistryId::ROOT, [Rule::Split].into())].into());
    stops("diverged", |it| it.ministries[0].obstacle = Some(Obstacle::MemberDiverged));
    stops("as many migrations", |it| it.copies = 1);
    stops("another order", |it| it.nodes[2].is_copying = true);
    stops("not measured", |it| it.usage(2).age = Duration::from_secs(20));
    stops("not measured", |it| it.nodes[2].settled_for = Duration::from_secs(4));
    stops("not measured", |it| it.ministries[0].report = None);
    stops("for long enough", |it| it.nodes[2].answered_for = Duration::from_secs(59));
    stops("is drained", |it| it.nodes[2].unfit = Some(Unfit::Drained));
    stops("ownership map", |it| it.intervals = OWNERSHIP_INTERVALS_MAX / 2);
    stops("two ministries for each node", |it| it.state.made = (2..8).map(MinistryId).collect());
    stops("cannot be divided", |it| it.ministries[0].details.by_load.clear());
}

#[test]
fn no_order_reduces_the_failure_domains() {
    let mut input = saturated(6);
    (3..6).for_each(|node| input.nodes[node].domain = 3);
    assert_eq!(input.clone().decision(30).members, [3, 1, 2].map(id));
    (0..3).for_each(|node| input.nodes[node].unfit = Some(Unfit::Full));
    input.refuses("fewer failure domains");
}

#[test]
fn a_ministry_rests_after_an_order() {
    let step = saturated(6).decision(30).step;
    assert_eq!(saturated(6).after(step).decision(600).step.rule, Rule::Split);
}

#[test]
fn no_order_is_reversed_within_an_hour() {
    let grow = read_heavy().decision(30).step;
    assert_eq!(
        idle(4).with(&[0, 1, 2, 3], 0, 0, 0).after(grow).decision(3600).step.rule,
        Rule::Shrink
    );
    let merge = quiet().decision(3600).step;
    assert_eq!(saturated(6).after(merge).decision(3600).step.rule, Rule::Split);

    let mut input = idle(3).with(&[0, 1, 2], 280, 50, 0);
    [0, 2].into_iter().for_each(|node| input.burden(node, 700));
    let lead = input.clone().decision(30).step;
    let opposite = Step { from: lead.to, to: lead.from, ..lead.clone() };
    assert_eq!(input.after(opposite).decision(3600).step, lead);
}

#[test]
fn one_round_begins_a_copy_for_every_ten_nodes() {
    let mut input = saturated(29).with(&[3, 4, 5], 990, 400, 0).with(&[6, 7, 8], 980, 400, 0);
    let decisions = input.run(30).decisions;
    let targets: Vec<_> = decisions.iter().map(|it| (it.step.target, it.members[0])).collect();
    assert_eq!(targets, [(Some(MinistryId(4)), id(9)), (Some(MinistryId(5)), id(12))]);
}

#[test]
fn the_log_refuses_a_step_that_another_order_has_overtaken() {
    let step = saturated(6).decision(30).step;
    let [fresh, mut off, mut pinned] = [6; 3].map(saturated);
    off.state.settings.mode = Mode::Off;
    pinned.state.pins.insert(step.ministry, [Rule::Split].into());
    let all = [fresh, off, pinned, saturated(6).after(step.clone())];
    assert_eq!(
        all.map(|it| it.state.admits(&step, it.now, it.level).is_ok()),
        [true, false, false, false]
    );
}
