//! Directories in different ministries, so that changes of names are transactions.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The roots of the ministries beside the first.
pub const HOMES: [&str; 3] = ["one", "two", "three"];
/// The directories with which a sequence begins.
pub const FOLDERS: [&str; 3] = ["a", "b", "a/c"];
/// The files with which it begins.
pub const FILES: [&str; 3] = ["b/d", "a/e", "d"];

/// Fills the folder of a sequence, on either side. Each object is moved there from another
/// ministry, which keeps its inode.
pub fn fill(top: &Path, folder: &str, sequence: u64) {
    for (name, home) in FOLDERS.iter().chain(&FILES).zip(HOMES.iter().cycle()) {
        fs::create_dir_all(top.join(home)).expect("a folder");
        let new = top.join(home).join(sequence.to_string());
        let made = if FILES.contains(name) { fs::write(&new, name) } else { fs::create_dir(&new) };
        made.expect("a new name");
        fs::set_permissions(&new, Permissions::from_mode(0o777)).expect("our object");
        fs::rename(new, top.join(folder).join(name)).expect("a rename within the pool");
    }
}
