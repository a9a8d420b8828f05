//! The names that a stash uses or leaves alone.

use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use glob::Pattern;
use ministry_types::text::with_infix;

use crate::entry::{as_bytes, as_path};

pub const STATE: &str = ".ministry-stash";
pub const INDEX: &str = ".ministry-stash/index";
/// Local copies are built here.
pub const DRAFTS: &str = ".ministry-stash/drafts";
/// Without this file, the base is from release 0.2.0.
pub const PLAIN_MODES: &str = ".ministry-stash/modes-are-plain";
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

/// Returns whether a name belongs to Ministry's commands or to the file system.
pub fn is_reserved(path: &Path) -> bool {
    RESERVED.iter().any(|start| name_of(path).starts_with(start.as_bytes()))
        || path == Path::new("lost+found")
}

/// Returns the repository of git that has this path, and the names below it.
fn in_git(path: &Path) -> Option<(&Path, Vec<&[u8]>)> {
    let repository = path.ancestors().skip(1).filter(|at| name_of(at).ends_with(b".git")).last()?;
    let below = path.strip_prefix(repository).ok()?;
    Some((repository, below.iter().map(|name| as_bytes(name.as_ref())).collect()))
}

/// Returns its repository, if git removes this file by itself when it has packed it.
pub fn loose_in_git(path: &Path) -> Option<&Path> {
    let (repository, names) = in_git(path)?;
    let is_loose = match names[..] {
        [.., b"objects", fan, _] => fan.len() == 2,
        _ => names.contains(&&b"refs"[..]),
    };
    is_loose.then_some(repository)
}

/// Returns its repository, if git moves the content of other files into this path.
pub fn pack_in_git(path: &Path) -> Option<&Path> {
    let (repository, names) = in_git(path)?;
    let is_pack = matches!(
        names[..],
        [.., b"objects", b"pack"] | [.., b"objects", b"pack", _] | [.., b"packed-refs"]
    );
    is_pack.then_some(repository)
}
