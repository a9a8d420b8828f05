//! The environment of a test: its own mount namespace and folder.
//!
//! Mounts in the namespace end with its last process, so that a killed test leaves no dead mount.
//! The next test removes folders of killed tests. Users other than root have no namespace, so it also removes their mounts.

use std::ffi::CString;
use std::io;
use std::path::{Path, PathBuf};

use tempfile::TempDir;

use crate::needs;

/// Prefix of test folders; the process id follows.
const PREFIX: &str = "ministry-test-";

thread_local! {
    static ENTERED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// Moves this thread and its children into a new mount namespace. Needs root.
pub fn enter_mount_namespace() {
    needs::root();
    if ENTERED.replace(true) {
        return;
    }
    // SAFETY: no memory is involved; threads may have different mount namespaces.
    let unshared = unsafe { libc::unshare(libc::CLONE_NEWNS) };
    assert_eq!(unshared, 0, "tests that mount run as root: {}", io::Error::last_os_error());
    let none = CString::new("none").expect("no zero byte");
    let root = CString::new("/").expect("no zero byte");
    // Unmounts outside propagate into the namespace, but no mounts propagate out of it.
    // SAFETY: all pointers are to C strings that live through the call, or null where allowed.
    let private = unsafe {
        libc::mount(
            none.as_ptr(),
            root.as_ptr(),
            std::ptr::null(),
            libc::MS_REC | libc::MS_SLAVE,
            std::ptr::null(),
        )
    };
    assert_eq!(private, 0, "mount propagation: {}", io::Error::last_os_error());
    // Copies of the mounts of other tests would keep those busy.
    for (path, kind) in mounts() {
        if kind == "fuse.ministry" {
            detach(&path);
        }
    }
}

/// Gives the test an empty `/run` and `/var/log`, where mounts and mount(8) keep their files.
pub fn cover_system_folders() {
    enter_mount_namespace();
    for folder in ["/run", "/var/log"] {
        small_disk(Path::new(folder), 64 << 20);
    }
}

/// Returns the mount points with their file system types.
pub fn mounts() -> Vec<(PathBuf, String)> {
    let table = std::fs::read_to_string("/proc/thread-self/mountinfo").expect("/proc is there");
    table.lines().filter_map(mount_of).collect()
}

fn mount_of(line: &str) -> Option<(PathBuf, String)> {
    let (place, kind) = line.split_once(" - ")?;
    let path = place.split(' ').nth(4)?.replace("\\040", " ");
    Some((PathBuf::from(path), kind.split(' ').next()?.to_owned()))
}

/// Returns the type of the file system mounted at `path`, if any.
pub fn mounted_kind(path: &Path) -> Option<String> {
    mounts().into_iter().rev().find(|(at, _)| at == path).map(|(_, kind)| kind)
}

/// Mounts a tmpfs of this size on a new folder.
pub fn small_disk(path: &Path, bytes: u64) {
    needs::root();
    std::fs::create_dir_all(path).expect("a folder");
    let place = CString::new(path.as_os_str().as_encoded_bytes()).expect("no zero byte in a path");
    let kind = CString::new("tmpfs").expect("no zero byte");
    let size = CString::new(format!("size={bytes}")).expect("no zero byte");
    // SAFETY: all pointers are to C strings that live through the call.
    let mounted = unsafe {
        libc::mount(kind.as_ptr(), place.as_ptr(), kind.as_ptr(), 0, size.as_ptr().cast())
    };
    assert_eq!(mounted, 0, "tmpfs at {path:?}: {}", io::Error::last_os_error());
}

/// Detaches a mount, whatever its state.
pub fn detach(path: &Path) {
    if !needs::is_root() {
        return drop(std::process::Command::new("fusermount3").arg("-uzq").arg(path).status());
    }
    let path = CString::new(path.as_os_str().as_encoded_bytes()).expect("no zero byte in a path");
    // SAFETY: a C string that lives through the call.
    unsafe { libc::umount2(path.as_ptr(), libc::MNT_DETACH) };
}

/// Creates a folder for a test. Removed with its content when dropped.
pub fn folder() -> TempDir {
    sweep();
    tempfile::Builder::new()
        .prefix(&format!("{PREFIX}{}-", std::process::id()))
        .tempdir()
        .expect("a temporary folder can be made")
}

/// Removes the folders of test processes that no longer exist.
fn sweep() {
    let Ok(entries) = std::fs::read_dir(std::env::temp_dir()) else {
        return;
    };
    for entry in entries.flatten() {
        let name = entry.file_name();
        let process = name
            .to_str()
            .and_then(|name| name.strip_prefix(PREFIX))
            .and_then(|rest| rest.split('-').next())
            .and_then(|number| number.parse::<u32>().ok());
        if let Some(process) = process
            && !Path::new("/proc").join(process.to_string()).exists()
        {
            let left = mounts().into_iter().filter(|(path, _)| path.starts_with(entry.path()));
            left.for_each(|(path, _)| detach(&path));
            let _ = std::fs::remove_dir_all(entry.path());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_the_kernels_table() {
        let line = "45 27 0:42 / /mnt/a\\040b rw,nosuid - fuse.ministry ministry rw,user_id=0";
        let (path, kind) = mount_of(line).unwrap();
        assert_eq!(path, Path::new("/mnt/a b"));
        assert_eq!(kind, "fuse.ministry");
    }

    #[test]
    fn the_folder_of_a_dead_test_is_swept() {
        // No process can have this id: the largest is 4,194,304.
        let left = std::env::temp_dir().join(format!("{PREFIX}99999999-x"));
        std::fs::create_dir_all(left.join("sub")).unwrap();
        let mine = folder();
        assert!(!left.exists());
        assert!(mine.path().exists());
    }
}
