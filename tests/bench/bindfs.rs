//! `bindfs`: a folder shown through FUSE without further work, as a lower bound for a mount.
//!
//! It handles several requests in parallel. Unmounted when dropped.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ministry_tests::process::{Process, Spawner};
use ministry_tests::{sandbox, wait};

/// Whether the kernel caches names and attributes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Caches {
    /// As on a mount of Ministry.
    Off,
    /// The default of bindfs: for a second, also if they have changed.
    On,
}

/// A running bindfs.
pub struct Bindfs {
    path: PathBuf,
    process: Process,
}

impl Bindfs {
    /// Mounts the folder `below` at `path`.
    pub fn start(spawner: &Spawner, below: &Path, path: &Path, caches: Caches) -> Bindfs {
        std::fs::create_dir_all(path).expect("a mount point");
        let mut command = Command::new("bindfs");
        command.args(["-f", "--multithreaded"]);
        if caches == Caches::Off {
            command.args(["-o", "attr_timeout=0,entry_timeout=0,negative_timeout=0"]);
        }
        command.arg(below).arg(path);
        let log = path.with_extension("log");
        let mut process = spawner.start(command, &log);
        wait::until_true(Duration::from_secs(10), "bindfs is there", || {
            assert!(process.ended().is_none(), "bindfs ended, see {log:?}");
            sandbox::mounted_kind(path).is_some_and(|kind| kind.starts_with("fuse"))
        });
        Bindfs { path: path.to_owned(), process }
    }

    /// Returns the mount point.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for Bindfs {
    fn drop(&mut self) {
        self.process.kill();
        sandbox::detach(&self.path);
    }
}
