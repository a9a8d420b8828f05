//! A mount of another FUSE file system.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use ministry_tests::process::{Process, Spawner};
use ministry_tests::{sandbox, wait};

/// Unmounted when dropped.
pub struct Fuse {
    pub path: PathBuf,
    pub process: Process,
}

impl Fuse {
    /// Runs a command that takes the mount point as its last argument and stays in the foreground.
    pub fn start(spawner: &Spawner, mut command: Command, path: &Path) -> Fuse {
        std::fs::create_dir_all(path).expect("a mount point");
        command.arg(path);
        let process = spawner.start(command, &path.with_extension("log"));
        let mut fuse = Fuse { path: path.to_owned(), process };
        wait::until_true(Duration::from_secs(30), "the mount is there", || {
            assert_runs(&mut fuse.process);
            sandbox::mounted_kind(path).is_some_and(|kind| kind.starts_with("fuse"))
        });
        fuse
    }
}

/// Panics with the log of a process that has ended.
pub fn assert_runs(process: &mut Process) {
    if let Some(status) = process.ended() {
        panic!("{status}\n{}", std::fs::read_to_string(process.log()).unwrap_or_default());
    }
}

impl Drop for Fuse {
    fn drop(&mut self) {
        sandbox::detach(&self.path);
        // If it were killed, its servers would wait for the end of its session.
        self.process.wait(Duration::from_secs(5));
    }
}
