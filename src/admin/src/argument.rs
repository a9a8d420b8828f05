//! Finds the place in the file system that a path on the command line means. All commands use this.
//!
//! The kernel follows the path as far as it leads through directories. If that is on a mount, the mount says which
//! cluster and inode it shows there, and the cluster says where that inode is. So grants, bind mounts and renamed
//! directories need no rules of their own.
//!
//! # Invariants
//!
//! A path on a mount means that very place, or is refused. Only [`Argument::for_diagnosis`] guesses.

use std::ffi::{OsStr, OsString};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use ministry_client::Client;
use ministry_fuse::mount_table::{self, MountEntry};
use ministry_types::coordination::ID_XATTR;
use ministry_types::text::{PathText, from_bytes, printable};
use ministry_types::{Caller, ClusterId, FileKind, FsError, InodeId};
use rustix::io::Errno;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::failure::is_full;
use crate::{Failure, Kind};

/// As for the kernel.
const LINKS_MAX: usize = 40;
/// Time after which a diagnosis goes on without the mount.
const DIAGNOSIS_PATIENCE: Duration = Duration::from_secs(2);
/// Time within which a mount has sent the creation or the move of a directory, also through a failover.
const UNSENT_FOR: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(10);
const ADVICE: &str = "write :/PATH for a path from the root of the file system";

/// What a symbolic link at the end of a path stands for. With a final slash, that is always its target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Last {
    /// What it leads to.
    Target,
    /// The link itself.
    Link,
}

/// A path of the command line, as far as this machine can follow it.
#[derive(Debug)]
pub struct Argument {
    given: PathBuf,
    start: Start,
    /// The names that follow. They need not exist.
    rest: Vec<OsString>,
    last: Last,
}

/// The directory at which the cluster takes over.
#[derive(Debug)]
enum Start {
    Root,
    /// A mount shows this directory.
    Shown(ClusterId, InodeId),
}

/// Returns the path of an argument of the form `:/PATH`.
pub fn from_root(given: &Path) -> Option<&Path> {
    let path = given.as_os_str().as_bytes().strip_prefix(b":")?;
    path.starts_with(b"/").then(|| Path::new(OsStr::from_bytes(path)))
}

impl Argument {
    /// `is_inside`: the path begins at the root of the file system, as does any absolute one that leads into no mount.
    pub async fn new(
        given: &Path,
        is_inside: bool,
        last: Last,
        patience: Duration,
    ) -> Result<Argument, Failure> {
        let last = if given.as_os_str().as_bytes().ends_with(b"/") { Last::Target } else { last };
        if let Some(inside) = from_root(given).or(is_inside.then_some(given)) {
            if !inside.is_absolute() {
                return Err(usage(
                    "--fs-path needs a path from the root '/' of the file system".to_owned(),
                ));
            }
            return Argument::of(given, Start::Root, inside, last);
        }
        let ((sender, found), path) = (oneshot::channel(), std::path::absolute(given)?);
        // Not a task of the runtime, which would wait for it at the end of the program.
        std::thread::spawn(move || sender.send(through_mounts(&path, last)));
        let no_answer = || {
            Failure::text(
                Kind::Unreachable,
                format!("{}: its mount does not answer; {ADVICE}", given.text()),
            )
        };
        match timeout(patience, found).await.map_err(|_| no_answer())?? {
            Ok(Some((start, rest))) => Argument::of(given, start, &rest, last),
            Ok(None) if given.is_absolute() => Argument::of(given, Start::Root, given, last),
            Ok(None) => Err(outside(given)),
            Err(error) => Err(Failure::text(
                Kind::Failed,
                format!("{}: its mount says: {error}; {ADVICE}", given.text()),
            )),
        }
    }

    /// For a command that only reads, and must also work while the mount hangs.
    pub async fn for_diagnosis(given: &Path, is_inside: bool) -> Result<Argument, Failure> {
        let failure = match Argument::new(given, is_inside, Last::Link, DIAGNOSIS_PATIENCE).await {
            Err(failure) if failure.kind != Kind::Usage => failure,
            result => return result,
        };
        let guess =
            suggested(&std::path::absolute(given)?, &mount_table::read()?).ok_or(failure)?;
        eprintln!(
            "ministryctl: the mount does not answer; its source suggests {}",
            printable(&guess.text())
        );
        Argument::of(given, Start::Root, &guess, Last::Link)
    }

    fn of(given: &Path, start: Start, rest: &Path, last: Last) -> Result<Argument, Failure> {
        if rest.components().any(|part| part == Component::ParentDir) {
            return Err(usage(format!("{}: give a path without '..'", given.text())));
        }
        let rest = names(rest).map(OsStr::to_owned).collect();
        Ok(Argument { given: given.to_owned(), start, rest, last })
    }

    /// Fails if the path was taken from the root of the file system, although it names something else on this machine.
    pub fn unless_local(self, is_inside: bool) -> Result<Argument, Failure> {
        let is_implied = !is_inside && !self.is_mounted() && from_root(&self.given).is_none();
        if is_implied && self.given.symlink_metadata().is_ok() {
            return Err(outside(&self.given));
        }
        Ok(self)
    }

    /// Returns whether the path leads into a mount.
    pub fn is_mounted(&self) -> bool {
        !matches!(self.start, Start::Root)
    }

    /// Returns whether the path is `/` of the file system, as written.
    pub fn is_root(&self) -> bool {
        !self.is_mounted() && self.rest.is_empty()
    }

    /// Returns the path from the root of this client, without links above its last name. Its end need not exist.
    pub async fn resolve(&self, client: &Client, caller: &Caller) -> Result<PathBuf, Failure> {
        let start = match &self.start {
            Start::Root => PathBuf::from("/"),
            Start::Shown(cluster, _) if *cluster != client.map().borrow().cluster => {
                return Err(usage(format!(
                    "{} is on a mount of another cluster: give the credentials for that one",
                    self.given.text()
                )));
            }
            Start::Shown(_, inode) => self.path_of(client, caller, *inode).await?,
        };
        self.follow_links(client, caller, start).await
    }

    async fn path_of(
        &self,
        client: &Client,
        caller: &Caller,
        inode: InodeId,
    ) -> Result<PathBuf, Failure> {
        let attempt = async || {
            let path = client.path_of(caller, inode).await?;
            let is_there = client.resolve(caller, &path).await?.inode == inode;
            is_there.then(|| OsStr::from_bytes(&path).into()).ok_or(FsError::Stale)
        };
        let begun = Instant::now();
        loop {
            match attempt().await {
                Err(FsError::Stale | FsError::NotFound) if begun.elapsed() < UNSENT_FOR => {
                    sleep(PAUSE).await
                }
                found => return found.map_err(|error| self.explain(error)),
            }
        }
    }

    /// Appends the remaining names. The kernel has not followed their links, or only to find that they lead nowhere.
    async fn follow_links(
        &self,
        client: &Client,
        caller: &Caller,
        mut path: PathBuf,
    ) -> Result<PathBuf, Failure> {
        let (mut rest, mut links) = (Vec::from_iter(self.rest.iter().rev().cloned()), 0);
        while let Some(name) = rest.pop() {
            if name == ".." {
                if !path.pop() {
                    return Err(self.leaves_the_tree());
                }
                continue;
            }
            path.push(name);
            if rest.is_empty() && self.last == Last::Link {
                break;
            }
            let link = match client.resolve(caller, path.as_os_str().as_bytes()).await {
                Ok(found) if found.kind == FileKind::Symlink => found.inode,
                Err(error @ FsError::TimedOut) => return Err(self.explain(error)),
                // The command itself says what that means.
                Ok(_) | Err(_) => continue,
            };
            let target =
                client.readlink(caller, link).await.map_err(|error| self.explain(error))?;
            links += 1;
            if links > LINKS_MAX {
                let text = format!("{}: too many levels of symbolic links", self.given.text());
                return Err(Failure::text(Kind::Failed, text));
            } else if target.starts_with(b"/") {
                return Err(self.leaves_the_tree());
            }
            path.pop();
            rest.extend(names(Path::new(OsStr::from_bytes(&target))).rev().map(OsStr::to_owned));
        }
        Ok(path)
    }

    fn leaves_the_tree(&self) -> Failure {
        let why =
            "a symbolic link in it leads to a place that depends on the machine: give its target";
        usage(format!("{}: {why}", self.given.text()))
    }

    fn explain(&self, error: FsError) -> Failure {
        explain(self.given.as_os_str().as_bytes(), error)
    }
}

/// Returns the failure for an error of the file system.
pub fn explain(path: &[u8], error: FsError) -> Failure {
    let kind = match error {
        FsError::TimedOut => Kind::Unreachable,
        _ => Kind::Failed,
    };
    Failure {
        is_full: is_full(&error),
        ..Failure::text(kind, format!("{}: {error}", from_bytes(path)))
    }
}

fn outside(given: &Path) -> Failure {
    let text = format!(
        "{} is not inside a Ministry mount: give a path inside one, or use --fs-path if the command has it, or {ADVICE}",
        given.text()
    );
    Failure::text(Kind::Failed, text)
}

fn usage(text: String) -> Failure {
    Failure::text(Kind::Usage, text)
}

/// Returns the names of a path, and each `..`.
fn names(path: &Path) -> impl DoubleEndedIterator<Item = &OsStr> {
    let is_name =
        |part: &Component<'_>| matches!(part, Component::Normal(_) | Component::ParentDir);
    path.components().filter(is_name).map(Component::as_os_str)
}

/// Returns the deepest directory of an absolute path and the rest, if that directory is on a mount. Blocks.
fn through_mounts(path: &Path, last: Last) -> io::Result<Option<(Start, PathBuf)>> {
    let mounts = mount_table::read()?;
    // A look at the last name would take its leases from other clients.
    let skipped = usize::from(last == Last::Link && path.file_name().is_some());
    let deepest = path.ancestors().skip(skipped).find_map(|above| {
        let directory = above.canonicalize().ok().filter(|found| found.is_dir())?;
        Some((directory, path.strip_prefix(above).ok()?))
    });
    let Some((mut local, rest)) = deepest else { return Ok(None) };
    let mut rest = rest.components();
    // The last name may be a mount point. Or a mount does not let this user in, or has died.
    while let Some(next) = rest.clone().next().map(|name| local.join(name))
        && mounts.iter().any(|mount| mount.mount_point == next)
    {
        local = next;
        rest.next();
    }
    if mount_of(&local, &mounts).is_none() {
        return Ok(None);
    }
    let mut value = [0; 128];
    let start = match rustix::fs::getxattr(&local, ID_XATTR, &mut value) {
        Ok(length) => {
            shown(&value[..length]).ok_or_else(|| io::Error::other("it has no valid id"))?
        }
        // Only the directories of snapshots have no id.
        Err(Errno::NODATA | Errno::NOTSUP) => {
            return Err(io::Error::other("it is in a snapshot, and commands need the live path"));
        }
        Err(error) => return Err(error.into()),
    };
    Ok(Some((start, rest.as_path().to_owned())))
}

fn shown(id: &[u8]) -> Option<Start> {
    let (cluster, inode) = str::from_utf8(id).ok()?.split_once(':')?;
    Some(Start::Shown(cluster.parse().ok()?, InodeId(inode.parse().ok()?)))
}

/// Returns the mount that contains a path, if that is a Ministry mount.
pub fn mount_of<'a>(path: &Path, mounts: &'a [MountEntry]) -> Option<&'a MountEntry> {
    let holds = |mount: &&MountEntry| path.starts_with(&mount.mount_point);
    // The longest mount point contains the path. Of several at the same point, the last is visible.
    let depth = |mount: &&MountEntry| mount.mount_point.components().count();
    mounts.iter().filter(holds).max_by_key(depth).filter(|it| it.is_ministry())
}

/// Returns the path in the file system that the table of mounts suggests. It is wrong for a limited client.
pub fn suggested(path: &Path, mounts: &[MountEntry]) -> Option<PathBuf> {
    if path.components().any(|part| part == Component::ParentDir) {
        return None;
    }
    let mount = mount_of(path, mounts)?;
    let below = names(&mount.root).chain(names(path.strip_prefix(&mount.mount_point).ok()?));
    Some(below.fold(mount.subdirectory().to_owned(), |above, name| above.join(name)))
}

#[cfg(test)]
mod tests {
    use ministry_fuse::mount_table::FILE_SYSTEM_TYPE;

    use super::*;

    fn mount(point: &str, kind: &str) -> MountEntry {
        let (file_system_type, source) = (kind.to_owned(), "home:/".to_owned());
        MountEntry { mount_point: point.into(), file_system_type, source, ..MountEntry::default() }
    }

    #[test]
    fn the_table_of_mounts_suggests_a_path_inside_the_file_system() {
        let mounts = [
            mount("/", "ext4"),
            mount("/mnt/m", FILE_SYSTEM_TYPE),
            mount("/mnt/m/inner", "tmpfs"),
            MountEntry { source: "home:/sub".to_owned(), ..mount("/srv", FILE_SYSTEM_TYPE) },
            MountEntry { root: "/team".into(), ..mount("/bound", FILE_SYSTEM_TYPE) },
        ];
        for (path, inside) in [
            ("/mnt/m", Some("/")),
            ("/mnt/m/a/b", Some("/a/b")),
            ("/mnt/m/inner/x", None),
            ("/mnt/more", None),
            ("/srv/x", Some("/sub/x")),
            ("/srv", Some("/sub")),
            ("/bound/x", Some("/team/x")),
            ("/etc/passwd", None),
            ("/mnt/m/../x", None),
        ] {
            assert_eq!(suggested(Path::new(path), &mounts), inside.map(PathBuf::from), "{path}");
        }
    }
}
