//! `rm`: removes a tree at once.
//!
//! This cannot be undone, so the command refuses wherever it would have to guess which tree is meant.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use ministry_client::Client;
use ministry_fuse::mount_table;
use ministry_report::schema::RemovedOut;
use ministry_report::text::printable;
use ministry_types::text::PathText;
use ministry_types::{Attributes, Caller, FsError, InodeId, Timestamp};

use super::{place, print, target};
use crate::access::Access;
use crate::cli::Global;
use crate::cli::migration::RemoveArgs;
use crate::failure::{Failure, Kind};

/// The tree that an argument names.
struct Tree<'a> {
    given: &'a Path,
    name: &'a OsStr,
    /// Its path in the file system.
    inside: PathBuf,
    /// Its path on this machine, if it was named through a mount.
    mounted: Option<PathBuf>,
}

/// `rm`.
pub async fn run(global: &Global, args: &RemoveArgs) -> Result<(), Failure> {
    let tree = Tree::locate(&args.path, args.fs_path)?;
    let access = Access::open(global)?;
    let mut is_sent = false;
    let remove = async |client: &Client| {
        let (parent, inode) = match tree.look_up(client).await {
            Ok(found) => found,
            Err(refusal) => return Ok(Err(refusal)),
        };
        is_sent = true;
        client.remove_tree(&Caller::root(), parent, tree.name.as_bytes()).await?;
        Ok(Ok(inode))
    };
    let path = tree.inside.text();
    let inode = match place::with_client(&access, tree.inside.as_os_str().as_bytes(), remove).await
    {
        Err(failure) if is_sent && failure.kind == Kind::Unreachable => {
            let text = format!("{path} may or may not have been removed: {failure}");
            return Err(Failure::text(Kind::Unknown, text));
        }
        answer => answer?.0?,
    };
    print(global, &RemovedOut { path, inode: inode.0 }, |out| {
        format!("removed {}; its space is freed in the background\n", printable(&out.path))
    })
}

fn refusal(path: &Path, why: &str) -> Failure {
    Failure::text(Kind::Usage, format!("{} is not removed: {why}", path.text()))
}

/// Returns the last name as it was written. [`Path::file_name`] would skip a final `.`.
fn last_name(path: &Path) -> Result<&OsStr, Failure> {
    let mut names = path.as_os_str().as_bytes().rsplit(|byte| *byte == b'/');
    match names.find(|name| !name.is_empty()) {
        None => Err(refusal(path, "it is the root")),
        Some(b"." | b"..") => Err(refusal(path, "it ends with '.' or '..'; give its name")),
        Some(name) => Ok(OsStr::from_bytes(name)),
    }
}

impl<'a> Tree<'a> {
    fn locate(given: &'a Path, is_inside: bool) -> Result<Tree<'a>, Failure> {
        let name = last_name(given)?;
        let unmounted =
            || Ok(Tree { given, name, inside: target::path(given, true)?, mounted: None });
        if is_inside {
            return unmounted();
        }
        let (mounts, absolute) = (mount_table::read()?, std::path::absolute(given)?);
        // As for rm(1), the kernel follows links and `..` before the last name, but never that name.
        let local = match absolute.with_file_name("").canonicalize() {
            Ok(above) => above.join(name),
            Err(error) => {
                let existing = absolute.ancestors().find_map(|above| above.canonicalize().ok());
                let is_mounted = existing.is_some_and(|at| place::mount_of(&at, &mounts).is_some());
                if given.is_relative() || is_mounted || error.kind() != std::io::ErrorKind::NotFound
                {
                    return Err(anyhow!("{}: {error}", given.text()).into());
                }
                return unmounted();
            }
        };
        if mounts.iter().any(|mount| mount.mount_point == local) {
            return Err(refusal(given, "it is a mount point"));
        }
        match place::mount_of(&local, &mounts).zip(place::translate(&local, &mounts)) {
            Some((mount, _)) if mount.has_option("ro") => {
                Err(refusal(given, "its mount is read-only"))
            }
            Some((_, inside)) => Ok(Tree { given, name, inside, mounted: Some(local) }),
            None if given.is_relative() => Err(refusal(given, "it is not inside a Ministry mount")),
            None if local.symlink_metadata().is_ok() => Err(refusal(
                given,
                "it exists on this machine outside of a Ministry mount; add --fs-path if you mean the cluster's directory",
            )),
            None => unmounted(),
        }
    }

    /// Returns the parent and the top directory, if there is no doubt about them.
    async fn look_up(&self, client: &Client) -> Result<(InodeId, InodeId), Failure> {
        let root = Caller::root();
        let resolve = async |path: &Path| client.resolve(&root, path.as_os_str().as_bytes()).await;
        let explain = |error| place::explain(self.inside.as_os_str().as_bytes(), error);
        let before = self.seen_through_mount()?;
        let parent = resolve(&self.inside.with_file_name("")).await.map_err(explain)?.inode;
        let top = client.lookup(&root, parent, self.name.as_bytes()).await.map_err(explain)?;
        target::check_directory(self.given, &top)?;
        let Some(seen) = before.zip(self.seen_through_mount()?) else {
            return Ok((parent, top.inode));
        };
        let inside = self.inside.text();
        if !is_same(&top, seen) {
            let why = format!(
                "it is not {inside} of this cluster; for a bind mount use --fs-path, for another cluster --admin"
            );
            return Err(refusal(self.given, &why));
        }
        if self.given.is_absolute() {
            match resolve(self.given).await {
                Ok(other) if other.inode != top.inode => {
                    let why = format!(
                        "it could mean {inside} through the mount, or that very path in the file system; give one of them with --fs-path"
                    );
                    return Err(refusal(self.given, &why));
                }
                Ok(_) | Err(FsError::NotFound | FsError::NotDirectory) => {}
                Err(error) => return Err(explain(error)),
            }
        }
        Ok((parent, top.inode))
    }

    fn seen_through_mount(&self) -> Result<Option<Seen>, Failure> {
        let Some(local) = &self.mounted else { return Ok(None) };
        let found = local.symlink_metadata().with_context(|| self.given.text())?;
        let ctime = Timestamp::new(found.ctime(), found.ctime_nsec() as u32);
        Ok(Some(Seen { inode: InodeId(found.ino()), ctime }))
    }
}

/// What a mount shows of a directory.
struct Seen {
    inode: InodeId,
    ctime: Timestamp,
}

/// Returns whether a mount has shown this directory, before and after the cluster was asked. Two
/// clusters give out the same numbers, so the times must fit too.
fn is_same(found: &Attributes, (before, after): (Seen, Seen)) -> bool {
    [before.inode, after.inode] == [found.inode; 2]
        && (before.ctime..=after.ctime).contains(&found.ctime)
}
