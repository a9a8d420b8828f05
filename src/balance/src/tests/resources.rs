//! The rules for disks, sizes, and waiting times that adapt.

use std::time::Duration;

use ministry_types::balance::{BalanceOrder, Resource, Rule};
use ministry_types::{LogIndex, MinistryId};

use super::fixture::{id, idle, quiet, saturated};
use crate::input::Disk;
use crate::{Input, details};

fn slow_disks(nodes: usize, callers: u32) -> Input {
    let mut input = idle(nodes).with(&[0, 1, 2], 80, 30, 0).upgraded();
    (0..3).for_each(|node| input.usage(node).log_disk = 990);
    (0..nodes).for_each(|node| input.usage(node).machine = Some(1));
    let ministry = &mut input.ministries[0];
    ministry.clerks.iter_mut().chain([&mut ministry.minister]).for_each(|it| it.log_disk = 990);
    ministry.details.commit_delay = Duration::from_millis(210);
    ministry.details.commits_waiting = callers;
    input
}

#[test]
fn a_queue_for_the_log_splits_and_one_caller_does_not() {
    let decision = slow_disks(6, 8).decision(30);
    assert_eq!((&decision.members[..], decision.step.predicted), (&[3, 4, 5].map(id)[..], 535));
    assert!(decision.reason.contains("8 commits wait for 210 ms each"), "{}", decision.reason);
    assert_eq!(details(&slow_disks(6, 8)).nodes[&id(1)].short, [Resource::LogDisk].into());
    slow_disks(5, 8).refuses("the bottleneck is the log's disk; not split: gains 0");

    let mut alone = slow_disks(6, 1).after(decision.step);
    alone.resources.insert(LogIndex(9), decision.resource);
    let outcome = alone.run(120);
    assert_eq!((outcome.decisions, outcome.unrelieved), (vec![], vec![]));
    assert!(matches!(outcome.results[0].0, BalanceOrder::RecordResult { measured: Some(990), .. }));
}

#[test]
fn a_disk_that_was_saturated_lately_gets_no_load() {
    let mut input = slow_disks(6, 8);
    (3..6).for_each(|node| input.usage(node).log_disk = 990);
    assert_eq!(input.run(30).decisions, []);
    (3..6).for_each(|node| input.usage(node).log_disk = 0);
    assert_eq!(input.decision(65).step.rule, Rule::Split);
}

fn sized(inodes: u64, mebibytes: u64) -> Input {
    let mut input = idle(6).with(&[0, 1, 2], 10, 5, 0).upgraded();
    input.state.made = (5..20).map(MinistryId).collect();
    let ministry = &mut input.ministries[0];
    (ministry.inodes, ministry.bytes) = (inodes, Some(mebibytes << 20));
    ministry.details.by_size = std::mem::take(&mut ministry.details.by_load);
    input
}

#[test]
fn a_large_ministry_splits_however_many_there_are() {
    for mut input in [sized(11_000_000, 1), sized(1, 9_000)] {
        assert_eq!(input.decision(30).resource, Resource::Size);
    }
    let mut uncompacted = sized(9_000_000, 9_000);
    uncompacted.ministries[0].details.counted_bytes = 4 << 30;
    assert_eq!(uncompacted.run(60).decisions, []);
}

#[test]
fn a_ministry_leaves_a_disk_that_it_fills_but_only_for_another_one() {
    for (mebibytes, is_shared, splits) in [(300, false, 1), (30, false, 0), (300, true, 0)] {
        let mut input = sized(1, mebibytes);
        for (index, node) in input.nodes.iter_mut().enumerate() {
            let device = if is_shared { 0 } else { index };
            node.disk = Some(Disk {
                device,
                bytes: 1000 << 20,
                room: if device < 3 { 350 << 20 } else { 800 << 20 },
            });
        }
        assert_eq!(input.run(30).decisions.len(), splits, "{mebibytes} MiB, shared: {is_shared}");
    }
}

#[test]
fn no_load_moves_into_the_first_ministry() {
    let mut input = idle(6).with(&[0, 1, 2], 10, 5, 0).with(&[3, 4, 5], 1000, 400, 0);
    assert_eq!(input.decision(30).step.target, Some(MinistryId(3)));
}

#[test]
fn a_smaller_candidate_moves_if_half_fits_nowhere() {
    let mut input = saturated(6);
    (1..6).for_each(|node| input.burden(node, 500));
    let parts = &mut input.ministries[0].details.by_load;
    parts.push(parts[0].clone());
    parts[1].subtrees.share = 250;
    assert_eq!(input.decision(30).step.predicted, 750);
}

#[test]
fn saturated_clerks_are_doubled_in_one_order() {
    let decision = idle(9).with(&[0, 1, 2], 300, 0, 1000).decision(30);
    assert_eq!(decision.text(), "add clerks 03030303, 04040404 to ministry 1");
}

#[test]
fn only_default_waiting_times_adapt() {
    let split = saturated(6).decision(30).step;
    for (limit, seconds) in [("rest=default", 30), ("rest=5m", 300)] {
        let mut input = saturated(6).upgraded().set(limit).after(split.clone());
        let step = input.decision(seconds).step;
        assert_eq!(input.state.admits(&step, input.now, input.level), Ok(()));
    }
    let merge = quiet().set("merge-after=2h").upgraded().decision(7200).step;
    for (limit, seconds) in [("merge-after=default", 3600), ("merge-after=2h", 7200)] {
        let mut input = saturated(6).upgraded().set(limit).after(merge.clone());
        assert_eq!(input.decision(seconds).step.rule, Rule::Split);
    }
}

#[test]
fn an_overload_names_the_cpu_or_one_thread() {
    for (cpu, resource) in [(1000, Resource::Cpu), (60, Resource::Thread)] {
        let (mut input, text) =
            (saturated(6).upgraded(), format!("the bottleneck is {}", resource.text()));
        (input.usage(0).cpu, input.usage(0).thread) = (cpu, 1000);
        assert_eq!(details(&input).nodes[&id(0)].short, [resource].into());
        assert!(input.clone().decision(30).reason.contains(&text));
        input.ministries[0].details.by_load.clear();
        input.refuses(&text);
    }
}
