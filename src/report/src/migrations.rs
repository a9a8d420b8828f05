//! Converts answers about migrations into the structures of [`crate::schema`].

use ministry_types::migration::{Migration, MigrationKind, Remainder};
use ministry_types::routing::{EndedMigration, MigrationEnd};
use ministry_wire::admin::{MigrationGoal, MigrationPreview, MigrationRequest, Status};

use crate::schema::{MigrationOut, MigrationState, PreviewOut, StayedOut};
use crate::text::time;

fn word(kind: MigrationKind) -> String {
    let word = match kind {
        MigrationKind::Split => "split",
        MigrationKind::Move => "move",
        MigrationKind::Merge => "merge",
    };
    word.to_owned()
}

/// All migrations that are under way.
pub fn all(status: &Status) -> Vec<MigrationOut> {
    status.migrations.iter().map(running).collect()
}

/// A migration that is under way.
pub fn running(migration: &Migration) -> MigrationOut {
    MigrationOut {
        migration: migration.id.0,
        kind: word(migration.kind),
        source: migration.source.0,
        target: migration.target.0,
        path: migration.path.clone(),
        began: time(migration.began),
        state: MigrationState::Running,
        moved_inodes: migration.moved,
        left_inodes: migration.left,
        stayed: None,
    }
}

/// A migration that has ended. `paths` are those of its [`Remainder::examples`].
pub fn ended(
    EndedMigration { migration, end, .. }: &EndedMigration,
    paths: Vec<String>,
) -> MigrationOut {
    // A finished merge has kept its source, and a split without inodes has lost its target.
    let can_be_done = match migration.kind {
        MigrationKind::Split => migration.moved > 0,
        MigrationKind::Move => true,
        MigrationKind::Merge => false,
    };
    let (state, stayed) = match end {
        MigrationEnd::Cancelled => (MigrationState::Cancelled, None),
        MigrationEnd::Merged => (MigrationState::Done, None),
        MigrationEnd::Finished(rest) if *rest == Remainder::default() && can_be_done => {
            (MigrationState::Done, None)
        }
        &MigrationEnd::Finished(Remainder { in_use, large_directories, is_map_full, .. }) => {
            let stayed = StayedOut { in_use, large_directories, map_full: is_map_full, paths };
            (MigrationState::Incomplete, Some(stayed))
        }
    };
    MigrationOut { state, stayed, left_inodes: 0, ..running(migration) }
}

/// `--dry-run`.
pub fn preview(request: &MigrationRequest, preview: &MigrationPreview) -> PreviewOut {
    let kind = match request.goal {
        MigrationGoal::Split { .. } => MigrationKind::Split,
        MigrationGoal::Move { .. } => MigrationKind::Move,
        MigrationGoal::Merge { .. } => MigrationKind::Merge,
    };
    PreviewOut {
        kind: word(kind),
        source: preview.source.0,
        target: (kind != MigrationKind::Split).then_some(preview.target.0),
        members: preview.members.iter().map(ToString::to_string).collect(),
        path: request.path.clone(),
        inodes: preview.survey.inodes,
        intervals: preview.survey.intervals,
        large_directories: preview.survey.large_directories,
        partial: preview.survey.is_partial,
    }
}
