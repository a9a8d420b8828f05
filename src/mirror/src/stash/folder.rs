//! The state folder of a stash: its pairing, its lock, and the checks that it belongs to both sides. These calls block.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ministry_types::Timestamp;
use ministry_types::text::PathText;
use ring::rand::{self, SystemRandom};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use serde::{Deserialize, Serialize};

use super::excludes::Excludes;
use super::names::{KEPT, STATE};
use super::options::Options;
use super::report::Report;
use super::run::Stash;
use crate::entry::{STATE_FOLDER, top};
use crate::error::{Error, Result};
use crate::tally::Tally;
use crate::trees::{ClusterTree, LocalTree, Tree};
use crate::walk::Walk;

const FORMAT: u32 = 1;
const PAIRING: &str = "pairing";
const EXCLUDE: &str = "exclude";
/// Without this file, the patterns are from release 0.2.0, and keep their old meaning beside the new one.
const GIT_SYNTAX: &str = "exclude-is-like-gitignore";
const LAST_SYNC: &str = "last-sync";

/// What the user has chosen for a stash.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Pairing {
    /// The directory, as `CLUSTER:/PATH`.
    pub directory: PathBuf,
    /// The folder with a client's credentials.
    pub identity: Option<PathBuf>,
    /// The folder with an operator's.
    pub admin: Option<PathBuf>,
    /// The nodes to contact, instead of those in the credentials.
    pub addresses: Vec<String>,
    /// See [`Options::pull_only`].
    pub pull_only: bool,
    /// See [`Options::keep`].
    pub keep_seconds: u64,
    /// See [`Options::keep_bytes`].
    pub keep_bytes: u64,
}

/// What the last sync has left undone.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LastSync {
    /// When it has ended.
    pub time: Timestamp,
    /// The errors of its paths.
    pub problems: Vec<String>,
    /// See [`Report::held_removals`].
    pub held_removals: u64,
}

/// The file [`PAIRING`].
#[derive(Debug, Serialize, Deserialize)]
struct Stored {
    format: u32,
    id: u64,
    cluster: String,
    top: u64,
    /// The base holds only in this era of the cluster, and in the state folder with this inode and birth time.
    era: u64,
    birth: (u64, Option<SystemTime>),
    #[serde(flatten)]
    pairing: Pairing,
}

/// A local folder that is paired with a directory of a cluster.
#[derive(Debug)]
pub struct Folder {
    path: PathBuf,
    stored: Stored,
    lock: Option<File>,
}

fn refusal(path: &Path, why: impl Into<String>) -> Error {
    Error::Stash(path.text(), why.into())
}

fn failed(path: &Path) -> impl Fn(io::Error) -> Error + Copy {
    |error| Error::File(path.text(), error)
}

fn now() -> Timestamp {
    Timestamp(UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as i64)
}

impl Stored {
    /// Describes both sides as they are now, with a new id.
    fn new(path: &Path, cluster: &ClusterTree, pairing: Pairing) -> Result<Stored> {
        let state = path.join(STATE).metadata().map_err(failed(path))?;
        let id = rand::generate(&SystemRandom::new())
            .map_err(|_| refusal(path, "needs random numbers"))?;
        let map = cluster.client().0.map().borrow().clone();
        Ok(Stored {
            format: FORMAT,
            id: u64::from_le_bytes(id.expose()),
            cluster: map.cluster.to_string(),
            top: cluster.inode().0,
            era: map.era.0,
            birth: (state.ino(), state.created().ok()),
            pairing,
        })
    }
}

impl Folder {
    /// Fails if a folder cannot become a stash. It need not exist, but its directory must. Leaves nothing behind.
    pub async fn check(path: &Path) -> Result<()> {
        let absolute = std::path::absolute(path).map_err(failed(path))?;
        let nearest =
            if absolute.exists() { &absolute } else { absolute.parent().unwrap_or(&absolute) };
        let nearest = nearest.canonicalize().map_err(failed(nearest))?;
        let refuse_other = |at: &Path| match at.join(STATE).join(PAIRING).exists()
            || at.join(STATE_FOLDER).exists()
        {
            true => Err(refusal(path, format!("overlaps the stash or mirror {}", at.text()))),
            false => Ok(()),
        };
        nearest.ancestors().try_for_each(refuse_other)?;
        if absolute.exists() {
            let tree = LocalTree::new(path).map_err(failed(path))?;
            let mut walk = Walk::new(&tree, top());
            walk.one_file_system = true;
            while let Some(entry) = walk.next().await.transpose() {
                // The first sync reports what cannot be read.
                entry
                    .iter()
                    .filter(|of| of.stat.is_directory())
                    .try_for_each(|of| refuse_other(&path.join(&of.path)))?;
            }
        }
        probe(&nearest).map_err(failed(path))?.map_or(Ok(()), |why| Err(refusal(path, why)))
    }

    /// Pairs a folder that has passed [`Folder::check`], and locks it. `excludes` has a pattern in each line. These follow
    /// those of an earlier pairing.
    pub fn create(
        path: &Path,
        cluster: &ClusterTree,
        pairing: Pairing,
        excludes: &str,
    ) -> Result<Folder> {
        fs::create_dir_all(path).map_err(failed(path))?;
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(path.join(STATE))
            .map_err(failed(path))?;
        ensure_own_state(path)?;
        let mut folder = Folder {
            path: path.to_owned(),
            stored: Stored::new(path, cluster, pairing)?,
            lock: None,
        };
        folder.lock()?;
        folder.excludes()?;
        folder.write("index", b"")?;
        // Git must neither commit the state, nor take it back to an earlier one.
        folder.write(".gitignore", b"*\n")?;
        let earlier = folder.exclude_text()?;
        if earlier.is_empty() {
            folder.write(GIT_SYNTAX, b"")?;
        }
        // The last pattern that matches decides, so a repeated one moves to the end.
        let kept = earlier.lines().filter(|line| excludes.lines().all(|other| other != *line));
        let all = kept.chain(excludes.lines()).flat_map(|line| [line, "\n"]);
        folder.write(EXCLUDE, String::from_iter(all).as_bytes())?;
        folder.write_json(PAIRING, &folder.stored).map(|()| folder)
    }

    /// Reads the pairing.
    pub fn open(path: &Path) -> Result<Folder> {
        let file = path.join(STATE).join(PAIRING);
        if matches!(fs::exists(&file), Ok(false)) {
            let real = path.canonicalize().unwrap_or_default();
            if let Some(top) =
                real.ancestors().skip(1).find(|above| above.join(STATE).join(PAIRING).exists())
            {
                return Err(refusal(
                    path,
                    format!("lies within the stash {}: give that", top.text()),
                ));
            }
            let advice =
                "if its disk is mounted, 'ministryctl stash create' pairs it and deletes nothing";
            return Err(refusal(
                path,
                format!("is no stash, because {STATE}/{PAIRING} is missing: {advice}"),
            ));
        }
        ensure_own_state(path)?;
        let stored = serde_json::from_slice::<Stored>(&fs::read(&file).map_err(failed(&file))?);
        let stored = stored.ok().filter(|stored| stored.format == FORMAT).ok_or_else(|| {
            refusal(
                &file,
                "is damaged or from a newer release: remove it, and create the stash again",
            )
        })?;
        Ok(Folder { path: path.to_owned(), stored, lock: None })
    }

    /// Returns what the user has chosen.
    pub fn pairing(&self) -> &Pairing {
        &self.stored.pairing
    }

    /// Keeps other syncs out until this is dropped.
    pub fn lock(&mut self) -> Result<()> {
        let state = File::open(self.path.join(STATE)).map_err(failed(&self.path))?;
        state.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => {
                refusal(&self.path, "is in use by another 'ministryctl stash': end that first")
            }
            TryLockError::Error(error) => failed(&self.path)(error),
        })?;
        self.lock = Some(state);
        Ok(())
    }

    fn exclude_text(&self) -> Result<String> {
        let file = self.path.join(STATE).join(EXCLUDE);
        match fs::read_to_string(&file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
            text => text.map_err(failed(&file)),
        }
    }

    fn excludes(&self) -> Result<Excludes> {
        let state = self.path.join(STATE);
        let excludes = Excludes::parse_as(&self.exclude_text()?, !state.join(GIT_SYNTAX).exists());
        excludes.map_err(io::Error::other).map_err(failed(&state.join(EXCLUDE)))
    }

    /// Returns a warning for each excluded pattern that matches nothing.
    pub fn warnings(&self) -> Result<Vec<String>> {
        let folder = std::path::absolute(&self.path).map_err(failed(&self.path))?;
        Ok(self.excludes()?.warnings(&folder).collect())
    }

    /// Returns the stash without its cluster, for [`Stash::preview`].
    pub fn offline(&self) -> Result<Stash> {
        let Pairing { pull_only, keep_seconds, keep_bytes, .. } = self.stored.pairing;
        let options = Options {
            id: self.stored.id,
            host: fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default(),
            clock: now,
            pull_only,
            excludes: self.excludes()?,
            checksum: false,
            keep: Duration::from_secs(keep_seconds),
            keep_bytes,
            max_delete: None,
            has_held_removals: self.last_sync().is_some_and(|last| last.held_removals > 0),
        };
        let tree =
            || LocalTree::with_plain_modes(&self.path).map(Arc::new).map_err(failed(&self.path));
        Ok(Stash {
            local: tree()?,
            unwatched: tree()?,
            cluster: None,
            options,
            tally: Tally::default(),
        })
    }

    /// Returns the stash, if this is its directory. Also returns why the base no longer holds, if so. With the lock, that
    /// base is dropped.
    pub async fn online(&mut self, cluster: ClusterTree) -> Result<(Stash, Option<&'static str>)> {
        let (was, is) = (&self.stored, Stored::new(&self.path, &cluster, self.pairing().clone())?);
        if (&was.cluster, was.top) != (&is.cluster, is.top) {
            let what = if was.cluster == is.cluster {
                "was replaced by another directory"
            } else {
                "is in another cluster"
            };
            let advice = "to merge with that one, run 'stash forget' and 'stash create'";
            return Err(refusal(
                &self.path,
                format!("cannot sync, because {} {what}: {advice}", cluster.identity().name),
            ));
        }
        let doubts = [
            (was.birth != is.birth, "the folder was copied or restored"),
            (was.era != is.era, "the cluster was revived"),
        ];
        let doubt = doubts.into_iter().find_map(|(holds, why)| holds.then_some(why));
        if doubt.is_some() && self.lock.is_some() {
            self.offline()?.drop_base().await?;
            self.write_json(PAIRING, &is)?;
            self.stored = is;
        }
        let mut stash = self.offline()?;
        stash.options.pull_only |= cluster.client().0.is_read_only();
        Ok((Stash { cluster: Some(Arc::new(cluster.with_plain_modes())), ..stash }, doubt))
    }

    /// Returns what [`Folder::note_sync`] has stored.
    pub fn last_sync(&self) -> Option<LastSync> {
        serde_json::from_slice(&fs::read(self.path.join(STATE).join(LAST_SYNC)).ok()?).ok()
    }

    /// Remembers that a sync has just ended.
    pub fn note_sync(&self, report: &Report) -> Result<()> {
        let problems = report.failed.paths.values().cloned().collect();
        self.write_json(
            LAST_SYNC,
            &LastSync { time: now(), problems, held_removals: report.held_removals },
        )
    }

    /// Ends the pairing. Returns the folder with the kept versions, and the file with the excluded patterns, as far as
    /// these stay.
    pub async fn forget(mut self) -> Result<[Option<PathBuf>; 2]> {
        self.lock()?;
        self.offline()?.drop_base().await?;
        // Without the patterns, the next pairing would upload what they have kept private.
        let stays = [EXCLUDE, GIT_SYNTAX, ".gitignore"];
        let stays = if self.exclude_text()?.trim().is_empty() { &[][..] } else { &stays };
        let state = self.path.join(STATE);
        let remove = || {
            fs::remove_file(state.join(PAIRING))?;
            for entry in fs::read_dir(&state)? {
                let path = entry?.path();
                if !stays.iter().any(|name| path.ends_with(name)) {
                    let _unless_it_has_files =
                        fs::remove_file(&path).or_else(|_| fs::remove_dir(&path));
                }
            }
            let _unless_something_stays = fs::remove_dir(&state);
            Ok([self.path.join(KEPT), state.join(EXCLUDE)]
                .map(|path| path.exists().then_some(path)))
        };
        remove().map_err(failed(&state))
    }

    fn write_json(&self, name: &str, value: &impl Serialize) -> Result<()> {
        self.write(
            name,
            &serde_json::to_vec_pretty(value).map_err(|error| failed(&self.path)(error.into()))?,
        )
    }

    fn write(&self, name: &str, content: &[u8]) -> Result<()> {
        let state = self.path.join(STATE);
        let replace = || {
            let mut file = File::create(state.join("new"))?;
            file.write_all(content)?;
            file.sync_data()?;
            fs::rename(state.join("new"), state.join(name))?;
            File::open(&state)?.sync_all()
        };
        replace().map_err(failed(&state))
    }
}

/// The state says where files go, so that of another user cannot be trusted.
fn ensure_own_state(path: &Path) -> Result<()> {
    let state = path.join(STATE);
    let found = state.symlink_metadata().map_err(failed(&state))?;
    match found.is_dir() && found.uid() == rustix::process::geteuid().as_raw() {
        true => Ok(()),
        false => Err(refusal(&state, "is not a folder of this user: run the command as its owner")),
    }
}

/// Returns what makes the file system of a directory unfit.
fn probe(directory: &Path) -> io::Result<Option<&'static str>> {
    let probe = tempfile::Builder::new().prefix(STATE).tempdir_in(directory)?;
    let [small, capital] = ["a", "A"].map(|name| probe.path().join(name));
    File::create_new(&small)?;
    if capital.exists() {
        return Ok(Some("ignores case, so it would mix up files whose names differ only in that"));
    }
    File::create_new(&capital)?;
    let exchanged = renameat_with(CWD, &small, CWD, &capital, RenameFlags::EXCHANGE);
    Ok(exchanged.is_err().then_some(
        "is on a file system that cannot exchange two names, so a sync could overwrite an edit",
    ))
}
