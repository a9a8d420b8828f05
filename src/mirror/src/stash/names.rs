//! The names that a stash uses or leaves alone.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use glob::{MatchOptions, Pattern};
use ministry_types::text::with_infix;

use crate::entry::{as_bytes, as_path};

pub const STATE: &str = ".ministry-stash";
pub const INDEX: &str = ".ministry-stash/index";
/// Local copies are built here.
pub const DRAFTS: &str = ".ministry-stash/drafts";
pub const KEPT: &str = ".ministry-stash/kept";

/// The beginnings of the state folders and temporary files of Ministry's commands.
const RESERVED: [&str; 4] = [STATE, ".ministry-mirror", ".ministry-edit-", ".ministry-restore-"];
const HOST_LETTERS_MAX: usize = 32;

fn name_of(path: &Path) -> &[u8] {
    as_bytes(path.file_name().unwrap_or_default().as_ref())
}

/// Returns how the temporary names of a stash begin.
pub fn temporary_prefix(id: u64) -> String {
    format!("{STATE}-{id:016x}-")
}

pub fn is_temporary_of(id: u64, path: &Path) -> bool {
    name_of(path).starts_with(temporary_prefix(id).as_bytes())
}

/// Returns a path for the conflict copy of an object. Numbers begin at 1.
pub fn conflict_copy(path: &Path, host: &str, date: &str, number: u32) -> PathBuf {
    let host =
        host.chars().take_while(|letter| letter.is_ascii_alphanumeric() || "-_".contains(*letter));
    let host = String::from_iter(host.take(HOST_LETTERS_MAX));
    let number = if number > 1 { format!("-{number}") } else { String::new() };
    path.with_file_name(as_path(&with_infix(
        name_of(path),
        &format!(".conflict-{host}-{date}{number}"),
    )))
}

/// If this is a conflict copy, returns the path of its original, unless that name was shortened.
pub fn conflict_origin(path: &Path) -> Option<PathBuf> {
    static INFIX: LazyLock<Pattern> = LazyLock::new(|| {
        Pattern::new("conflict-*-[0-9][0-9][0-9][0-9]-[0-9][0-9]-[0-9][0-9]*").expect("it is valid")
    });
    let is_infix = |part: &[u8]| str::from_utf8(part).is_ok_and(|part| INFIX.matches(part));
    let parts = || name_of(path).split(|byte| *byte == b'.');
    let rest = || Vec::from_iter(parts().filter(|part| !is_infix(part))).join(&b'.');
    parts().skip(1).any(is_infix).then(|| path.with_file_name(as_path(&rest())))
}

/// Patterns for paths that do not sync. One with a `/` before its end is a path from the top, and any other is a name.
#[derive(Debug, Clone, Default)]
pub struct Excludes(Vec<Pattern>);

impl Excludes {
    /// Reads one pattern from each line. Empty lines, and those that begin with `#`, are left out.
    pub fn parse(text: &str) -> Result<Excludes, String> {
        let lines = text.trim_start_matches('\u{feff}').split(['\n', '\r']).map(str::trim);
        let pattern = |line: &str| {
            let path = match line.trim_end_matches('/') {
                _ if line.starts_with('!') => {
                    return Err(format!("'{line}': patterns cannot be negated"));
                }
                _ if line.contains('\0') => {
                    return Err("patterns must be written in UTF-8".to_owned());
                }
                path if path.contains('/') => {
                    path.trim_start_matches("./").trim_start_matches('/').to_owned()
                }
                name => format!("**/{name}"),
            };
            Pattern::new(&path).map_err(|error| format!("'{line}' is no pattern: {}", error.msg))
        };
        lines
            .filter(|line| !line.is_empty() && !line.starts_with('#'))
            .map(pattern)
            .collect::<Result<_, _>>()
            .map(Excludes)
    }

    /// Returns whether the rename of a directory could take a path below it out of a pattern.
    pub(super) fn would_uncover(&self, old: &Path, new: &Path) -> bool {
        self.0.iter().map(Pattern::as_str).any(|text| {
            let mut starts = text.match_indices('/').flat_map(|(at, _)| Pattern::new(&text[..at]));
            starts.any(|start| {
                start.matches(&old.to_string_lossy()) && !start.matches(&new.to_string_lossy())
            })
        })
    }

    /// Returns whether a path is left alone, although its directory syncs.
    pub(super) fn ignores(&self, path: &Path) -> bool {
        let options = MatchOptions { require_literal_separator: true, ..MatchOptions::new() };
        RESERVED.iter().any(|start| name_of(path).starts_with(start.as_bytes()))
            || path == Path::new("lost+found")
            || self.0.iter().any(|pattern| pattern.matches_with(&path.to_string_lossy(), options))
    }
}
