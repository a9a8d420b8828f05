//! The data folder of a node: its layout, its owner and the checks before it is used.
//!
//! ```text
//! ministry.toml    marker: cluster, node and format                identity/   key, certificate
//! ministryd.toml   settings                                        addresses   other nodes
//! founding.toml    first node, until its first start: authority    lock        held by the process
//! log/ state/ chunks/ snapshots/   the stores; stores-made: the stores must exist from now on
//! files/           hard links to the file data, by name            files-pass  progress of their update
//! failed           the last process ended with a storage failure   successor/  the next identity
//! converting       the stores of release 880a9c3 are being converted
//! damaged/         identity and stores from before the node joined again
//! spare/           space and inodes for a start on a full disk
//! ```
//!
//! # Invariants
//!
//! A folder of another node is refused before anything in it is changed. A node whose stores are
//! lost does not start with empty ones, because it would then deny writes that it acknowledged. If
//! `stores-made` is lost too, it starts, and the cluster refuses it.

pub mod legacy;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, anyhow};
use ministry_roles_node::Founding;
use ministry_storage::chunk_store::read_cluster;
use ministry_storage::marker::MARKER_FILE;
use ministry_storage::{FolderError, FolderLock, Marker};
use ministry_transport::{Identity, Role};
use ministry_types::address::parse_list;
use ministry_types::format::FeatureLevel;
use ministry_types::settings::{
    ADDRESSES_FILE, FOUNDING_FILE, FoundingFile, NodeSettings, SETTINGS_FILE,
};
use ministry_types::small_file;
use ministry_types::text::PathText;
use ministry_types::{Address, ClusterId, NodeId, StoresId};

use crate::failure::Failure;
use crate::settings;
use crate::spare::Spare;

/// The folder for the key and the certificates.
pub const IDENTITY_FOLDER: &str = "identity";
const STORES_MADE_FILE: &str = "stores-made";
const FAILED_FILE: &str = "failed";
const SUCCESSOR_FOLDER: &str = "successor";
/// The folder for the stores and the identity of a node that has joined again.
pub const DAMAGED_FOLDER: &str = "damaged";
/// What is moved there. The identity comes first, so that it cannot run without its stores.
const SET_ASIDE: [&str; 7] =
    [IDENTITY_FOLDER, MARKER_FILE, FOUNDING_FILE, STORES_MADE_FILE, "log", "state", "snapshots"];
/// The stores, each with something that it always has.
const STORES: [(&str, &str); 3] = [("log", "db"), ("state", "CURRENT"), ("chunks", "objects")];

/// What to do with a node that has lost a store.
const JOIN_ANEW: &str = "do not put an older copy back, but let this machine join with an empty \
                         folder, and run `ministryctl node replace`";

/// Files that an unfinished join or mkfs leaves behind.
const UNFINISHED: [&str; 8] = [
    IDENTITY_FOLDER,
    SETTINGS_FILE,
    ADDRESSES_FILE,
    "ministryd.new",
    "addresses.new",
    "ministry.toml.new",
    "lock",
    "lost+found",
];

/// Result of a read-only check of a data folder.
#[derive(Debug)]
pub struct Inspected {
    /// Key and certificate of the node.
    pub identity: Identity,
    /// Id of the node.
    pub node: NodeId,
    /// The node creates a cluster and has not started yet.
    pub is_new: bool,
}

/// Checks that a folder is complete and belongs to its node. Changes nothing.
pub fn inspect(path: &Path) -> Result<Inspected, Failure> {
    let max_level = FeatureLevel::of_process().map_err(Failure::usage)?;
    let is_new = match Marker::read(path) {
        Ok(_) => false,
        // First start of the first node of a cluster.
        Err(FolderError::NotOurs { .. }) if path.join(FOUNDING_FILE).exists() => true,
        Err(FolderError::NotOurs { .. }) if is_unfinished(path) => {
            return Err(Failure::folder(anyhow!(
                "joining with the data folder {} was not finished: run `ministryd join` again \
                 with the same token and folder",
                path.text()
            )));
        }
        Err(error) => return Err(Failure::folder(error)),
    };
    let identity =
        Identity::load(&path.join(IDENTITY_FOLDER), Role::Node).map_err(Failure::folder)?;
    check_authority(&identity)?;
    let node = identity.node().ok_or_else(|| anyhow!("not a node certificate"))?;
    if !is_new {
        let marker = Marker::check(path, identity.peer().cluster, node).map_err(Failure::folder)?;
        marker.level.check(max_level).map_err(Failure::folder)?;
    }
    check_stores(path)?;
    check_file_data(path, identity.peer().cluster)?;
    Ok(Inspected { identity, node, is_new })
}

/// Returns the storage failure with which the last process ended.
pub fn last_failure(path: &Path) -> Option<String> {
    fs::File::open(path.join(FAILED_FILE)).and_then(ministry_types::small_file::text).ok()
}

/// Returns whether a folder has complete stores in the present format.
pub fn has_readable_stores(path: &Path) -> bool {
    path.join(STORES_MADE_FILE).exists()
        && Marker::read(path).is_ok_and(|marker| !legacy::is_unconverted(path, &marker))
}

/// A data folder that belongs to this node and is locked by this process.
#[derive(Debug)]
pub struct DataFolder {
    /// Path of the folder.
    pub path: PathBuf,
    /// Key and certificate of the node.
    pub identity: Identity,
    /// Id of the node.
    pub node: NodeId,
    _lock: FolderLock,
}

impl DataFolder {
    /// Opens and locks the data folder of a node that has joined or creates a cluster.
    pub fn open(path: &Path) -> Result<DataFolder, Failure> {
        if path.join(SUCCESSOR_FOLDER).join(MARKER_FILE).exists() {
            let _lock = FolderLock::take(path).map_err(Failure::folder)?;
            Spare::of(path).release_if_short();
            install_successor(path)
                .with_context(|| format!("cannot give {} its new identity", path.text()))?;
        }
        let Inspected { identity, node, is_new } = inspect(path)?;
        let lock = FolderLock::take(path).map_err(Failure::folder)?;
        Spare::of(path).release_if_short();
        if is_new {
            Marker::new(identity.peer().cluster, node).create(path).map_err(Failure::folder)?;
        } else {
            legacy::convert(path)?;
            Marker::upgrade(path).map_err(Failure::folder)?;
            Marker::raise_level(path, FeatureLevel::SERVED_MIN).map_err(Failure::folder)?;
        }
        Ok(DataFolder { path: path.to_owned(), identity, node, _lock: lock })
    }

    /// Returns the path of a store.
    pub fn store(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }

    /// Creates the folder of a store if it does not exist, and returns its path.
    pub fn make_store(&self, name: &str) -> anyhow::Result<PathBuf> {
        let path = self.store(name);
        fs::create_dir_all(&path).with_context(|| format!("cannot make {}", path.text()))?;
        Ok(path)
    }

    /// Returns whether the stores were created completely.
    pub fn has_stores(&self) -> bool {
        self.path.join(STORES_MADE_FILE).exists()
    }

    /// Returns whether the last process ended with a storage failure.
    pub fn has_failed(&self) -> bool {
        self.path.join(FAILED_FILE).exists()
    }

    /// Records why the next start must examine the stores, or that it need not. Best effort: damage that stays leads to
    /// another failure.
    pub fn set_failed(&self, reason: Option<&str>) {
        let path = self.path.join(FAILED_FILE);
        let _ = match reason {
            Some(reason) => fs::write(path, reason),
            None => fs::remove_file(path),
        };
    }

    /// Saves the identity that the folder gets when it is opened the next time. The marker comes last and commits that.
    pub fn save_successor(&self, identity: &Identity, level: FeatureLevel) -> anyhow::Result<()> {
        let successor = self.make_store(SUCCESSOR_FOLDER)?;
        let node = identity.node().context("not a node certificate")?;
        identity.save(&successor.join(IDENTITY_FOLDER))?;
        Ok(Marker { level, ..Marker::new(identity.peer().cluster, node) }.create(&successor)?)
    }

    /// Records that the stores exist, and returns their id. From now on, the node does not start
    /// without them.
    pub fn stores_are_made(&self) -> anyhow::Result<StoresId> {
        let path = self.path.join(STORES_MADE_FILE);
        match fs::File::open(&path).and_then(small_file::text) {
            Ok(text) => {
                let id = text.lines().find_map(|line| line.strip_prefix("id "));
                let id = id.and_then(|id| id.trim().parse().ok());
                id.with_context(|| format!("{} is damaged: {JOIN_ANEW}", path.text()))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let id = StoresId(rand::random());
                let text = "The stores of this node exist; it does not start without them.";
                write_file(&path, &format!("{text}\nid {id}\n"))?;
                Ok(id)
            }
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.text())),
        }
    }

    /// Returns the authority's key of a new cluster, until the cluster log has it.
    pub fn founding(&self) -> Result<Option<Founding>, Failure> {
        let path = self.path.join(FOUNDING_FILE);
        let text = match fs::File::open(&path).and_then(small_file::text) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(anyhow!("cannot read {}: {error}", path.text()).into()),
        };
        let file: FoundingFile = toml::from_str(&text).map_err(|error| {
            let reason = error.message().to_owned();
            Failure::folder(anyhow!(
                "{} is damaged ({reason}): run `ministryctl network create` again",
                path.text()
            ))
        })?;
        Ok(Some(Founding {
            cluster: self.identity.peer().cluster,
            authority: file.authority,
            initial_nodes: file.initial_nodes,
        }))
    }

    /// Removes the founding file, after the cluster log has the authority's key.
    pub fn forget_founding(&self) -> anyhow::Result<()> {
        let path = self.path.join(FOUNDING_FILE);
        fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.text()))?;
        fs::File::open(&self.path)
            .and_then(|folder| folder.sync_all())
            .with_context(|| format!("cannot sync {}", self.path.text()))
    }

    /// Returns the nodes known at the last run, if any. The cluster map in the log has them too.
    pub fn addresses(&self) -> Vec<Address> {
        read_addresses(&self.path)
    }
}

/// Returns the addresses of the other nodes that a data folder has.
pub fn read_addresses(folder: &Path) -> Vec<Address> {
    let read = fs::File::open(folder.join(ADDRESSES_FILE)).and_then(small_file::text);
    let text = read.unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            tracing::warn!(%error, "the file 'addresses' is ignored");
        }
        String::new()
    });
    let warn = |error: &String| tracing::warn!(error, "a line of the file 'addresses' is ignored");
    parse_list(&text).filter_map(|line| line.inspect_err(warn).ok()).collect()
}

/// Returns the renames that replace the identity and set its stores aside, in order.
fn succession(path: &Path) -> impl Iterator<Item = (PathBuf, PathBuf)> {
    let old = SET_ASIDE.map(|name| (path.join(name), path.join(DAMAGED_FOLDER).join(name)));
    let new = [IDENTITY_FOLDER, MARKER_FILE]
        .map(|name| (path.join(SUCCESSOR_FOLDER).join(name), path.join(name)));
    old.into_iter().chain(new)
}

/// Makes these renames. Continues after a crash between any two.
fn install_successor(path: &Path) -> io::Result<()> {
    fs::create_dir_all(path.join(DAMAGED_FOLDER))?;
    for (from, to) in succession(path) {
        if from.try_exists()? && !to.try_exists()? {
            fs::rename(&from, &to)?;
            for folder in [to.parent(), from.parent()].into_iter().flatten() {
                fs::File::open(folder)?.sync_all()?;
            }
        }
    }
    fs::remove_dir_all(path.join(SUCCESSOR_FOLDER))
}

fn check_stores(path: &Path) -> Result<(), Failure> {
    if !path.join(STORES_MADE_FILE).exists() {
        return Ok(());
    }
    let missing = STORES.iter().find(|(store, content)| !path.join(store).join(content).exists());
    missing.map_or(Ok(()), |(store, _)| {
        Err(Failure::folder(anyhow!(
            "the folder '{store}' in {} is missing or empty, so this node would deny writes that it \
             acknowledged: mount its disk if that is missing; otherwise {JOIN_ANEW}",
            path.text()
        )))
    })
}

fn check_file_data(path: &Path, cluster: ClusterId) -> Result<(), Failure> {
    let other = read_cluster(&path.join("chunks")).filter(|named| *named != cluster);
    other.map_or(Ok(()), |other| {
        Err(Failure::folder(anyhow!(
            "the folder 'chunks' in {} belongs to cluster {other}, and this node to cluster \
             {cluster}: mount the disk of this node there; if that is lost, {JOIN_ANEW}",
            path.text()
        )))
    })
}

fn check_authority(identity: &Identity) -> Result<(), Failure> {
    if identity.authority_until() > now_seconds() {
        return Ok(());
    }
    Err(Failure::folder(anyhow!(
        "the authority of this cluster has expired: check the clock of this machine; if it is \
         right, keep all data folders: `ministryctl rescue` copies the files out of them"
    )))
}

/// Returns whether the folder contains only the files of an unfinished join.
fn is_unfinished(path: &Path) -> bool {
    path.join(IDENTITY_FOLDER).is_dir() && only_beginnings(path).unwrap_or(false)
}

fn only_beginnings(path: &Path) -> io::Result<bool> {
    for entry in fs::read_dir(path)? {
        let name = entry?.file_name();
        if !UNFINISHED.iter().any(|known| name == *known) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// A folder that is becoming the data folder of a node.
#[derive(Debug)]
pub struct NewFolder {
    path: PathBuf,
    _lock: FolderLock,
}

impl NewFolder {
    /// Creates the folder, or uses one that is empty or contains an unfinished join.
    pub fn begin(path: &Path) -> Result<NewFolder, Failure> {
        use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
        let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
        made.with_context(|| format!("cannot create the data folder {}", path.text()))?;
        let usable = only_beginnings(path)
            .with_context(|| format!("cannot read the data folder {}", path.text()))?;
        if !usable {
            return Err(Failure::folder(anyhow!(
                "the folder {} is not empty: to start the node in it, use `ministryd run`; to join \
                 a new node, choose another folder",
                path.text()
            )));
        }
        let lock = FolderLock::take(path).map_err(Failure::folder)?;
        // Everybody may read the root of a new file system. A volume of another owner keeps its mode.
        let _ = fs::set_permissions(path, fs::Permissions::from_mode(0o700));
        Ok(NewFolder { path: path.to_owned(), _lock: lock })
    }

    /// Returns the folder for the key and the certificate.
    pub fn identity(&self) -> PathBuf {
        self.path.join(IDENTITY_FOLDER)
    }

    /// Writes all files; the marker comes last, because it makes the folder a valid data folder.
    pub fn finish(
        self,
        identity: &Identity,
        settings: &NodeSettings,
        addresses: &[Address],
        level: FeatureLevel,
    ) -> Result<(), Failure> {
        let node = identity.node().ok_or_else(|| anyhow!("not a node certificate"))?;
        write_addresses(&self.path, addresses)?;
        write_file(&self.path.join(SETTINGS_FILE), &settings::write(settings)?)?;
        identity.save(&self.identity())?;
        Marker { level, ..Marker::new(identity.peer().cluster, node) }
            .create(&self.path)
            .map_err(Failure::folder)
    }
}

/// Writes the addresses of the other nodes.
pub fn write_addresses(folder: &Path, addresses: &[Address]) -> anyhow::Result<()> {
    let mut text = "# Nodes of the cluster to contact before the cluster log is read.\n".to_owned();
    addresses.iter().for_each(|address| text.push_str(&format!("{address}\n")));
    write_file(&folder.join(ADDRESSES_FILE), &text)
}

/// Replaces a file atomically. The new content is synced when this returns.
fn write_file(path: &Path, text: &str) -> anyhow::Result<()> {
    let temporary = path.with_extension("new");
    let write = || -> io::Result<()> {
        let mut file = fs::File::create(&temporary)?;
        io::Write::write_all(&mut file, text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&temporary, path)?;
        path.parent().map_or(Ok(()), |folder| fs::File::open(folder)?.sync_all())
    };
    write().with_context(|| format!("cannot write {}", path.text()))
}

/// Seconds since 1970.
pub fn now_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ministry_transport::{Authority, PrivateKey};

    use super::*;

    #[test]
    fn a_new_identity_is_installed_after_a_crash_at_any_step() {
        for done in 0..SET_ASIDE.len() + 2 {
            let folder = tempfile::tempdir().unwrap();
            let path = folder.path();
            for name in [DAMAGED_FOLDER, SUCCESSOR_FOLDER] {
                fs::create_dir(path.join(name)).unwrap();
            }
            for (step, (from, _)) in succession(path).enumerate() {
                fs::write(from, [step as u8]).unwrap();
            }
            succession(path).take(done).for_each(|(from, to)| fs::rename(from, to).unwrap());
            install_successor(path).unwrap();
            for (step, (_, to)) in succession(path).enumerate() {
                assert_eq!(fs::read(to).unwrap(), [step as u8], "after {done} steps");
            }
        }
    }
    use crate::failure::Kind;

    fn identity(folder: &NewFolder, authority: &Authority) -> Identity {
        let now = now_seconds();
        let key = PrivateKey::load_or_create(&folder.identity(), Role::Node).unwrap();
        let signed =
            authority.sign(key.public(), Role::Node, now, Duration::from_secs(3600)).unwrap();
        Identity::new(key, &signed.pem, &authority.certificate_pem()).unwrap()
    }

    fn joined(path: &Path, authority: &Authority) {
        let folder = NewFolder::begin(path).unwrap();
        let identity = identity(&folder, authority);
        let settings = NodeSettings::default();
        folder
            .finish(&identity, &settings, &[([10, 0, 0, 1], 7400).into()], FeatureLevel::SERVED_MIN)
            .unwrap();
    }

    fn refused(path: &Path) -> String {
        let failure = DataFolder::open(path).unwrap_err();
        assert_eq!(failure.kind, Kind::Folder, "{failure}");
        failure.to_string()
    }

    #[test]
    fn a_joined_folder_opens_for_one_process_at_a_time() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("node");
        joined(&path, &Authority::create(now_seconds()).unwrap());
        let folder = DataFolder::open(&path).unwrap();
        assert_eq!(folder.addresses().len(), 1);
        assert!(folder.founding().unwrap().is_none());
        assert!(DataFolder::open(&path).is_err(), "a second process");
        drop(folder);
        DataFolder::open(&path).unwrap();
        assert!(NewFolder::begin(&path).is_err(), "a node is never joined twice");
    }

    #[test]
    fn only_the_process_that_opens_a_folder_upgrades_its_format() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path();
        joined(path, &Authority::create(now_seconds()).unwrap());
        let old = Marker { format: 3, ..Marker::read(path).unwrap() };
        fs::remove_file(path.join(MARKER_FILE)).unwrap();
        old.create(path).unwrap();
        let running = FolderLock::take(path).unwrap();
        inspect(path).unwrap();
        assert!(refused(path).contains("in use"));
        assert_eq!(Marker::read(path).unwrap(), old);
        drop(running);
        DataFolder::open(path).unwrap();
        assert_eq!(Marker::read(path).unwrap().format, 4);
    }

    #[test]
    fn a_join_that_was_cut_off_is_named_and_can_be_repeated_with_the_same_key() {
        let parent = tempfile::tempdir().unwrap();
        let authority = Authority::create(now_seconds()).unwrap();
        let first = NewFolder::begin(parent.path()).unwrap();
        let id = identity(&first, &authority).node();
        drop(first);
        assert!(refused(parent.path()).contains("was not finished"));
        let again = NewFolder::begin(parent.path()).unwrap();
        assert_eq!(identity(&again, &authority).node(), id);
    }

    #[test]
    fn a_folder_of_another_cluster_or_with_other_things_is_refused_unchanged() {
        let parent = tempfile::tempdir().unwrap();
        let (one, other) = (parent.path().join("one"), parent.path().join("other"));
        joined(&one, &Authority::create(now_seconds()).unwrap());
        joined(&other, &Authority::create(now_seconds()).unwrap());
        fs::copy(other.join("ministry.toml"), one.join("ministry.toml")).unwrap();
        assert!(refused(&one).contains("belongs to cluster"));

        let home = parent.path().join("home");
        fs::create_dir(&home).unwrap();
        fs::write(home.join("thesis.tex"), "text").unwrap();
        assert!(refused(&home).contains("thesis.tex"));
        assert!(NewFolder::begin(&home).is_err());
        assert_eq!(fs::read_dir(&home).unwrap().count(), 1, "nothing was written");
        assert!(refused(&parent.path().join("nowhere")).contains("does not exist"));
    }

    #[test]
    fn a_node_that_lost_its_stores_does_not_begin_anew() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("node");
        joined(&path, &Authority::create(now_seconds()).unwrap());
        let folder = DataFolder::open(&path).unwrap();
        for (store, content) in STORES {
            fs::write(folder.make_store(store).unwrap().join(content), "content").unwrap();
        }
        let id = folder.stores_are_made().unwrap();
        drop(folder);
        let folder = DataFolder::open(&path).unwrap();
        assert_eq!(folder.stores_are_made().unwrap(), id);
        drop(folder);
        fs::remove_file(path.join("log/db")).unwrap();
        assert!(refused(&path).contains("'log'"));
        fs::remove_dir(path.join("log")).unwrap();
        assert!(refused(&path).contains("'log'"));
        // Without the record too, the node starts with new stores. The cluster refuses them.
        fs::remove_file(path.join(STORES_MADE_FILE)).unwrap();
        assert_ne!(DataFolder::open(&path).unwrap().stores_are_made().unwrap(), id);
    }

    #[test]
    fn a_founding_folder_becomes_a_nodes_and_forgets_the_authority() {
        let parent = tempfile::tempdir().unwrap();
        let authority = Authority::create(now_seconds()).unwrap();
        let folder = NewFolder::begin(parent.path()).unwrap();
        identity(&folder, &authority).save(&folder.identity()).unwrap();
        drop(folder);
        let file = FoundingFile { initial_nodes: 5, authority: authority.to_pem() };
        let path = parent.path().join(FOUNDING_FILE);
        fs::write(&path, toml::to_string(&file).unwrap()).unwrap();
        let folder = DataFolder::open(parent.path()).unwrap();
        let founding = folder.founding().unwrap().unwrap();
        assert_eq!((founding.initial_nodes, founding.cluster), (5, authority.cluster()));
        drop(folder);
        let folder = DataFolder::open(parent.path()).unwrap();
        assert!(folder.founding().unwrap().is_some(), "kept until the log holds it");
        folder.forget_founding().unwrap();
        assert!(folder.founding().unwrap().is_none() && !path.exists());
        drop(folder);
        DataFolder::open(parent.path()).unwrap();
    }
}
