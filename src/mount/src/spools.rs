//! The folder with the spools of this machine's mounts. See `docs/design/spool.md`.
//!
//! Each mount has one file there, which is named after its client's instance, and on which its worker holds a shared lock.
//! A killed worker can keep that lock, so its successor needs no more. Whoever gets an exclusive lock has found the spool
//! of a mount that has ended.

mod bus_errors;
mod mapped;

use std::fs::{DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;

use ministry_client::spool::{OpenedSpool, SPOOL_BYTES, Spool, SpoolOwner};
use ministry_client::{Caching, Client, Loss};
use ministry_transport::{Identity, Subject};
use ministry_types::text::PathText;
use tokio::task::JoinSet;

use self::mapped::Mapped;
use crate::background;
use crate::plan::Plan;

const EXTENSION: &str = "spool";
/// Replaces the default folder.
const VARIABLE: &str = "MINISTRY_SPOOL";

/// The spools that one mount may use.
pub struct Spools {
    folder: io::Result<PathBuf>,
    owner: SpoolOwner,
    /// The mount makes changes that it sends later. A read-only one can be remounted.
    has_journals: bool,
    own: Option<Held>,
    /// Those of earlier mounts that this one sends.
    others: Vec<Weak<Spool>>,
}

/// What a starting mount finds in a file of the folder.
enum Found {
    /// It is in use, or gone.
    Nothing,
    /// A mount that has died has left no steps in it.
    Unused,
    /// It has steps for this mount.
    Own(OpenedSpool),
    /// It has such steps, or may have, but cannot be opened.
    Blocked(io::Error),
}

struct Held {
    path: PathBuf,
    spool: Arc<Spool>,
}

impl Held {
    /// The ministries must not forget a session while the disk still has steps of it.
    async fn remove_if_empty(self) {
        if self.spool.is_empty() {
            self.spool.sync().await;
            let _or_the_next_mount_does = std::fs::remove_file(self.path);
        } else {
            tracing::warn!(spool = %self.path.text(),
                "changes stay in the spool; only a mount of this directory with the same credentials can send them");
        }
    }
}

/// Returns the folder that a plan asks for.
fn folder(plan: &Plan) -> io::Result<PathBuf> {
    let variable = std::env::var_os(VARIABLE).filter(|value| !value.is_empty());
    let chosen = plan.options.spool.clone().or(variable.map(PathBuf::from));
    match chosen {
        Some(folder) if folder.is_absolute() => Ok(folder),
        Some(_) => Err(io::Error::other(format!("{VARIABLE} must be an absolute path"))),
        None if rustix::process::geteuid().is_root() => Ok("/var/spool/ministry".into()),
        None => background::state_folder()
            .map(|state| state.join("spool"))
            .ok_or_else(|| io::Error::other("HOME is not set")),
    }
}

/// Creates the folder. Fails unless it is on a local file system, and closed to the changes of other users.
fn prepare(folder: &Path) -> io::Result<()> {
    const REMOTE: [u32; 5] = [0x6573_5546, 0x6969, 0xff53_4d42, 0xfe53_4d42, 0x00c3_6400];
    DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    let found = folder.metadata()?;
    if REMOTE.contains(&(rustix::fs::statfs(folder)?.f_type as u32)) {
        return Err(io::Error::other("it is on FUSE, NFS, SMB or CephFS, and not on a local disk"));
    }
    if found.uid() != rustix::process::geteuid().as_raw() || found.mode() & 0o022 != 0 {
        return Err(io::Error::other("other users may change it"));
    }
    Ok(())
}

fn for_reading() -> OpenOptions {
    let mut options = File::options();
    options.read(true).mode(0o600).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK);
    options
}

/// Waits while another mount looks at the file, but not while it sends the steps in it. That can take as long as an outage.
fn lock_own(file: &File) -> io::Result<()> {
    const ATTEMPTS: u32 = 100;
    for _ in 0..ATTEMPTS {
        match file.try_lock_shared() {
            Err(TryLockError::WouldBlock) => std::thread::sleep(Duration::from_millis(20)),
            locked => return Ok(locked?),
        }
    }
    Err(io::Error::other("another mount is sending the changes in its spool"))
}

fn content(file: &File) -> io::Result<Vec<u8>> {
    let mut content = Vec::with_capacity(SPOOL_BYTES);
    file.take(SPOOL_BYTES as u64).read_to_end(&mut content).map(|_| content)
}

fn random() -> io::Result<[u8; 16]> {
    let mut bytes = [0; 16];
    rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())?;
    Ok(bytes)
}

fn report(path: &Path, opened: &OpenedSpool) {
    let (spool, steps, damaged) = (path.text(), opened.steps(), opened.damaged);
    if opened.is_shortened {
        tracing::error!(%spool, steps, "the spool is cut short; the changes in its end are lost");
    } else if damaged > 0 {
        tracing::error!(%spool, steps, damaged, "the spool has damaged changes, which may be lost");
    } else if steps > 0 {
        tracing::info!(%spool, steps, "sending the changes in a spool");
    }
}

impl Spools {
    pub fn new(plan: &Plan, identity: &Identity) -> Spools {
        let peer = identity.peer();
        let Subject::Client(client) = peer.subject else { unreachable!("a mount is a client") };
        let (source, secret) = (plan.source.path.clone(), identity.secret());
        let owner = SpoolOwner { cluster: peer.cluster, client, source, secret };
        let has_journals =
            plan.options.caching() == Caching::Full && plan.options.snapshot.is_none();
        Spools { folder: folder(plan), owner, has_journals, own: None, others: Vec::new() }
    }

    /// Opens or creates the spool of this mount. `None`: it needs none, or can have none. Blocks.
    pub fn own(&mut self, instance: u64) -> Option<OpenedSpool> {
        if !self.has_journals {
            return None;
        }
        let opened = self.open_own(instance).inspect_err(|error| {
            let folder = self.folder.as_deref().unwrap_or(Path::new("")).text();
            tracing::warn!(%folder, %error,
                "this mount has no spool, so each close waits for the cluster; the option spool= sets the folder");
        });
        opened.ok()
    }

    fn open_own(&mut self, instance: u64) -> io::Result<OpenedSpool> {
        let folder = self.folder.as_ref().map_err(|error| io::Error::other(error.to_string()))?;
        prepare(folder)?;
        let path = folder.join(format!("{instance:016x}.{EXTENSION}"));
        let file = loop {
            let file = for_reading().write(true).create(true).open(&path)?;
            lock_own(&file)?;
            // Another mount may have taken it for the spool of one that has ended.
            if file.metadata()?.nlink() > 0 {
                break file;
            }
        };
        let content = content(&file)?;
        let has_existed = content.iter().any(|byte| *byte != 0);
        let opened = if has_existed {
            Spool::open(&content, Box::new(Mapped::new(file)?), &self.owner, random()?)
                .map_err(io::Error::other)?
        } else {
            let memory = Mapped::new(file.try_clone()?);
            let memory = memory.inspect_err(|_| drop(std::fs::remove_file(&path)))?;
            let opened = Spool::create(Box::new(memory), &self.owner, random()?);
            // Without its header, the records that reach the disk could not be read.
            file.sync_all()?;
            opened
        };
        report(&path, &opened);
        self.own = Some(Held { path, spool: Arc::clone(&opened.spool) });
        Ok(opened)
    }

    /// Looks at the spools of mounts that have ended. If `may_send`, begins to send those that belong to this one. Blocks.
    pub fn send_others(&mut self, client: &Client, may_send: bool, tasks: &mut JoinSet<()>) {
        let Some(entries) = self.folder.as_ref().ok().and_then(|of| of.read_dir().ok()) else {
            return;
        };
        let mut paths = Vec::from_iter(entries.flatten().map(|entry| entry.path()));
        paths.retain(|path| path.extension().is_some_and(|found| found == EXTENSION));
        // The older one first, because the other may build on it.
        paths.sort_by_cached_key(|path| path.metadata().and_then(|of| of.modified()).ok());
        for path in paths {
            let found = self.adopt(&path, may_send).or_else(|error| match error.raw_os_error() {
                // A spool that cannot be read may be for this mount.
                Some(libc::EIO) if may_send => Ok(Found::Blocked(error)),
                _ => Err(error),
            });
            if may_send && matches!(found, Ok(Found::Unused | Found::Own(_))) {
                // Its mount has died, so nobody has synced the files that it closed last.
                client.sync_storage_soon();
            }
            match found {
                Ok(Found::Own(opened)) => {
                    report(&path, &opened);
                    let held = Held { path, spool: Arc::clone(&opened.spool) };
                    self.others.push(Arc::downgrade(&opened.spool));
                    if let steps @ 1.. = client.send_spool(opened) {
                        tracing::warn!(spool = %held.path.text(), steps,
                            "a spool has changes from before the cluster was revived; they are kept, and never applied");
                    }
                    tasks.spawn(async move {
                        held.spool.until_empty().await;
                        held.remove_if_empty().await;
                    });
                }
                Ok(Found::Nothing | Found::Unused) => {}
                Ok(Found::Blocked(error)) => {
                    tracing::error!(spool = %path.text(), %error,
                        "the changes in a spool cannot be sent; mount again when its disk is in order");
                    client.record_loss(Loss::Other);
                }
                Err(reason) => {
                    tracing::warn!(spool = %path.text(), %reason, "a spool with unsent changes waits");
                }
            }
        }
    }

    /// Returns whether the spool of an earlier mount still has steps for this one.
    pub fn is_sending_others(&self) -> bool {
        self.others.iter().filter_map(Weak::upgrade).any(|spool| !spool.is_empty())
    }

    /// Opens a spool, unless it is in use. Removes it if it has no steps.
    fn adopt(&self, path: &Path, may_send: bool) -> io::Result<Found> {
        let (file, refusal) = match for_reading().write(true).open(path) {
            Ok(file) => (file, None),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Found::Nothing),
            // A read-only disk still shows whether this mount lacks changes.
            Err(error) => (for_reading().open(path)?, Some(error)),
        };
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => return Ok(Found::Nothing),
            locked => locked?,
        }
        let content = content(&file)?;
        if file.metadata()?.nlink() == 0 {
            return Ok(Found::Nothing);
        } else if Spool::is_unused(&content) {
            return std::fs::remove_file(path).map(|()| Found::Unused);
        }
        Spool::check_owner(&content, &self.owner).map_err(io::Error::other)?;
        if !may_send {
            return Err(io::Error::other("this mount is read-only"));
        } else if let Some(error) = refusal {
            return Ok(Found::Blocked(error));
        }
        let opened = Mapped::new(file).and_then(|memory| {
            Spool::open(&content, Box::new(memory), &self.owner, random()?)
                .map_err(io::Error::other)
        });
        Ok(opened.map_or_else(Found::Blocked, Found::Own))
    }

    /// Removes the spool of this mount, unless it has steps. The sessions must be closed.
    pub async fn end(self) {
        if let Some(held) = self.own {
            held.remove_if_empty().await;
        }
    }
}
