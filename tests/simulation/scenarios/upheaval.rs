//! Takes a directory through a failover, a split, another failover and a merge, while programs use it.

use std::time::Duration;

use ministry_types::{InodeId, MinistryId};
use ministry_wire::admin::MigrationGoal;
use tokio::time::sleep;

use super::governed;
use super::programs::{RECOVERS, Signal, kill, operate};
use crate::run::Run;
use crate::trace;

/// Longest pause before a stage, in milliseconds.
const PAUSE_MAX: u64 = 200;
/// Migrations until one takes the directory itself. A transaction can hold it back.
const ATTEMPTS: usize = 5;

/// What has just happened.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    Failover,
    Split,
    SecondFailover,
    /// Files that are in use may have stayed.
    Merge,
}

/// Passes all stages. All ministers serve afterwards.
pub fn pass(run: &mut Run, directory: InodeId) -> bool {
    pass_with(run, directory, |_, _| true)
}

/// Calls `after` at the end of each stage.
pub fn pass_with(
    run: &mut Run,
    directory: InodeId,
    mut after: impl FnMut(&mut Run, Stage) -> bool,
) -> bool {
    let home = owner(run, directory);
    [Stage::Failover, Stage::Split, Stage::SecondFailover, Stage::Merge].into_iter().all(|stage| {
        let (source, pause) = (owner(run, directory), run.draw(0..PAUSE_MAX));
        let goal = match stage {
            Stage::Failover | Stage::SecondFailover => None,
            Stage::Split => {
                Some(MigrationGoal::Split { roots: vec![directory], nodes: Vec::new() })
            }
            Stage::Merge => Some(MigrationGoal::Merge { source, target: Some(home) }),
        };
        run.steps(pause)
            && match goal {
                Some(goal) => migrate(run, directory, &goal),
                None => kill(run, Some(source)),
            }
            && run.until("all ministers serve", RECOVERS, |run| {
                governed(run) == run.map().ministries.len()
            })
            && after(run, stage)
    })
}

fn owner(run: &Run, directory: InodeId) -> MinistryId {
    run.map().ownership.owner(directory).expect("the directory exists")
}

fn migrate(run: &mut Run, directory: InodeId, goal: &MigrationGoal) -> bool {
    let source = owner(run, directory);
    for _ in 0..ATTEMPTS {
        let (has_ended, inodes) = (Signal::default(), 1 << run.draw(4..7));
        let (goal, signal, shared) = (goal.clone(), has_ended.clone(), run.shared.clone());
        operate(run, move |operator| async move {
            let routing = || shared.with(|history| history.routing.clone());
            let id = loop {
                let begun = operator.begin_migration(goal.clone(), inodes).await;
                match begun.as_ref().or(routing().migrations.get(&source)).map(|of| of.id) {
                    Some(id) => break id,
                    None => sleep(Duration::from_millis(PAUSE_MAX)).await,
                }
            };
            while routing().version < id || routing().migrations.contains_key(&source) {
                sleep(Duration::from_millis(1)).await;
            }
            signal.set();
        });
        if !run.until("the migration ends", 2 * RECOVERS, |_| has_ended.is_set()) {
            return false;
        }
        if owner(run, directory) != source {
            return true;
        }
    }
    trace::breach(format_args!("directory {directory} does not leave ministry {source}"));
    false
}
