//! Lock files that show whether a mount is being served, one for each mount.
//!
//! The process that serves a mount holds the lock from before it reports "mounted" until it exits
//! for any reason. So `ministryctl umount` can wait until the last write has reached the servers
//! and the sessions are closed. Unlike a process id, a lock is never reused. The file holds the
//! [`Outcome`].
//!
//! If the lock folder is not usable, the mount works without the lock and `umount` does not wait.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use ministry_admin::credentials::{home, home_of};
use ministry_types::text::PathText;
use rustix::fs::{FlockOperation, flock};
use tokio::time::{Instant, sleep};

use crate::outcome::Outcome;

const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The lock of a served mount, held by the process that serves it.
#[derive(Debug)]
pub struct Presence {
    path: PathBuf,
    locked: File,
}

/// Returns the folder for lock files. Where possible, it is one that is emptied at boot.
fn folder() -> Option<PathBuf> {
    if rustix::process::geteuid().is_root() {
        return Some(PathBuf::from("/run/ministry"));
    }
    let variable = |name| std::env::var_os(name).filter(|folder| !folder.is_empty());
    let run = variable("XDG_RUNTIME_DIR").map(PathBuf::from);
    let home = || home().map(|home| home.join(".local/state"));
    Some(run.or_else(home)?.join("ministry"))
}

/// Returns the path of the lock file of the mount with this device number.
pub fn path_of(device: &str) -> Option<PathBuf> {
    folder().map(|folder| lock_in(&folder, device))
}

/// Creates the folder of a lock file or a socket. The first mount after a boot finds none.
pub fn make_folder_of(path: &Path) -> std::io::Result<()> {
    let make = |folder| std::fs::DirBuilder::new().recursive(true).mode(0o755).create(folder);
    path.parent().map_or(Ok(()), make)
}

fn lock_in(folder: &Path, device: &str) -> PathBuf {
    folder.join(format!("mount-{device}"))
}

/// Returns the usual results of [`folder`] for an ordinary user, whose environment is not known.
fn folders_of(user: u32) -> impl Iterator<Item = PathBuf> {
    let state = home_of(user).map(|home| home.join(".local/state/ministry"));
    state.into_iter().chain([format!("/run/user/{user}/ministry").into()])
}

impl Presence {
    /// Creates and locks the lock file of the mount with this device number.
    pub fn announce(device: &str) -> Option<Presence> {
        Presence::at(path_of(device)?)
    }

    /// Leaves the outcome for `umount`.
    pub fn record(&self, outcome: Outcome) {
        if let Err(error) = self.locked.write_all_at(&[outcome as u8], 0) {
            tracing::warn!(%error, path = %self.path.text(), "cannot write to the mount's lock");
        }
    }

    fn at(path: PathBuf) -> Option<Presence> {
        // The previous mount with this number may hold its lock until its sessions are closed.
        let _ = std::fs::remove_file(&path);
        let taken = make_folder_of(&path)
            .and_then(|()| OpenOptions::new().create(true).truncate(false).write(true).open(&path))
            .and_then(|file| {
                flock(&file, FlockOperation::NonBlockingLockExclusive)?;
                Ok(file)
            });
        match taken {
            Ok(locked) => {
                let presence = Presence { path, locked };
                presence.record(Outcome::Pending);
                Some(presence)
            }
            Err(error) => {
                tracing::warn!(%error, path = %path.text(), "cannot take the mount's lock");
                None
            }
        }
    }
}

impl Drop for Presence {
    fn drop(&mut self) {
        // Without a link, the path belongs to the next mount with this number.
        if self.locked.metadata().is_ok_and(|file| file.nlink() > 0) {
            // A waiting `umount` has the file open and sees the lock released.
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// Waits for the process of a mount to exit.
#[derive(Debug)]
pub struct Watch(Vec<File>);

impl Watch {
    /// Opens the lock file. Call it before unmounting: the device number can be reused later.
    /// `owner` made the mount, and may be another user than the one who unmounts.
    pub fn begin(device: &str, owner: Option<u32>) -> Watch {
        let others = owner.filter(|user| *user != 0).into_iter().flat_map(folders_of);
        Watch::at(others.chain(folder()).map(|folder| lock_in(&folder, device)))
    }

    fn at(paths: impl IntoIterator<Item = PathBuf>) -> Watch {
        let mut options = OpenOptions::new();
        // Another user may have put a link or a named pipe there.
        options.read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
        // Removing a mount whose process died earlier loses nothing more.
        Watch(
            paths.into_iter().filter_map(|path| options.open(path).ok()).filter(is_held).collect(),
        )
    }

    /// Waits until the process that served the mount has exited or found the cluster unreachable, or for the timeout.
    pub async fn outcome(self, timeout: Duration) -> Outcome {
        let deadline = Instant::now() + timeout;
        let is_awaited = |lock| is_held(lock) && outcome_in(lock) != Outcome::Unreachable;
        while self.0.iter().any(is_awaited) && Instant::now() < deadline {
            sleep(POLL_INTERVAL).await;
        }
        self.0.iter().map(outcome_in).find(|each| *each != Outcome::Sent).unwrap_or(Outcome::Sent)
    }
}

fn is_held(lock: &File) -> bool {
    flock(lock, FlockOperation::NonBlockingLockShared).is_err()
}

fn outcome_in(lock: &File) -> Outcome {
    let (runs, mut byte) = (is_held(lock), [0]);
    // The file is empty until the mount has recorded its first outcome.
    match lock
        .read_exact_at(&mut byte, 0)
        .map_or(Outcome::Pending, |()| Outcome::from_byte(byte[0]))
    {
        Outcome::Pending if !runs => Outcome::Died,
        outcome => outcome,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_end_of_a_mount_is_seen_when_its_process_lets_go() {
        let folder = tempfile::tempdir().unwrap();
        let path = lock_in(folder.path(), "0:50");
        for outcome in [Outcome::Sent, Outcome::Unreachable, Outcome::Lost, Outcome::Died] {
            let presence = Presence::at(path.clone()).unwrap();
            let still = Watch::at([path.clone()]).outcome(Duration::from_millis(30)).await;
            assert_eq!(still, Outcome::Pending, "it is being served");
            let watch = Watch::at([path.clone()]);
            if outcome != Outcome::Died {
                presence.record(outcome);
            }
            drop(presence);
            assert_eq!(watch.outcome(Duration::from_secs(5)).await, outcome);
        }
        assert_eq!(
            Watch::at([path]).outcome(Duration::ZERO).await,
            Outcome::Sent,
            "nobody knows of it"
        );
    }

    #[tokio::test]
    async fn a_mount_has_a_lock_although_the_previous_one_with_its_number_still_runs() {
        let folder = tempfile::tempdir().unwrap();
        let path = lock_in(folder.path(), "0:50");
        let previous = Presence::at(path.clone()).unwrap();
        let _next = Presence::at(path.clone()).unwrap();
        drop(previous);
        assert_eq!(Watch::at([path]).outcome(Duration::ZERO).await, Outcome::Pending);
    }
}
