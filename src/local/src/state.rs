//! The state folder of a local cluster: where its parts are.

use std::fs::{self, File, TryLockError};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use ministry_mount::place;
use ministry_types::text::{PathText, quoted};

use crate::daemon::Daemon;
use crate::{sudo_user, variable};

/// What a cluster has in the folder, which may hold other files too. The mark comes first, so that no half of a cluster starts.
pub const PARTS: [&str; 10] = [
    "created",
    "spool",
    "nodes",
    "admin",
    "client",
    "client.new",
    "prometheus",
    "run",
    "log",
    "owner-pending",
];

/// The folder, which need not exist.
#[derive(Debug)]
pub struct State {
    pub folder: PathBuf,
    is_default: bool,
}

/// Returns an absolute path without symbolic links. Its end need not exist, and a mount there is not accessed.
pub fn resolve(path: &Path) -> anyhow::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    match (place::resolve(&path), path.parent()) {
        (Err(error), Some(parent)) if error.kind() == io::ErrorKind::NotFound => {
            let parent = resolve(parent)?;
            Ok(match path.file_name() {
                // Behind a `..`, names can exist again.
                Some(name) => place::resolve(&parent.join(name)).unwrap_or(parent.join(name)),
                None => parent.parent().unwrap_or(&parent).to_owned(),
            })
        }
        (found, _) => {
            Ok(found.with_context(|| format!("cannot use {}", path.text()))?.components().collect())
        }
    }
}

impl State {
    pub fn new(given: Option<&Path>) -> anyhow::Result<State> {
        let home =
            variable("XDG_STATE_HOME").or_else(|| Some(variable("HOME")?.join(".local/state")));
        let folder = given.map(Path::to_owned).or(home.map(|home| home.join("ministry-local")));
        let folder = resolve(&folder.context("set HOME, or give --state")?)?;
        Ok(State { folder, is_default: given.is_none() && sudo_user().is_none() })
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.join(name)
    }

    pub fn has(&self, name: &str) -> bool {
        self.path(name).symlink_metadata().is_ok()
    }

    pub fn node(&self, number: u16) -> Daemon {
        self.daemon(&format!("node-{number}"), &format!("nodes/{number}"))
    }

    pub fn prometheus(&self) -> Daemon {
        self.daemon("prometheus", "prometheus/data")
    }

    fn daemon(&self, name: &str, data: &str) -> Daemon {
        let (pid_file, log) =
            (self.path(&format!("run/{name}.pid")), self.path(&format!("log/{name}.log")));
        Daemon { pid_file, log, data: self.path(data) }
    }

    /// Returns the nodes that run, whatever the settings say.
    pub fn running_nodes(&self) -> Vec<Daemon> {
        let number = |entry: fs::DirEntry| entry.file_name().to_str()?.parse().ok();
        let numbers =
            fs::read_dir(self.path("nodes")).into_iter().flatten().flatten().filter_map(number);
        numbers.map(|number| self.node(number)).filter(Daemon::is_running).collect()
    }

    /// Fails if a node runs that [`State::running_nodes`] does not know, because its folder was moved or its id is lost.
    pub fn ensure_unused(&self) -> anyhow::Result<()> {
        for node in fs::read_dir(self.path("nodes")).into_iter().flatten().flatten() {
            if let Ok(Err(TryLockError::WouldBlock)) =
                File::open(node.path().join("lock")).map(|lock| lock.try_lock())
            {
                bail!("an unknown process still uses {}: end that ministryd", node.path().text());
            }
        }
        Ok(())
    }

    /// Allows one `up` or `down` at a time, until the result is dropped.
    pub fn lock(&self) -> anyhow::Result<File> {
        let shown = self.folder.text();
        let open = |()| File::options().create(true).append(true).open(self.path("lock"));
        let file = fs::create_dir_all(&self.folder).and_then(open);
        let file = file.with_context(|| format!("cannot write in {shown} (see --state)"))?;
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => {
                bail!("another 'up' or 'down' is at work in {shown}: wait for it")
            }
            locked => Ok(locked.map(|()| file)?),
        }
    }

    pub fn remove(&self, names: &[&str]) -> anyhow::Result<()> {
        for path in names.iter().filter(|name| self.has(name)).map(|name| self.path(name)) {
            let removed =
                if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed.with_context(|| format!("cannot remove {}", path.text()))?;
        }
        Ok(())
    }

    /// Returns the words that make `ministryctl` stop this cluster.
    pub fn down(&self) -> String {
        match self.is_default {
            true => "local down".to_owned(),
            false => format!("local down --state {}", quoted(&self.folder.text())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_can_lead_through_a_missing_folder() {
        assert_eq!(
            resolve("/proc/missing/../new/end".as_ref()).unwrap(),
            Path::new("/proc/new/end")
        );
    }
}
