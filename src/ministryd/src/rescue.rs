//! `ministryd rescue`: copies the files of a cluster out of the data folders of its nodes, with no node
//! running.
//!
//! [`metadata`] finds the newest names and attributes. [`files`] writes the tree, and takes each block of
//! file data from the stores that are current, by their majority.
//!
//! # Invariants
//!
//! Nothing in a data folder is changed. The target must be empty, so nothing is overwritten. Everything
//! that is missing or may be outdated is printed, and the exit code is then not 0.
//!
//! # Failure modes
//!
//! A folder, a database or a file that cannot be read is left out, because others may have the same.

mod cold;
mod files;
mod metadata;
#[cfg(test)]
mod tests;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, anyhow};
use ministry_storage::chunk_store::{Currency, read_history};
use ministry_storage::{FolderError, FolderLock, LOCK_FILE, Marker};
use ministry_types::government::ClusterMap;
use ministry_types::placement::PlacementGroup;
use ministry_types::stores::StoreHistory;
use ministry_types::text::{PathText, printable};
use ministry_types::{ClusterId, NodeId};

use crate::cli::RescueArgs;
use crate::failure::Failure;
use crate::folder::legacy;

/// The data folder of a node that does not run.
struct Source {
    path: PathBuf,
    cluster: ClusterId,
    node: NodeId,
    /// Its stores may have the format of release 880a9c3.
    is_legacy: bool,
    history: StoreHistory,
    /// `None`: the folder is a copy, or cannot be written to.
    _lock: Option<FolderLock>,
}

impl Source {
    /// Opens a folder. `None`: it cannot be used. Fails if its node runs.
    fn open(path: &Path) -> Result<Option<Source>, Failure> {
        let marker = match Marker::read(path) {
            Ok(marker) => marker,
            Err(error) => {
                warn(&format!("left out: {error}"));
                return Ok(None);
            }
        };
        let lock = match path.join(LOCK_FILE).exists().then(|| FolderLock::take(path)) {
            Some(Err(error @ FolderError::InUse { .. })) => return Err(Failure::folder(error)),
            Some(Ok(lock)) => Some(lock),
            Some(Err(_)) | None => None,
        };
        let is_legacy = legacy::is_unconverted(path, &marker);
        let Marker { cluster, node, .. } = marker;
        let history = read_history(&path.join("chunks"));
        Ok(Some(Source { path: path.to_owned(), cluster, node, is_legacy, history, _lock: lock }))
    }

    /// Returns whether this folder has the file data of a group, as far as all folders know.
    fn currency(&self, all: &[Source], group: &PlacementGroup) -> Currency {
        match group.in_sync.get(&self.node) {
            None => Currency::NotInSync,
            Some(_) if self.is_legacy => Currency::Current,
            Some(process) => {
                Currency::of(&self.history, *process, all.iter().map(|of| &of.history))
            }
        }
    }

    /// Returns whether the store lacks what its node has acknowledged.
    fn has_gone_back(&self, all: &[Source], map: &ClusterMap) -> bool {
        map.pgs.groups.iter().any(|group| self.currency(all, group) == Currency::WentBack)
    }
}

fn warn(message: &str) {
    eprintln!("{}", printable(message));
}

/// Rescues the files.
pub fn rescue(args: &RescueArgs) -> Result<(), Failure> {
    let opened = args.from.iter().map(|path| Source::open(path)).collect::<Result<Vec<_>, _>>()?;
    let sources: Vec<Source> = opened.into_iter().flatten().collect();
    if sources.iter().any(|source| source.cluster != sources[0].cluster) {
        return Err(Failure::usage(anyhow!("the data folders belong to different clusters")));
    }
    let target = &args.to;
    fs::create_dir_all(target).with_context(|| format!("cannot create {}", target.text()))?;
    if fs::read_dir(target).is_ok_and(|entries| entries.take(2).count() == 1) {
        // A rescued file may have this name, and fsck creates it again. One with files stays.
        let _ = fs::remove_dir(target.join("lost+found"));
    }
    let is_empty = fs::read_dir(target).map(|mut entries| entries.next().is_none());
    if !is_empty.with_context(|| format!("cannot read {}", target.text()))? {
        let target = target.text();
        return Err(Failure::usage(anyhow!("{target} is not empty: choose another folder")));
    }
    // Beside the target, because any name in it may be one of the rescued.
    let work = target.with_added_extension("metadata");
    fs::create_dir(&work).with_context(|| format!("cannot create {}", work.text()))?;
    // Nobody else may read the files before they have their modes. The target gets its own mode last.
    for folder in [target, &work] {
        if let Err(error) = fs::set_permissions(folder, fs::Permissions::from_mode(0o700)) {
            warn(&format!("other users may read {} meanwhile: {error}", folder.text()));
        }
    }
    let found = metadata::Metadata::read(&sources, &work, args.snapshot.as_deref());
    let rescued = found.and_then(|metadata| {
        let shelves = ministry_bucket::shelves(metadata.map.cluster, args.tier_keys.clone());
        let chunks = sources.iter().map(|source| source.path.join("chunks")).collect();
        let cold = cold::ColdReader::new(Arc::clone(&metadata.tiers), shelves, chunks)?;
        files::write_tree(&sources, &metadata, cold, target)
    });
    if let Err(error) = fs::remove_dir_all(&work) {
        warn(&format!("cannot remove {}: {error}", work.text()));
    }
    let report = rescued?;
    report.print();
    let further =
        if report.lacks_cold_bytes { ", or with a bucket that works and --tier-keys" } else { "" };
    match report.missing.len() {
        0 => Ok(()),
        count => Err(anyhow!(
            "{count} of these lines need attention, those without 'note:': repeat this with the data folders of more nodes{further}"
        )
        .into()),
    }
}
