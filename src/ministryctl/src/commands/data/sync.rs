//! `ministryctl sync`: makes the changes of mounts on this machine durable.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Context;
use futures::future::join_all;
use ministry_admin::{Failure, Kind};
use ministry_fuse::mount_table::{self, MountEntry};
use ministry_types::text::{PathText, from_bytes, quoted};
use rustix::fs::makedev;
use tokio::sync::oneshot;

use crate::cli::Global;

/// Syncs the mount of a path, or all mounts that this user can access.
pub async fn run(global: &Global, path: Option<PathBuf>) -> Result<(), Failure> {
    let mut mounts = mount_table::read().context("cannot read the mount table")?;
    mounts.retain(MountEntry::is_ministry);
    let devices: BTreeSet<u64> = mounts.iter().map(|it| makedev(it.major, it.minor)).collect();
    let (user, mut seen) = (rustix::process::geteuid().as_raw(), BTreeSet::new());
    mounts.retain(|it| {
        (it.has_option("allow_other") || it.owner() == Some(user)) && seen.insert(it.device())
    });
    let paths = path
        .map_or_else(|| mounts.into_iter().map(|it| it.mount_point).collect(), |path| vec![path]);
    let syncs = paths.iter().map(async |path| {
        // Not a blocking task, for which the runtime would wait after the timeout.
        let ((done, result), own, devices) = (oneshot::channel(), path.clone(), devices.clone());
        std::thread::spawn(move || done.send(sync(&own, &devices)));
        let result = tokio::time::timeout(global.long_timeout(), result).await;
        let result = result.unwrap_or_else(|_| Ok(Err(io::ErrorKind::TimedOut.into())))?;
        result.map_err(|error| explain(path, &error))
    });
    join_all(syncs).await.into_iter().collect()
}

fn sync(path: &Path, devices: &BTreeSet<u64>) -> io::Result<()> {
    let found = path.metadata()?;
    // The request must not reach another driver.
    if !devices.contains(&found.dev()) || !(found.is_dir() || found.is_file()) {
        let text = "it is no file or directory in a Ministry mount";
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }
    ministry_fuse::sync_mount(&std::fs::File::open(path)?).map_err(|error| {
        use libc::{EDQUOT, EIO, ENOENT, ENOSPC, ESTALE};
        if !matches!(error.raw_os_error(), Some(EIO | ENOSPC | EDQUOT | ESTALE | ENOENT)) {
            return error;
        }
        let place = |folders| format!("; it has saved unsent changes below its top, in {folders}");
        let saved = saved_folders(path).map(place).unwrap_or_default();
        io::Error::other(format!("{error}; changes may be lost: see the mount's log{saved}"))
    })
}

/// Returns the last folders in which the mount has saved changes of this user.
fn saved_folders(path: &Path) -> Option<String> {
    let mut value = vec![0; 1 << 16];
    let length = rustix::fs::getxattr(path, "ministry.unsent", &mut value[..])
        .ok()
        .filter(|length| *length > 0)?;
    let paths = value[..length].split(|byte| *byte == 0);
    Some(Vec::from_iter(paths.map(|path| quoted(&from_bytes(path)))).join(", "))
}

fn explain(path: &Path, error: &io::Error) -> Failure {
    let (kind, advice) = match (error.kind(), error.raw_os_error()) {
        (io::ErrorKind::InvalidInput | io::ErrorKind::NotFound, _) => (Kind::Usage, ""),
        (io::ErrorKind::TimedOut, _) => (Kind::Unknown, "; run 'ministryctl doctor'"),
        _ => (Kind::Failed, ""),
    };
    Failure::text(kind, format!("cannot sync {}: {error}{advice}", path.text()))
}
