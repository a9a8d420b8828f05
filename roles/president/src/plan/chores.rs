//! Orders the routine work that ministers ask for: it places the subdirectories of spread directories, lets renamed files
//! follow their names, and tidies the ownership map.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ministry_roles_government::{Government, NewMigration, Order};
use ministry_types::balance::{Chore, Holder, Mode, Rule, SpreadKind, bucket_of};
use ministry_types::migration::{Migration, MigrationKind, MigrationOptions};
use ministry_types::{InodeId, MinistryId};
use tokio::time::Instant;

use super::{migration_room, placement};
use crate::observe::view::{Decision, View, is_served};

/// Shortest time between two chores of one ministry. Each makes its clients send their journals.
const PAUSE: Duration = Duration::from_millis(200);
/// Time after which work is ordered again. A minister asks for it a while after it is done, and for ever if it cannot be.
const RETRY_AFTER: Duration = Duration::from_secs(20);
/// The label of the chore by which files follow their names.
const RENAMED_FILES: &str = "renamed files";

/// What an order was about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    /// Any chore of this source.
    Source(MinistryId),
    /// A subdirectory or file in a source.
    Root(MinistryId, InodeId),
    /// The border between a source and a target.
    Border(MinistryId, MinistryId),
}

/// The chores of one presidency.
#[derive(Debug, Default)]
pub(crate) struct Chores {
    resting_until: BTreeMap<Subject, Instant>,
    /// Rotates the chores of each ministry, so that none starves.
    turns: BTreeMap<MinistryId, usize>,
}

impl Chores {
    /// Returns the orders that are due.
    pub fn plan(&mut self, view: &View<'_>, now: Instant) -> Vec<Decision> {
        let (government, mut taken, mut decisions) = (view.government, BTreeSet::new(), Vec::new());
        self.resting_until.retain(|_, until| now < *until);
        self.turns.retain(|id, _| government.ministries().contains_key(id));
        for &source in government.ministries().keys() {
            let Some(chores) =
                view.details(source).map(|of| &of.chores).filter(|of| !of.is_empty())
            else {
                continue;
            };
            let is_free = |id| !taken.contains(&id) && is_ready(view, id);
            if self.resting_until.contains_key(&Subject::Source(source)) || !is_free(source) {
                continue;
            }
            let turn = self.turns.get(&source).map_or(0, |turn| turn % chores.len());
            let in_turn = chores[turn..].iter().chain(&chores[..turn]);
            let mut possible = in_turn.filter_map(|chore| self.decide(view, source, chore));
            let Some(decision) =
                possible.find(|it| migration(it).is_none_or(|new| is_free(new.target)))
            else {
                continue;
            };
            self.turns.insert(source, turn + 1);
            self.resting_until.insert(Subject::Source(source), now + PAUSE);
            if let Some(NewMigration { target, roots, .. }) = migration(&decision) {
                taken.extend([source, *target]);
                let border = roots.is_empty().then_some(Subject::Border(source, *target));
                let subjects = roots.iter().map(|root| Subject::Root(source, *root)).chain(border);
                self.resting_until.extend(subjects.map(|it| (it, now + RETRY_AFTER)));
            }
            decisions.push(decision);
        }
        decisions
    }

    /// Returns the order for a chore, unless it is outdated or cannot begin now.
    fn decide(&self, view: &View<'_>, source: MinistryId, chore: &Chore) -> Option<Decision> {
        let government = view.government;
        match *chore {
            Chore::Place { directory, holder, ref roots } => {
                self.place(view, source, directory, holder, roots)
            }
            Chore::Tidy(target)
                if self.resting_until.contains_key(&Subject::Border(source, target)) =>
            {
                None
            }
            Chore::Tidy(target) => {
                begin(view, a_move(source, target, Vec::new(), "unused inode numbers".to_owned()))
            }
            Chore::Follow { target, ref files } => {
                let files = self.due(view, source, files);
                let is_allowed = [source, target].iter().all(|id| is_balanced(view, *id));
                (is_allowed && !files.is_empty()).then_some(())?;
                begin(view, a_move(source, target, files, RENAMED_FILES.to_owned()))
            }
            Chore::Forget(directory) => {
                let path = government.spreads().all().get(&directory)?.path.clone();
                let (order, reason) = (
                    Order::Spread { directory, path, ministries: None },
                    "it was removed".to_owned(),
                );
                (government.ownership().owner(directory) == Some(source))
                    .then_some(Decision { order, reason })
            }
        }
    }

    /// Returns those of these inodes that are still at the source, and were not just ordered to move.
    fn due(&self, view: &View<'_>, source: MinistryId, roots: &[InodeId]) -> Vec<InodeId> {
        let is_due = |root: &InodeId| {
            view.government.ownership().owner(*root) == Some(source)
                && !self.resting_until.contains_key(&Subject::Root(source, *root))
        };
        roots.iter().copied().filter(is_due).collect()
    }

    fn place(
        &self,
        view: &View<'_>,
        source: MinistryId,
        directory: InodeId,
        holder: Holder,
        roots: &[InodeId],
    ) -> Option<Decision> {
        let government = view.government;
        let (spread, owner) =
            (government.spreads().all().get(&directory)?, government.ownership().owner(directory)?);
        let is_allowed = |id| spread.kind == SpreadKind::Manual || is_balanced(view, id);
        let mut roots = self.due(view, source, roots);
        roots.retain(|root| spread.holder(bucket_of(*root), owner) == holder);
        if roots.is_empty() || !is_allowed(source) {
            return None;
        }
        let path = children_label(&spread.path);
        if let Holder::Ministry(target) = holder {
            return begin(view, a_move(source, target, roots, path)).filter(|_| is_allowed(target));
        }
        let (kind, members) =
            (MigrationKind::Split, placement::members_for_split(view, source).ok()?);
        let split = NewMigration {
            kind,
            members,
            ..a_move(source, government.next_ministry(), roots, path)
        };
        government
            .check_migration(&split)
            .and(migration_room::check(view.last_reports, &split.members))
            .ok()?;
        let reason = format!("an operator has spread {}", spread.path);
        Some(Decision { order: Order::CreateHolder { directory, holder, split }, reason })
    }
}

/// Returns whether a migration is a chore that moves no directories, and so no load.
pub(crate) fn is_upkeep(government: &Government, migration: &Migration) -> bool {
    government.is_chore(migration)
        && (migration.roots.is_empty() || migration.path == RENAMED_FILES)
}

/// Names some subdirectories of a directory.
pub(crate) fn children_label(path: &str) -> String {
    format!("{}/*", path.trim_end_matches('/'))
}

/// Returns whether the operator lets inodes leave and enter a ministry without a command.
fn is_balanced(view: &View<'_>, id: MinistryId) -> bool {
    let state = view.government.balance();
    state.settings.mode == Mode::On && !state.is_pinned(id, Rule::Split)
}

/// Returns whether a ministry could work on a batch at once, or is yet to be made.
fn is_ready(view: &View<'_>, id: MinistryId) -> bool {
    view.government.ministries().get(&id).is_none_or(|it| is_served(view.last_reports, id, it))
        && view.government.migration_of(id).is_none()
        && view.government.diverged(id).is_none()
}

fn migration(decision: &Decision) -> Option<&NewMigration> {
    match &decision.order {
        Order::BeginChore(new) | Order::CreateHolder { split: new, .. } => Some(new),
        _ => None,
    }
}

fn a_move(
    source: MinistryId,
    target: MinistryId,
    roots: Vec<InodeId>,
    path: String,
) -> NewMigration {
    let (kind, options) = (MigrationKind::Move, MigrationOptions::default());
    NewMigration { kind, source, target, members: Vec::new(), roots, path, options }
}

fn begin(view: &View<'_>, new: NewMigration) -> Option<Decision> {
    let receivers = migration_room::holders(view.government, new.target);
    view.government
        .check_chore(&new)
        .and(migration_room::check(view.last_reports, &receivers))
        .ok()?;
    Some(Decision { order: Order::BeginChore(new), reason: String::new() })
}
