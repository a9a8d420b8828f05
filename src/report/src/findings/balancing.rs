//! Judges migrations, transactions, removals of trees and the load. They are a part of normal
//! operation, so they make the cluster unhealthy only when they hold programs up.

use std::time::Duration;

use ministry_types::MinistryId;
use ministry_types::balance::{BalanceDetails, percent};
use ministry_types::limits::OWNERSHIP_INTERVALS_MAX;
use ministry_types::migration::MigrationKind;
use ministry_wire::admin::Status;
use ministry_wire::node::TransactionLockReport;

use super::{Finding, Findings, Urgency};
use crate::load::minister_report;
use crate::migrations::running;
use crate::text::counted;

/// Age from which a frozen batch or a transaction lock is reported. A failover takes less.
const STUCK_AFTER: Duration = Duration::from_secs(10);
/// Intervals from which the balancer splits no more, as for the alert.
const NEARLY_FULL: usize = OWNERSHIP_INTERVALS_MAX / 2;

/// Returns whether a ministry is the new target of a split. No program needs it yet.
pub(super) fn is_empty_target(status: &Status, ministry: MinistryId) -> bool {
    let mut splits = status.migrations.iter().filter(|it| it.kind == MigrationKind::Split);
    splits.any(|split| split.target == ministry && split.moved == 0)
}

pub(super) fn of_migrations(status: &Status, found: &mut Findings) {
    for migration in status.migrations.iter().map(running) {
        match status.president {
            Some(_) => found.add(
                Urgency::Notice,
                format!("the {} is under way: {}", migration.title(), migration.progress()),
                "Programs go on, with short pauses. A mount that does not answer delays it.",
                Some("ministryctl ministries --watch".to_owned()),
            ),
            None => found.add(
                Urgency::Act,
                format!("the {} waits for a president, and a batch may be frozen", migration.title()),
                "Start the electors that are down. Until then, calls on the files of that batch wait.",
                None,
            ),
        }
    }
    let intervals = status.map.ownership.intervals().len();
    if intervals >= NEARLY_FULL {
        found.add(
            Urgency::Notice,
            format!("the ownership map is filling up: {intervals} of {OWNERSHIP_INTERVALS_MAX} intervals"),
            "Balancing splits nothing, and splits by hand may stay incomplete. Merge ministries that have little to do.",
            Some("ministryctl ministries".to_owned()),
        );
    }
}

pub(super) fn of_waits(details: &BalanceDetails, found: &mut Findings) {
    for (source, what) in &details.waits {
        found.add(
            Urgency::Notice,
            format!("the migration from ministry {source} waits for {what}"),
            "Programs go on. Repair what it waits for, or cancel it.",
            Some(format!("ministryctl ministry cancel {source}")),
        );
    }
}

pub(super) fn of_unfinished_work(status: &Status, found: &mut Findings) {
    for &ministry in status.map.ministries.keys() {
        let Some(report) = minister_report(status, ministry) else { continue };
        let work = &report.unfinished;
        if let Some(age) = work.frozen.filter(|age| *age >= STUCK_AFTER) {
            of_frozen_batch(status, ministry, age, found);
        }
        let old_lock = work.lock.as_ref().filter(|lock| lock.age >= STUCK_AFTER);
        found.0.extend(old_lock.map(|lock| of_lock(ministry, lock)));
        if work.detached > 0 {
            let directories = counted(work.detached, "removed directory", "removed directories");
            let text = format!("ministry {ministry} is emptying {directories}");
            found.add(Urgency::Notice, text, "Wait. The space is freed in the background.", None);
        }
    }
}

fn of_frozen_batch(status: &Status, ministry: MinistryId, age: Duration, found: &mut Findings) {
    let migration = status.migrations.iter().find(|it| [it.source, it.target].contains(&ministry));
    let of = migration
        .map_or("an ended migration".to_owned(), |it| format!("the {}", running(it).title()));
    found.add(
        Urgency::Act,
        format!("ministry {ministry}: a batch of {of} has been frozen for {} s", age.as_secs()),
        "Calls on its files wait. Check that the minister reaches the president and the other minister.",
        migration.map(|_| format!("ministryctl ministry cancel {ministry}")),
    );
}

fn of_lock(ministry: MinistryId, lock: &TransactionLockReport) -> Finding {
    let (coordinator, seconds) = (lock.coordinator, lock.age.as_secs());
    let what = if lock.inodes.is_empty() { "the rename mutex" } else { "locks" };
    Finding {
        urgency: Urgency::Act,
        text: format!(
            "a transaction of ministry {coordinator} has held {what} in ministry {ministry} for {seconds} s"
        ),
        next: format!(
            "Programs wait for it. Start the members of ministry {coordinator} that are down, or repair the network between the ministers."
        ),
        command: Some("ministryctl ministries".to_owned()),
        effect: None,
        inodes: lock.inodes.clone(),
    }
}

pub(super) fn of_load(status: &Status, found: &mut Findings) {
    let command = || Some("ministryctl balance".to_owned());
    for one in &status.balance.unrelieved {
        let (node, utilization) = (one.node.short(), percent(one.utilization));
        let text = format!("node {node} is overloaded at {utilization}, and gets no relief now");
        found.add(Urgency::Notice, text, &format!("The reason: {}.", one.reason), command());
    }
    for advice in &status.balance.advice {
        let next = "Do it by hand, or switch balancing on.";
        found.add(Urgency::Notice, format!("balancing advises: {}", advice.text), next, command());
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::InodeId;
    use ministry_types::balance::Unrelieved;
    use ministry_types::government::MinistryCondition;

    use super::*;
    use crate::sample::{id, sample, split};
    use crate::status::{doctor, status, stuck_inodes};

    /// A cluster without a fault, at the beginning of a split.
    fn splitting() -> Status {
        let mut state = sample(4);
        state.map.nodes.remove(&id(4));
        state.map.ministries.get_mut(&MinistryId(2)).unwrap().condition =
            MinistryCondition::Forming("its members start".into());
        state.migrations = vec![split()];
        state.migrations[0].moved = 0;
        state
    }

    #[test]
    fn a_cluster_that_migrates_and_removes_trees_under_load_is_healthy() {
        let mut state = splitting();
        let work = &mut state.reports[0].report.groups[0].unfinished;
        (work.frozen, work.detached) = (Some(STUCK_AFTER / 2), 3);
        state.balance.unrelieved =
            vec![Unrelieved { node: id(1), utilization: 930, reason: "one directory".into() }];
        assert_eq!(status(&state).problems, [""; 0]);
        let told = format!("{:?}", doctor(&state, &[].into(), Vec::new()));
        for text in [
            "split of /home from ministry 1 to 2",
            "3 removed directories",
            "93 %",
            "one directory",
        ] {
            assert!(told.contains(text), "{text}: {told}");
        }
        state.migrations[0].moved = 1;
        assert!(!status(&state).healthy, "programs need the target now");
    }

    #[test]
    fn old_batches_and_locks_need_a_person_and_are_named_by_path() {
        let mut state = splitting();
        let work = &mut state.reports[0].report.groups[0].unfinished;
        let inodes = vec![InodeId(7), InodeId(8)];
        work.frozen = Some(STUCK_AFTER);
        work.lock =
            Some(TransactionLockReport { age: STUCK_AFTER, coordinator: MinistryId(2), inodes });
        assert_eq!(stuck_inodes(&state), [7, 8].map(InodeId));
        let found = doctor(&state, &[(InodeId(7), "/a".to_owned())].into(), Vec::new()).findings;
        assert_eq!([&found[0].urgency, &found[1].urgency], ["act"; 2]);
        assert!(
            found[0].text.contains("/home from ministry 1 to 2 has been frozen for 10 s"),
            "{found:?}"
        );
        assert_eq!(found[1].paths, ["/a", "inode 8"]);

        (state.president, state.reports) = (None, Vec::new());
        assert!(status(&state).problems.concat().contains("a batch may be frozen"));
    }
}
