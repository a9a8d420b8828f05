//! The text output about migrations.

use ministry_report::schema::{MigrationOut, MigrationState, PreviewOut, StayedOut};
use ministry_report::text::{counted, printable};
use ministry_types::text::quoted;

use super::{shorts, wrapped};

/// `--dry-run`.
pub fn preview(out: &PreviewOut) -> String {
    let target = match out.target {
        Some(target) => format!("ministry {target}"),
        None => format!("a new ministry on {}", shorts(&out.members)),
    };
    wrapped(&format!(
        "a {} of {} would move {}{} in {} from ministry {} to {target}",
        out.kind,
        out.path,
        if out.partial { "at least " } else { "" },
        counted(out.inodes, "inode", "inodes"),
        counted(out.intervals, "interval", "intervals"),
        out.source,
    ))
}

/// What has become of a migration, and what the operator can do about the rest.
pub fn outcome(out: &MigrationOut) -> String {
    let (title, moved) = (out.title(), counted(out.moved_inodes, "inode", "inodes"));
    let mut page = wrapped(&match out.state {
        MigrationState::Running => {
            format!("{title} has begun: 'ministryctl ministries --watch' follows it")
        }
        MigrationState::Done => format!("{title} is done: {moved} moved"),
        MigrationState::Incomplete => format!("{title} is incomplete: {moved} moved"),
        MigrationState::Cancelled if out.moved_inodes == 0 => {
            format!("{title} is cancelled: nothing moved")
        }
        MigrationState::Cancelled => {
            format!("{title} is cancelled: ministry {} keeps {moved}", out.target)
        }
    });
    if let Some(stayed) = &out.stayed {
        page += &rest(out, stayed);
    }
    page
}

fn rest(out: &MigrationOut, stayed: &StayedOut) -> String {
    let MigrationOut { source, target, .. } = out;
    let causes = [
        (stayed.in_use > 0, counted(stayed.in_use, "inode in use", "inodes in use")),
        (
            stayed.large_directories > 0,
            counted(stayed.large_directories, "large directory", "large directories"),
        ),
        (stayed.map_full, "what the ownership map has no room for".to_owned()),
    ];
    let causes = Vec::from_iter(causes.into_iter().filter(|it| it.0).map(|(_, text)| text));
    if causes.is_empty() {
        return String::new();
    }
    let mut page = wrapped(&format!("left in ministry {source}: {}", causes.join(", ")));
    page.extend(stayed.paths.iter().map(|path| format!("  {}\n", printable(path))));
    let path = quoted(&out.path);
    let command = match out.kind.as_str() {
        "merge" => format!("merge {source} --into {target}"),
        "split" if out.moved_inodes == 0 => format!("split --fs-path {path}"),
        _ => format!("move --fs-path {path} --from {source} --to {target}"),
    };
    page + &format!("to move the rest later: ministryctl ministry {command}\n")
}

#[cfg(test)]
mod tests {
    use ministry_report::{migrations, sample};
    use ministry_types::Timestamp;
    use ministry_types::migration::{Migration, Remainder};
    use ministry_types::routing::{EndedMigration, MigrationEnd};

    use super::*;

    #[test]
    fn what_stayed_is_named_with_a_command_that_is_safe_to_copy() {
        let ended = EndedMigration {
            migration: Migration { path: "/it's $(x)".into(), ..sample::split() },
            end: MigrationEnd::Finished(Remainder {
                in_use: 1,
                large_directories: 2,
                ..Remainder::default()
            }),
            time: Timestamp(0),
        };
        let page = outcome(&migrations::ended(&ended, vec!["/a\n\u{1b}[2J".into()]));
        assert!(page.contains("1 inode in use, 2 large directories\n  /a\\n\\x1b[2J\n"), "{page}");
        assert!(page.contains(r"move --fs-path '/it'\''s $(x)' --from 1 --to 2"), "{page}");
    }
}
