//! Tests decisions on synthetic views, without a cluster or a clock.

mod clients;
mod clocks;
mod disks;
mod groups;
mod layout;
mod learners;
mod links;
mod maps;
mod members;
mod migrations;
mod states;
mod stores;
mod upgrade;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_roles_government::{Government, Order, OrderReply, Proposal};
use ministry_types::format::FeatureLevel;
use ministry_types::government::{Event, MinistryCondition, NodeCondition, NodeProfile};
use ministry_types::limits::{HEARTBEAT_INTERVAL, SUSPECT_AFTER};
use ministry_types::placement::PlacementGroup;
use ministry_types::settings::RecoverySettings;
use ministry_types::stores::StoreHistory;
use ministry_types::{
    ClusterId, Epoch, GroupId, Incarnation, InodeId, LogIndex, LogPosition, MinistryId, NodeId,
    PgId, Term, Timestamp,
};
use ministry_wire::checkup::Checkup;
use ministry_wire::node::{
    DiskReport, GroupReport, LeaderReport, NodeReport, Offer, StorageReport,
};
use tokio::time::Instant;

use super::observe::failure_detector::FailureDetector;
use super::observe::vacancies::Vacancies;
use super::plan::placement;
use super::{
    Decision, Doubts, LastCheckup, LastReport, LastReports, Vacancy, View, plan, plan_data,
};

fn node(i: u8) -> NodeId {
    NodeId([i; 32])
}

/// A cluster in which every node answers. The test controls the time.
struct World {
    government: Government,
    last_reports: LastReports,
    vacancies: BTreeMap<MinistryId, Vacancy>,
    doubts: Doubts,
    recovery: RecoverySettings,
    index: u64,
    now: Timestamp,
}

impl World {
    fn new(nodes: u8) -> World {
        let mut world = World {
            government: Government::default(),
            last_reports: BTreeMap::new(),
            vacancies: BTreeMap::new(),
            doubts: Doubts::default(),
            recovery: RecoverySettings::default(),
            index: 0,
            now: Timestamp(1),
        };
        world.give(Order::Found {
            cluster: ClusterId([7; 16]),
            authority: "authority".to_owned(),
            initial_nodes: u32::from(nodes),
        });
        world.give(Order::SetLevel { level: FeatureLevel::SUPPORTED });
        for i in 0..nodes {
            let profile = NodeProfile {
                address: ([10, 0, 0, i], 7400).into(),
                metrics_address: None,
                failure_domain: format!("rack{}", i % 3),
                offers_metadata: true,
                storage_weight: 1.0,
                version: String::new(),
                feature_level: FeatureLevel::SUPPORTED.0,
                stores: None,
            };
            world.give(Order::Register { node: node(i), profile });
            world.answer(i, Vec::new());
        }
        world
    }

    fn give(&mut self, order: Order) {
        self.order(order).ok();
    }

    /// Returns the event of an order, or why it is refused. Then it must have changed nothing.
    fn order(&mut self, order: Order) -> Result<Option<Event>, String> {
        let before = self.government.clone();
        self.index += 1;
        let reason = String::new();
        let proposal = Proposal { president: node(0), time: self.now, reason, order };
        let (reply, event) = self.government.apply(LogIndex(self.index), &proposal);
        let OrderReply::Refused(why) = reply else { return Ok(event) };
        assert!(self.government == before, "refused with an effect: {why}");
        Err(why)
    }

    fn answer(&mut self, i: u8, groups: Vec<GroupReport>) {
        let checkup =
            self.last_reports.remove(&node(i)).map_or_else(intact_store, |last| last.checkup);
        let last =
            LastReport { report: Some(report(i, groups).into()), silence: Duration::ZERO, checkup };
        self.last_reports.insert(node(i), last);
    }

    fn silence(&mut self, i: u8, silence: Duration) {
        self.last_reports.get_mut(&node(i)).expect("a node of this world").silence = silence;
    }

    fn unserved(&mut self, unserved: Duration) {
        self.vacancies.entry(MinistryId::ROOT).or_default().unserved = unserved;
    }

    /// Returns a cluster with a governed root ministry: its minister, its clerks, and its epoch.
    fn governed() -> (World, u8, [u8; 2], Epoch) {
        let mut world = World::new(5);
        world.settle();
        let root = world.government.ministries()[&MinistryId::ROOT].clone();
        let minister = root.minister.expect("governed").0[0];
        let clerks: Vec<u8> =
            root.members.iter().map(|m| m.0[0]).filter(|m| *m != minister).collect();
        (world, minister, clerks.try_into().expect("two clerks"), root.epoch)
    }

    fn view(&self) -> View<'_> {
        View {
            me: node(0),
            in_office: Duration::MAX,
            government: &self.government,
            last_reports: &self.last_reports,
            vacancies: &self.vacancies,
            doubts: &self.doubts,
            recovery: self.recovery,
            now: self.now,
            confirmed_now: Some(self.now),
        }
    }

    fn plan(&self) -> Vec<Decision> {
        [plan(&self.view()), plan_data(&self.view())].concat()
    }

    /// Applies orders until no decision is due, as the control loop does.
    fn settle(&mut self) {
        for _ in 0..20 {
            let decisions = self.plan();
            if decisions.is_empty() {
                return;
            }
            for decision in decisions {
                assert!(!decision.reason.is_empty(), "every order has a reason");
                let appointed = match &decision.order {
                    Order::Appoint { ministry, .. } => Some(*ministry),
                    _ => None,
                };
                self.give(decision.order);
                if let Some(ministry) = appointed {
                    self.serve(ministry);
                }
            }
        }
        panic!("decisions never come to an end: {:?}", self.plan());
    }

    /// Makes the appointed member serve and its clerks follow.
    fn serve(&mut self, ministry: MinistryId) {
        let entry = self.government.ministries()[&ministry].clone();
        for member in &entry.members {
            let serving = (Some(*member) == entry.minister).then_some(entry.epoch);
            let report = group(ministry, 5, 10, serving, entry.epoch);
            let last = self.last_reports.get(member).and_then(|last| last.report.as_ref());
            let mut groups = last.map(|last| last.groups.clone()).unwrap_or_default();
            groups.retain(|other| other.group != report.group);
            groups.push(report);
            self.answer(member.0[0], groups);
        }
        self.vacancies.remove(&ministry);
    }
}

impl LastReport {
    fn report_mut(&mut self) -> Option<&mut NodeReport> {
        self.report.as_mut().map(std::sync::Arc::make_mut)
    }
}

/// Returns the checkup of a node whose store has all that any process in these tests has synced.
fn intact_store() -> LastCheckup {
    let asked = BTreeSet::from_iter((0..1000).map(Incarnation));
    let processes = asked.iter().map(|process| (*process, 0)).collect();
    let checkup = Checkup {
        incarnation: Incarnation(1),
        health: Default::default(),
        history: StoreHistory { processes, ..Default::default() },
        state_bytes: Default::default(),
        load: Default::default(),
    };
    LastCheckup::Done { asked: asked.into(), checkup: checkup.into() }
}

fn report(i: u8, groups: Vec<GroupReport>) -> NodeReport {
    NodeReport {
        folder_level: Default::default(),
        node: node(i),
        incarnation: Incarnation(1),
        cluster_applied: LogIndex(0),
        unreached: BTreeMap::new(),
        load: None,
        groups,
        disk: DiskReport::default(),
        storage: StorageReport::default(),
    }
}

fn group(
    ministry: MinistryId,
    term: u64,
    index: u64,
    serving: Option<Epoch>,
    reign: Epoch,
) -> GroupReport {
    GroupReport {
        group: GroupId(ministry.0),
        last_log: LogPosition { term: Term(term), leader: node(0), index: LogIndex(index) },
        applied: LogIndex(index),
        term: Term(term),
        serving,
        standing: false,
        leader: serving.map(|_| LeaderReport {
            quorum_silence: Some(Duration::from_millis(50)),
            oldest_change: Duration::from_millis(5),
            lagging: BTreeMap::new(),
            silent_learners: BTreeMap::new(),
        }),
        reign,
        initialised: true,
        voters: BTreeSet::new(),
        changing: false,
        ranges_known: 2,
        ranges_left: 2,
        leader_silence: Duration::ZERO,
        objects: 1,
        digest: None,
        learners: BTreeSet::new(),
        unfinished: Default::default(),
    }
}

fn appointments(decisions: &[Decision]) -> Vec<(MinistryId, NodeId)> {
    decisions
        .iter()
        .filter_map(|decision| match &decision.order {
            Order::Appoint { ministry, minister, .. } => Some((*ministry, *minister)),
            _ => None,
        })
        .collect()
}

#[test]
fn five_nodes_become_a_governed_cluster_and_then_nothing_is_due() {
    let mut world = World::new(5);
    world.settle();
    assert_eq!(world.government.electors().len(), 5);
    let root = &world.government.ministries()[&MinistryId::ROOT];
    assert_eq!(root.condition, MinistryCondition::Governed);
    assert!(!root.members.contains(&node(0)), "idle nodes come before the president");
    assert_eq!(world.government.ownership().owner(InodeId::ROOT), Some(MinistryId::ROOT));
    assert!(world.government.pgs().groups.iter().all(|group| group.members.len() == 3));
}

#[test]
fn the_founder_is_an_elector_from_the_beginning_or_there_are_none_yet() {
    let mut world = World::new(3);
    let founder = world.last_reports.remove(&node(0)).expect("it answers itself");
    let electors = |world: &World| {
        world.plan().into_iter().find_map(|decision| match decision.order {
            Order::SetElectors { electors } => Some(electors),
            _ => None,
        })
    };
    assert_eq!(electors(&world), None);
    world.last_reports.insert(node(0), founder);
    assert!(electors(&world).is_some_and(|electors| electors.contains(&node(0))));
}

#[test]
fn nothing_is_laid_out_before_the_announced_nodes_answer() {
    let mut world = World::new(5);
    world.silence(4, Duration::from_secs(1));
    let made = |decision: &Decision| {
        matches!(decision.order, Order::CreateMinistry { .. } | Order::SetPlacement { .. })
    };
    assert!(!world.plan().iter().any(made));
    world.silence(4, Duration::ZERO);
    assert!(world.plan().iter().any(made));
}

#[test]
fn the_successor_is_the_member_with_the_last_entry_whatever_is_known_to_be_committed() {
    let mut world = World::new(5);
    world.settle();
    let root = world.government.ministries()[&MinistryId::ROOT].clone();
    let minister = root.minister.expect("governed");
    let clerks: Vec<NodeId> = root.members.iter().copied().filter(|m| *m != minister).collect();
    world.silence(minister.0[0], SUSPECT_AFTER * 2);
    // The first clerk has applied more. The second one has an entry of a later term.
    world.answer(clerks[0].0[0], vec![group(MinistryId::ROOT, 5, 900, None, root.epoch)]);
    world.answer(clerks[1].0[0], vec![group(MinistryId::ROOT, 6, 20, None, root.epoch)]);
    assert_eq!(appointments(&world.plan()), [(MinistryId::ROOT, clerks[1])]);
}

#[test]
fn an_appointment_says_why_the_other_members_were_not_chosen() {
    let (mut world, minister, [ahead, behind], _) = World::governed();
    let report = world.last_reports.get_mut(&node(ahead)).and_then(|last| last.report_mut());
    report.unwrap().groups[0].last_log.index.0 += 1;
    world.silence(minister, SUSPECT_AFTER);
    let appointment =
        world.plan().into_iter().find(|one| matches!(one.order, Order::Appoint { .. }));
    let reason = appointment.unwrap().reason;
    for (member, words) in
        [(ahead, "can win"), (behind, "lacks log entries"), (minister, "does not answer")]
    {
        assert!(reason.contains(&format!("{} {words}", node(member).short())), "{reason}");
    }
}

#[test]
fn without_a_majority_nobody_is_appointed_and_the_ministry_is_down_with_the_reason() {
    let mut world = World::new(5);
    world.settle();
    let root = world.government.ministries()[&MinistryId::ROOT].clone();
    for member in &root.members[..2] {
        world.silence(member.0[0], SUSPECT_AFTER * 2);
    }
    world.unserved(Duration::from_secs(10));
    let last = root.members[2];
    world.answer(last.0[0], vec![group(MinistryId::ROOT, 5, 10, None, root.epoch)]);
    let decisions = world.plan();
    assert!(appointments(&decisions).is_empty());
    let down = decisions.iter().find_map(|decision| match &decision.order {
        Order::SetMinistryCondition { condition: MinistryCondition::Down(why), .. } => Some(why),
        _ => None,
    });
    let why = down.expect("the ministry is down");
    assert!(why.contains(&root.members[0].short()), "{why}");
    for decision in decisions {
        world.give(decision.order);
    }
    world.unserved(Duration::from_secs(20));
    let again: Vec<_> = world.plan();
    let repeated = |d: &Decision| matches!(d.order, Order::SetMinistryCondition { .. });
    assert!(!again.iter().any(repeated), "said once");
}

#[test]
fn a_restarted_minister_is_appointed_anew_and_a_slow_one_is_left_alone() {
    let mut world = World::new(5);
    world.settle();
    let root = world.government.ministries()[&MinistryId::ROOT].clone();
    let minister = root.minister.expect("governed");
    // It was appointed recently and its reign has not begun: it gets more time.
    world.answer(minister.0[0], vec![group(MinistryId::ROOT, 5, 10, None, Epoch(0))]);
    world.unserved(SUSPECT_AFTER);
    assert!(appointments(&world.plan()).is_empty());
    // Its reign had begun and is over.
    world.answer(minister.0[0], vec![group(MinistryId::ROOT, 5, 10, None, root.epoch)]);
    assert_eq!(appointments(&world.plan()), [(MinistryId::ROOT, minister)]);
}

#[test]
fn an_appointed_member_that_cannot_win_any_more_is_replaced_at_once() {
    let (mut world, former, [appointed, gone], epoch) = World::governed();
    let (ministry, minister) = (MinistryId::ROOT, node(appointed));
    world.give(Order::Appoint { ministry, minister, succeeds: epoch });
    world.silence(gone, SUSPECT_AFTER);
    world.unserved(SUSPECT_AFTER);
    let mut longer = group(ministry, 5, 11, Some(epoch), epoch);
    world.answer(former, vec![longer.clone()]);
    assert_eq!(appointments(&world.plan()), [], "the leader hands over");
    (longer.serving, longer.leader) = (None, None);
    world.answer(former, vec![longer.clone()]);
    assert_eq!(appointments(&world.plan()), [(ministry, node(former))]);
    longer.last_log.leader = minister;
    world.answer(former, vec![longer]);
    assert_eq!(appointments(&world.plan()), [], "it has won since its report");
}

#[test]
fn a_node_that_falls_silent_is_written_down_and_stays_an_elector() {
    let mut world = World::new(5);
    world.settle();
    world.silence(4, Duration::from_secs(10));
    world.settle();
    let condition = world.government.nodes().find(|(id, _, _)| *id == node(4)).map(|n| n.2);
    assert_eq!(condition, Some(NodeCondition::Down));
    assert!(world.government.electors().contains(&node(4)));
}

#[test]
fn a_new_ministry_takes_idle_nodes_first_and_distinct_racks() {
    let mut world = World::new(6);
    world.settle();
    let first = world.government.ministries()[&MinistryId::ROOT].members.clone();
    let view = View {
        in_office: Duration::MAX,
        recovery: Default::default(),
        now: Default::default(),
        confirmed_now: None,
        me: node(0),
        government: &world.government,
        last_reports: &world.last_reports,
        doubts: &world.doubts,
        vacancies: &world.vacancies,
    };
    let second = placement::choose_members(&view).expect("enough nodes");
    assert!(second.iter().all(|member| !first.contains(member)), "{first:?} {second:?}");
    let racks: std::collections::BTreeSet<_> =
        second.iter().map(|member| member.0[0] % 3).collect();
    assert_eq!(racks.len(), 3);
}

/// Returns the report of a minister that leads without effect.
fn in_vain(epoch: Epoch, index: u64, leader: LeaderReport) -> Vec<GroupReport> {
    let report = group(MinistryId::ROOT, 5, index, Some(epoch), epoch);
    vec![GroupReport { leader: Some(leader), ..report }]
}

#[test]
fn a_minister_that_leads_in_vain_is_replaced_although_it_answers_and_has_the_longest_log() {
    let lost_quorum = LeaderReport {
        quorum_silence: Some(Duration::from_secs(2)),
        oldest_change: Duration::ZERO,
        lagging: BTreeMap::new(),
        silent_learners: BTreeMap::new(),
    };
    let hanging_disk = LeaderReport {
        quorum_silence: Some(Duration::from_millis(80)),
        oldest_change: Duration::from_secs(6),
        lagging: BTreeMap::new(),
        silent_learners: BTreeMap::new(),
    };
    for leader in [lost_quorum, hanging_disk] {
        let (mut world, minister, clerks, epoch) = World::governed();
        world.answer(minister, in_vain(epoch, 99, leader.clone()));
        world.unserved(SUSPECT_AFTER / 2);
        assert!(appointments(&world.plan()).is_empty(), "it may be over at the next answer");
        world.unserved(SUSPECT_AFTER);
        let appointed = appointments(&world.plan());
        assert!(clerks.iter().any(|clerk| appointed == [(MinistryId::ROOT, node(*clerk))]));
        // With one clerk down, the other cannot win. The minister stays.
        world.silence(clerks[0], Duration::from_secs(10));
        world.unserved(Duration::from_secs(10));
        let decisions = world.plan();
        assert!(appointments(&decisions).is_empty());
        let down = |decision: &Decision| {
            let order = &decision.order;
            matches!(
                order,
                Order::SetMinistryCondition { condition: MinistryCondition::Down(_), .. }
            )
        };
        assert!(decisions.iter().any(down), "{decisions:?}");
    }
}

#[test]
fn who_was_appointed_in_vain_comes_after_the_others_that_can_win() {
    let (mut world, minister, clerks, epoch) = World::governed();
    // The minister was restarted with the longest log, and cannot win.
    world.answer(minister, vec![group(MinistryId::ROOT, 5, 99, None, Epoch(0))]);
    world.answer(clerks[0], vec![group(MinistryId::ROOT, 5, 20, None, epoch)]);
    world.answer(clerks[1], vec![group(MinistryId::ROOT, 5, 10, None, epoch)]);
    world.unserved(Duration::from_secs(2));
    assert!(appointments(&world.plan()).is_empty(), "it is given time");
    world.unserved(Duration::from_secs(3));
    assert_eq!(appointments(&world.plan()), [(MinistryId::ROOT, node(clerks[0]))]);
    // The other clerk would lose, because a majority has later entries. So it is skipped.
    let vacancy = world.vacancies.get_mut(&MinistryId::ROOT).expect("it is not served");
    vacancy.failed = BTreeMap::from([(node(minister), 1), (node(clerks[0]), 2)]);
    let entry = world.government.ministries()[&MinistryId::ROOT].clone();
    world.give(Order::Appoint {
        ministry: MinistryId::ROOT,
        minister: node(clerks[0]),
        succeeds: entry.epoch,
    });
    world.unserved(Duration::from_secs(3));
    assert_eq!(appointments(&world.plan()), [(MinistryId::ROOT, node(minister))]);
}

#[test]
fn an_appointed_member_gets_more_time_after_all_have_failed() {
    for (failures, seconds) in [(3, 3), (4, 6), (5, 12), (500, 12)] {
        let (mut world, minister, _, _) = World::governed();
        world.answer(minister, vec![group(MinistryId::ROOT, 5, 99, None, Epoch(0))]);
        for (waited, expected) in [(seconds - 1, 0), (seconds, 1)] {
            let failed = BTreeMap::from([(node(minister), failures)]);
            world.vacancies.insert(
                MinistryId::ROOT,
                Vacancy { unserved: Duration::from_secs(waited), failed },
            );
            assert_eq!(
                appointments(&world.plan()).len(),
                expected,
                "{failures} failures, {waited} s"
            );
        }
    }
}

#[test]
fn a_short_silence_of_a_majority_is_not_written_down() {
    let (mut world, minister, clerks, _) = World::governed();
    world.silence(minister, SUSPECT_AFTER);
    world.silence(clerks[0], SUSPECT_AFTER);
    world.unserved(Duration::from_secs(1));
    let recorded =
        |decision: &Decision| matches!(decision.order, Order::SetMinistryCondition { .. });
    assert!(!world.plan().iter().any(recorded));
}

#[test]
fn appointments_in_vain_are_counted_until_the_ministry_is_served() {
    let (mut world, minister, clerks, epoch) = World::governed();
    let mut vacancies = Vacancies::default();
    let mut update = |world: &World, seconds| {
        let now = Duration::from_secs(seconds);
        vacancies.update(&world.government, &world.last_reports, now).remove(&MinistryId::ROOT)
    };
    assert_eq!(update(&world, 1), None);
    world.silence(minister, SUSPECT_AFTER);
    assert_eq!(update(&world, 2), Some(Vacancy::default()));
    let appoint = |minister: u8, succeeds| Order::Appoint {
        ministry: MinistryId::ROOT,
        minister: node(minister),
        succeeds,
    };
    world.give(appoint(clerks[0], epoch));
    let failed = BTreeMap::from([(node(minister), 1)]);
    assert_eq!(
        update(&world, 3),
        Some(Vacancy { unserved: Duration::ZERO, failed: failed.clone() })
    );
    assert_eq!(update(&world, 5), Some(Vacancy { unserved: Duration::from_secs(2), failed }));
    world.serve(MinistryId::ROOT);
    assert_eq!(update(&world, 6), None);
}

/// Runs rounds of polls to these nodes, each answered at once.
fn answered_rounds(last_reports: &FailureDetector, now: &mut Instant, nodes: &[u8], count: usize) {
    for _ in 0..count {
        *now += HEARTBEAT_INTERVAL;
        let asked = last_reports.begin_round(*now, nodes.iter().copied().map(node));
        for i in nodes {
            last_reports.record(asked, report(*i, Vec::new()));
        }
    }
}

#[test]
fn a_predecessor_whose_polls_have_stopped_has_one_round_to_answer() {
    let is_suspected = |polled_ago, answers| {
        let (detector, mut now) = (FailureDetector::default(), Instant::now());
        detector.polled_by(node(1), now);
        now += polled_ago;
        detector.begin_presidency(now);
        let asked = detector.begin_round(now, [1, 2].into_iter().map(node));
        if answers {
            detector.record(asked, report(1, Vec::new()));
        }
        let snapshot = detector.snapshot(now + HEARTBEAT_INTERVAL);
        assert!(snapshot[&node(2)].silence < SUSPECT_AFTER);
        snapshot[&node(1)].silence >= SUSPECT_AFTER
    };
    assert!(is_suspected(SUSPECT_AFTER, false));
    assert!(!is_suspected(SUSPECT_AFTER, true));
    assert!(!is_suspected(HEARTBEAT_INTERVAL, false));
}

#[test]
fn a_president_that_stood_still_blames_nobody() {
    let (last_reports, mut now) = (FailureDetector::default(), Instant::now());
    answered_rounds(&last_reports, &mut now, &[1, 2], 10);
    // Polled, then paused before the replies were read.
    now += HEARTBEAT_INTERVAL;
    let asked = last_reports.begin_round(now, [1, 2].into_iter().map(node));
    now += Duration::from_secs(60);
    let answer = |i: u8| last_reports.snapshot(now)[&node(i)].answers();
    assert!(answer(1) && answer(2));
    last_reports.begin_round(now, [1, 2].into_iter().map(node));
    assert!(answer(1) && answer(2));
    // One had replied; the other has failed.
    last_reports.record(asked, report(1, Vec::new()));
    now += HEARTBEAT_INTERVAL;
    last_reports.begin_round(now, [1, 2].into_iter().map(node));
    let snapshot = last_reports.snapshot(now);
    assert!(snapshot[&node(1)].answers());
    assert!(!snapshot[&node(2)].answers());
}

#[test]
fn a_node_that_was_not_asked_is_not_silent() {
    let (last_reports, mut now) = (FailureDetector::default(), Instant::now());
    answered_rounds(&last_reports, &mut now, &[0, 1], 100);
    assert!(!last_reports.snapshot(now).contains_key(&node(2)));
    now += HEARTBEAT_INTERVAL;
    last_reports.begin_round(now, [0, 1, 2].into_iter().map(node));
    assert_eq!(last_reports.snapshot(now)[&node(2)].silence, Duration::ZERO);
}

#[test]
fn a_node_that_has_just_registered_is_not_written_down_as_silent() {
    let mut world = World::new(5);
    world.settle();
    let (_, profile, _) = world.government.nodes().next().expect("a node");
    let profile = profile.clone();
    world.give(Order::Register { node: node(9), profile });
    assert_eq!(world.plan(), []);
}

/// Returns the groups as (master, in-sync members).
fn groups(world: &World) -> Vec<(u8, Vec<u8>)> {
    let groups = world.government.pgs().groups.iter();
    let number = |node: &NodeId| node.0[0];
    groups.map(|g| (number(&g.master), g.in_sync.keys().map(number).collect())).collect()
}

impl World {
    fn restart(&mut self, i: u8, incarnation: u64) {
        let report = self.last_reports.get_mut(&node(i)).and_then(|last| last.report_mut());
        report.expect("a node of this world").incarnation = Incarnation(incarnation);
    }

    /// Lets each master offer the member in all groups without it.
    fn offer(&mut self, i: u8, incarnation: u64, is_withdrawn: bool) {
        for (pg, group) in self.government.pgs().groups.iter().enumerate() {
            if group.members.contains(&node(i)) && !group.in_sync.contains_key(&node(i)) {
                let (pg, epoch) = (PgId(pg as u32), group.epoch);
                let incarnation = Incarnation(incarnation);
                let offer = Offer { pg, epoch, node: node(i), incarnation, is_withdrawn };
                let master = self.last_reports.get_mut(&group.master).expect("it answers");
                let report = master.report_mut().expect("it answers");
                report.storage.offers.push(offer);
            }
        }
    }

    fn forget_offers(&mut self) {
        let reports = self.last_reports.values_mut().filter_map(|last| last.report_mut());
        reports.for_each(|report| report.storage.offers.clear());
    }
}

#[test]
fn a_replacement_is_given_up_only_if_the_joining_node_does_not_answer() {
    let (mut world, minister, [leaving, clerk], epoch) = World::governed();
    let mut report = group(MinistryId::ROOT, 5, 10, Some(epoch), epoch);
    report.voters = [minister, leaving, clerk].map(node).into();
    world.answer(minister, vec![report]);
    let replacement = |world: &World| world.government.ministries()[&MinistryId::ROOT].replacement;
    let drain = |world: &mut World, node, draining| {
        world.give(Order::SetNodeDraining { node, draining });
        super::plan::ministry_members::plan(&world.view())
            .into_iter()
            .for_each(|due| world.give(due.order));
    };
    drain(&mut world, node(leaving), true);
    let begun = replacement(&world).expect("it is drained");
    drain(&mut world, node(leaving), false);
    drain(&mut world, begun.joining, true);
    assert_eq!(replacement(&world), Some(begun), "the voters may have changed since the report");
    world.silence(begun.joining.0[0], SUSPECT_AFTER);
    drain(&mut world, begun.joining, true);
    assert_eq!(replacement(&world), None);
}

#[test]
fn a_replacement_that_the_minister_has_begun_is_ordered_again() {
    let (mut world, minister, [gone, clerk], epoch) = World::governed();
    let joining = (0..5).find(|i| ![minister, gone, clerk].contains(i)).expect("five nodes");
    // The order that gave the replacement up has crossed the request to the minister.
    let mut joint = group(MinistryId::ROOT, 5, 11, Some(epoch), epoch);
    (joint.voters, joint.changing) = ([minister, gone, clerk, joining].map(node).into(), true);
    world.answer(minister, vec![joint]);
    world.silence(gone, SUSPECT_AFTER);
    world.settle();
    let replacement = world.government.ministries()[&MinistryId::ROOT].replacement;
    assert_eq!(replacement.map(|of| (of.leaving, of.joining)), Some((node(gone), node(joining))));
}

impl World {
    /// Carries out all decisions. Masters bring new members up to date, and ministers change their
    /// voters, each between two rounds. Returns the number of rounds.
    fn work(&mut self) -> usize {
        for round in 0..500 {
            self.storage_works();
            self.members_change();
            let decisions = self.plan();
            if decisions.is_empty() {
                return round;
            }
            for decision in decisions {
                let appointed = match &decision.order {
                    Order::Appoint { ministry, .. } => Some(*ministry),
                    _ => None,
                };
                self.give(decision.order);
                appointed.into_iter().for_each(|ministry| self.serve(ministry));
            }
        }
        panic!("decisions never come to an end: {:?}", self.plan());
    }

    fn storage_works(&mut self) {
        let groups = self.government.pgs().groups.clone();
        let newest = groups.iter().map(|group| group.epoch).max().unwrap_or_default();
        let answering: Vec<NodeId> = self
            .last_reports
            .iter()
            .filter(|(_, last)| last.answers())
            .map(|(id, _)| *id)
            .collect();
        for id in &answering {
            let lacking = groups.iter().enumerate().filter(|(_, group)| group.master == *id);
            let offers = lacking.flat_map(|(pg, group)| {
                let members = group.members.iter().filter(|node| answering.contains(node));
                let joining = members.filter(|node| !group.in_sync.contains_key(node));
                joining.map(move |node| Offer {
                    pg: PgId(pg as u32),
                    epoch: group.epoch,
                    node: *node,
                    incarnation: Incarnation(1),
                    is_withdrawn: false,
                })
            });
            let offers = offers.collect();
            let last = self.last_reports.get_mut(id).expect("it answers");
            let report = last.report_mut().expect("it answers");
            report.storage = StorageReport { offers, epoch: newest, ..StorageReport::default() };
        }
    }

    fn members_change(&mut self) {
        for (id, ministry) in self.government.ministries().clone() {
            let last = ministry.minister.and_then(|node| self.last_reports.get_mut(&node));
            let Some(last) = last.filter(|last| last.answers()) else { continue };
            let groups = last.report_mut().into_iter().flat_map(|report| &mut report.groups);
            for report in groups.filter(|report| report.group == id.group()) {
                report.voters = ministry.wanted_members();
            }
        }
    }

    fn has_role(&self, i: u8) -> bool {
        let government = &self.government;
        government.electors().contains(&node(i))
            || government.ministries().values().any(|known| known.members.contains(&node(i)))
            || government.pgs().groups.iter().any(|group| group.members.contains(&node(i)))
    }
}

#[test]
fn a_node_that_is_gone_for_good_is_replaced_everywhere() {
    let (mut world, minister, clerks, _) = World::governed();
    world.work();
    world.silence(clerks[0], SUSPECT_AFTER);
    world.work();
    assert!(world.has_role(clerks[0]), "it may come back");
    world.silence(clerks[0], RecoverySettings::default().move_data_after.get());
    world.work();
    assert!(world.government.electors().contains(&node(clerks[0])), "all others are electors too");
    world.give(Order::SetNodeDraining { node: node(clerks[0]), draining: true });
    world.work();
    assert!(!world.has_role(clerks[0]));
    assert!(world.government.pgs().groups.iter().all(|group| group.members.len() == 3));
    assert!(world.government.pgs().groups.iter().all(PlacementGroup::is_whole));
    let root = &world.government.ministries()[&MinistryId::ROOT];
    assert_eq!((root.members.len(), root.minister), (3, Some(node(minister))));
}

#[test]
fn a_drained_node_loses_all_roles_and_can_be_removed() {
    let (mut world, minister, ..) = World::governed();
    world.work();
    let before: BTreeMap<u8, bool> = (0..5).map(|i| (i, world.has_role(i))).collect();
    assert_eq!(before, (0..5).map(|i| (i, true)).collect());
    world.give(Order::RemoveNode { node: node(minister) });
    world.give(Order::SetNodeDraining { node: node(minister), draining: true });
    world.work();
    assert!(!world.has_role(minister));
    assert_eq!(world.government.electors().len(), 3, "an odd number of the four others");
    world.give(Order::RemoveNode { node: node(minister) });
    assert!(world.government.nodes().all(|(id, ..)| id != node(minister)));
}

#[test]
fn a_new_node_gets_its_share_a_few_groups_at_a_time() {
    let (mut world, ..) = World::governed();
    world.work();
    let profile = world.government.nodes().next().expect("a node").1.clone();
    world.give(Order::Register { node: node(5), profile });
    world.answer(5, Vec::new());
    let before = world.government.pgs().groups.clone();
    let rounds = world.work();
    let groups = &world.government.pgs().groups;
    let received = groups.iter().filter(|group| group.members.contains(&node(5))).count();
    assert!((20..45).contains(&received), "half of 64 groups are expected: {received}");
    assert!(rounds >= received, "{received} groups in {rounds} rounds");
    for (old, new) in before.iter().zip(groups) {
        let left = old.members.iter().filter(|node| !new.members.contains(node)).count();
        assert!(left <= 1, "only the new node's groups move");
    }
}

#[test]
fn a_small_cluster_keeps_the_data_of_a_drained_node() {
    let mut world = World::new(3);
    world.settle();
    world.work();
    world.give(Order::SetNodeDraining { node: node(2), draining: true });
    world.work();
    assert!(world.has_role(2), "no other node can take them");
    assert!(world.government.pgs().groups.iter().all(PlacementGroup::is_whole));
}

/// What the orders make of a group of three whose master does not reach these other members.
fn after_a_rift(away: &[usize], unreached: &[usize]) -> (bool, Vec<usize>) {
    let (mut world, ..) = World::governed();
    let group = world.government.pgs().groups[0].clone();
    let slaves: Vec<NodeId> = group.slaves().collect();
    for slave in away {
        world.restart(slaves[*slave].0[0], 99);
    }
    if !away.is_empty() {
        world.plan().into_iter().for_each(|decision| world.give(decision.order));
    }
    let master = world.last_reports.get_mut(&group.master).and_then(|last| last.report_mut());
    let silent = unreached.iter().map(|slave| slaves[*slave]).collect();
    master.expect("it answers").storage.silent = silent;
    world.plan().into_iter().for_each(|decision| world.give(decision.order));
    let after = &world.government.pgs().groups[0];
    let is_in_sync = |slave: &usize| after.in_sync.contains_key(&slaves[*slave]);
    (after.in_sync.contains_key(&group.master), (0..2).filter(is_in_sync).collect())
}

#[test]
fn the_node_that_reaches_fewer_others_leaves_the_in_sync_set() {
    assert_eq!(after_a_rift(&[], &[0]), (true, vec![1]));
    assert_eq!(after_a_rift(&[], &[0, 1]), (false, vec![0, 1]), "the master is cut off");
    assert_eq!(after_a_rift(&[0], &[1]), (true, vec![]), "slave 0 can join the master");
    assert_eq!(after_a_rift(&[0], &[0, 1]), (false, vec![1]), "slave 0 can join slave 1");
}
