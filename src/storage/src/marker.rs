//! The marker file that identifies a data folder.
//!
//! `ministryd` writes `ministry.toml` into its data folder when it joins a cluster. It checks
//! the file at every start, so that a swapped, wiped or unmounted disk is detected before any other
//! access. A lock on the folder keeps other processes out.
//!
//! # Invariants
//!
//! A check changes nothing in the folder. The marker is written atomically, and its ids
//! never change. Each problem has its own error, which says what is wrong, where, and what to do.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use ministry_types::format::{
    DATA_FOLDER_FORMAT, DATA_FOLDER_FORMAT_LEGACY, DATA_FOLDER_FORMAT_MIN, FeatureLevel,
    UnsupportedLevel,
};
use ministry_types::small_file;
use ministry_types::text::PathText;
use ministry_types::{ClusterId, NodeId};
use rustix::fs::FlockOperation;
use serde::{Deserialize, Serialize};

/// Name of the marker in the data folder.
pub const MARKER_FILE: &str = "ministry.toml";
/// Name of the lock file.
pub const LOCK_FILE: &str = "lock";

const NEW_MARKER_FILE: &str = "ministry.toml.new";

/// The content of the marker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Marker {
    /// Format of the folder.
    pub format: u32,
    /// The cluster that the node belongs to.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// Version of the program that created the folder.
    pub created_by: String,
    /// Programs below this feature level refuse the folder.
    pub level: FeatureLevel,
}

/// The marker as text. Its fields are parsed separately, so that each has its own error.
#[derive(Debug, Serialize, Deserialize)]
struct MarkerText {
    format: u32,
    level: Option<u32>,
    cluster: String,
    node: String,
    created_by: String,
    /// CRC-32C of the other fields, in hexadecimal.
    checksum: String,
}

/// The fields that newer markers have too.
#[derive(Debug, Deserialize)]
struct FormatOnly {
    format: u32,
    level: Option<u32>,
}

/// Why a data folder cannot be used. Nothing in it was changed.
#[derive(Debug, thiserror::Error)]
pub enum FolderError {
    /// The folder does not exist.
    #[error(
        "the data folder {} does not exist: mount its disk, or create it if this node is new",
        folder.text()
    )]
    NoFolder {
        /// The folder.
        folder: PathBuf,
    },
    /// The folder is empty.
    #[error(
        "the data folder {} is empty: if this node is new, join it to a cluster with a join token; \
         if it had data, its disk is not mounted or was wiped: mount it, or replace the node",
        folder.text()
    )]
    Empty {
        /// The folder.
        folder: PathBuf,
    },
    /// The folder has other files but no marker.
    #[error(
        "the folder {} has other files ({example} ...) but no {MARKER_FILE}: it is not a data \
         folder of Ministry; choose another folder",
        folder.text()
    )]
    NotOurs {
        /// The folder.
        folder: PathBuf,
        /// The name of one of the files.
        example: String,
    },
    /// The marker is from another cluster.
    #[error(
        "the data folder {} belongs to cluster {found}, but this node is of cluster {expected}: \
         the disks of two nodes were mixed up, or the settings name the wrong folder",
        folder.text()
    )]
    OtherCluster {
        /// The folder.
        folder: PathBuf,
        /// The cluster in the marker.
        found: ClusterId,
        /// The cluster of the node's certificate.
        expected: ClusterId,
    },
    /// The marker is from another node.
    #[error(
        "the data folder {} belongs to node {found}, but this node is {expected}: the disks of two \
         nodes were mixed up, or the node's key was replaced; a node with a new key joins as a new \
         node, with an empty folder",
        folder.text()
    )]
    OtherNode {
        /// The folder.
        folder: PathBuf,
        /// The node in the marker.
        found: NodeId,
        /// The node id of the key.
        expected: NodeId,
    },
    /// The folder was created by a newer version.
    #[error(
        "the data folder {} has format {found}; this version of ministryd knows formats up to \
         {DATA_FOLDER_FORMAT}: start the newer version again",
        folder.text()
    )]
    NewerFormat {
        /// The folder.
        folder: PathBuf,
        /// Its format.
        found: u32,
    },
    /// The folder was created by an older version.
    #[error(
        "the data folder {} has format {found} of an older version that was no release, and \
         cannot be converted: start that version again, or create a new cluster",
        folder.text()
    )]
    OlderFormat {
        /// The folder.
        folder: PathBuf,
        /// Its format.
        found: u32,
    },
    /// An upgrade to a newer version was finalized.
    #[error("the data folder {} cannot be rolled back: {reason}", folder.text())]
    NewerLevel {
        /// The folder.
        folder: PathBuf,
        /// Both levels.
        reason: UnsupportedLevel,
    },
    /// The marker is damaged.
    #[error(
        "{} is damaged ({reason}): check the disk; if it is sound, restore the file from a copy, \
         else replace the node",
        path.text()
    )]
    Corrupt {
        /// The marker.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// The folder already has a marker.
    #[error(
        "the data folder {} already belongs to a node: a node joins with an empty folder",
        folder.text()
    )]
    Taken {
        /// The folder.
        folder: PathBuf,
    },
    /// Another process has the lock.
    #[error(
        "the data folder {} is in use by another process: two nodes cannot share one",
        folder.text()
    )]
    InUse {
        /// The folder.
        folder: PathBuf,
    },
    /// An operation on the file system failed.
    #[error("cannot {action} {}: {source}", path.text())]
    Io {
        /// The operation.
        action: &'static str,
        /// The file or folder.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FolderError {
    let path = path.to_owned();
    move |source| FolderError::Io { action, path, source }
}

impl Marker {
    /// Returns the marker for a new folder of this version.
    pub fn new(cluster: ClusterId, node: NodeId) -> Marker {
        Marker {
            format: DATA_FOLDER_FORMAT,
            cluster,
            node,
            created_by: env!("CARGO_PKG_VERSION").to_owned(),
            level: FeatureLevel::SERVED_MIN,
        }
    }

    /// The oldest markers have no level, and their checksums do not cover one.
    fn stored_level(&self) -> Option<u32> {
        (self.level > FeatureLevel::UNRECORDED).then_some(self.level.0)
    }

    fn checksum(&self) -> String {
        let text = format!("{} {} {} {}", self.format, self.cluster, self.node, self.created_by);
        let text =
            self.stored_level().into_iter().fold(text, |text, level| format!("{text} {level}"));
        format!("{:08x}", crc32c::crc32c(text.as_bytes()))
    }

    /// Writes the marker into an existing folder without one. Durable on return. The caller holds
    /// the [`FolderLock`], so that no other process creates a marker at the same time.
    pub fn create(&self, folder: &Path) -> Result<(), FolderError> {
        if !folder.is_dir() {
            return Err(FolderError::NoFolder { folder: folder.to_owned() });
        }
        let path = folder.join(MARKER_FILE);
        if path.try_exists().map_err(io_error("check for", &path))? {
            return Err(FolderError::Taken { folder: folder.to_owned() });
        }
        self.write(folder)
    }

    /// Raises the format of a folder to that of this version, so that older versions refuse it.
    /// Durable on return. The caller holds the [`FolderLock`], and has not opened a store yet.
    pub fn upgrade(folder: &Path) -> Result<(), FolderError> {
        let marker = Marker::read(folder)?;
        if marker.format == DATA_FOLDER_FORMAT {
            // The last process may have ended between its rename and its sync.
            return sync_folder(folder);
        }
        Marker { format: DATA_FOLDER_FORMAT, ..marker }.write(folder)
    }

    /// Makes programs below this level refuse the folder. Durable on return. The caller holds the
    /// [`FolderLock`].
    pub fn raise_level(folder: &Path, level: FeatureLevel) -> Result<(), FolderError> {
        let marker = Marker::read(folder)?;
        if marker.level >= level {
            return sync_folder(folder);
        }
        Marker { level, ..marker }.write(folder)
    }

    fn write(&self, folder: &Path) -> Result<(), FolderError> {
        let path = folder.join(MARKER_FILE);
        let text = MarkerText {
            format: self.format,
            level: self.stored_level(),
            cluster: self.cluster.to_string(),
            node: self.node.to_string(),
            created_by: self.created_by.clone(),
            checksum: self.checksum(),
        };
        let new_path = folder.join(NEW_MARKER_FILE);
        let body = toml::to_string(&text).map_err(|error| FolderError::Io {
            action: "write",
            path: path.clone(),
            source: io::Error::other(error),
        })?;
        let comment = "# Whose data folder this is. Written by ministryd; do not change it.\n";
        let mut file = File::create(&new_path).map_err(io_error("write", &new_path))?;
        file.write_all(format!("{comment}{body}").as_bytes())
            .and_then(|()| file.sync_all())
            .map_err(io_error("write", &new_path))?;
        std::fs::rename(&new_path, &path).map_err(io_error("write", &path))?;
        sync_folder(folder)
    }

    /// Reads the marker of a folder, which may belong to any node.
    pub fn read(folder: &Path) -> Result<Marker, FolderError> {
        let path = folder.join(MARKER_FILE);
        let text = match File::open(&path).and_then(small_file::bytes) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(missing(folder)),
            Err(error) => return Err(io_error("read", &path)(error)),
        };
        let corrupt = |reason: String| FolderError::Corrupt { path: path.clone(), reason };
        let text = String::from_utf8(text).map_err(|_| corrupt("it is not text".to_owned()))?;
        let reason = |error: toml::de::Error| corrupt(error.message().to_owned());
        let FormatOnly { format, level } = toml::from_str(&text).map_err(reason)?;
        if format > DATA_FOLDER_FORMAT {
            return Err(FolderError::NewerFormat { folder: folder.to_owned(), found: format });
        }
        if format < DATA_FOLDER_FORMAT_MIN && format != DATA_FOLDER_FORMAT_LEGACY {
            return Err(FolderError::OlderFormat { folder: folder.to_owned(), found: format });
        }
        let level = level.map_or(FeatureLevel::UNRECORDED, FeatureLevel);
        level
            .check(FeatureLevel::SUPPORTED)
            .map_err(|reason| FolderError::NewerLevel { folder: folder.to_owned(), reason })?;
        let text: MarkerText = toml::from_str(&text).map_err(reason)?;
        let marker = Marker {
            format,
            cluster: text.cluster.parse().map_err(|error| corrupt(format!("{error}")))?,
            node: text.node.parse().map_err(|error| corrupt(format!("{error}")))?,
            created_by: text.created_by,
            level,
        };
        if marker.checksum() != text.checksum {
            return Err(corrupt("its checksum does not match".to_owned()));
        }
        Ok(marker)
    }

    /// Reads the marker of a folder, and checks that it belongs to this node.
    pub fn check(folder: &Path, cluster: ClusterId, node: NodeId) -> Result<Marker, FolderError> {
        let marker = Marker::read(folder)?;
        let folder = || folder.to_owned();
        if marker.cluster != cluster {
            let (found, expected) = (marker.cluster, cluster);
            return Err(FolderError::OtherCluster { folder: folder(), found, expected });
        }
        if marker.node != node {
            let (found, expected) = (marker.node, node);
            return Err(FolderError::OtherNode { folder: folder(), found, expected });
        }
        Ok(marker)
    }
}

fn sync_folder(folder: &Path) -> Result<(), FolderError> {
    File::open(folder).and_then(|dir| dir.sync_all()).map_err(io_error("sync", folder))
}

/// Returns why there is no marker.
fn missing(folder: &Path) -> FolderError {
    let owned = folder.to_owned();
    let entries = match std::fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return FolderError::NoFolder { folder: owned };
        }
        Err(error) => return io_error("read", folder)(error),
    };
    // Ignore what an interrupted join, a lock or a new file system leaves.
    let nothing = [LOCK_FILE, NEW_MARKER_FILE, "lost+found"];
    let names = entries.flatten().map(|entry| entry.file_name().text());
    match names.filter(|name| !nothing.contains(&name.as_str())).min() {
        Some(example) => FolderError::NotOurs { folder: owned, example },
        None => FolderError::Empty { folder: owned },
    }
}

/// Exclusive use of a folder, until the value is dropped or the process ends.
#[derive(Debug)]
pub struct FolderLock {
    _file: File,
}

impl FolderLock {
    /// Returns whether a process has the lock. Changes nothing.
    pub fn is_held(folder: &Path) -> bool {
        File::open(folder.join(LOCK_FILE)).is_ok_and(|file| {
            rustix::fs::flock(&file, FlockOperation::NonBlockingLockShared)
                == Err(rustix::io::Errno::WOULDBLOCK)
        })
    }

    /// Takes the lock without waiting.
    pub fn take(folder: &Path) -> Result<FolderLock, FolderError> {
        if !folder.is_dir() {
            return Err(FolderError::NoFolder { folder: folder.to_owned() });
        }
        let path = folder.join(LOCK_FILE);
        let file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(false)
            .open(&path)
            .map_err(io_error("open", &path))?;
        match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(FolderLock { _file: file }),
            Err(rustix::io::Errno::WOULDBLOCK) => {
                Err(FolderError::InUse { folder: folder.to_owned() })
            }
            Err(error) => Err(io_error("lock", &path)(error.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn marker() -> Marker {
        Marker::new(ClusterId([1; 16]), NodeId([2; 32]))
    }

    fn made() -> tempfile::TempDir {
        let folder = tempfile::tempdir().unwrap();
        marker().create(folder.path()).unwrap();
        folder
    }

    fn listing(folder: &Path) -> Vec<(String, Vec<u8>)> {
        let entries = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap());
        let mut files: Vec<_> = entries
            .map(|e| (e.file_name().into_string().unwrap(), std::fs::read(e.path()).unwrap()))
            .collect();
        files.sort();
        files
    }

    #[test]
    fn a_marker_reads_back_and_is_never_replaced() {
        let folder = made();
        let (cluster, node) = (marker().cluster, marker().node);
        assert_eq!(Marker::check(folder.path(), cluster, node).unwrap(), marker());
        let other = Marker::new(ClusterId([9; 16]), NodeId([9; 32]));
        assert!(matches!(other.create(folder.path()), Err(FolderError::Taken { .. })));
        assert_eq!(Marker::read(folder.path()).unwrap(), marker());
    }

    #[test]
    fn what_is_wrong_with_a_folder_is_told_apart_and_nothing_is_changed() {
        let ask = |folder: &Path| {
            let before = folder.is_dir().then(|| listing(folder));
            let error = Marker::check(folder, ClusterId([1; 16]), NodeId([2; 32])).unwrap_err();
            assert_eq!(before, folder.is_dir().then(|| listing(folder)));
            assert!(error.to_string().contains(folder.to_str().unwrap()), "{error}");
            error
        };
        let empty = tempfile::tempdir().unwrap();
        assert!(matches!(ask(empty.path()), FolderError::Empty { .. }));
        assert!(matches!(ask(&empty.path().join("x")), FolderError::NoFolder { .. }));
        std::fs::write(empty.path().join("thesis.tex"), "x").unwrap();
        assert!(matches!(ask(empty.path()), FolderError::NotOurs { example, .. }
            if example == "thesis.tex"));

        let other = tempfile::tempdir().unwrap();
        Marker::new(ClusterId([3; 16]), NodeId([2; 32])).create(other.path()).unwrap();
        assert!(matches!(ask(other.path()), FolderError::OtherCluster { found, .. }
            if found == ClusterId([3; 16])));
        let other = tempfile::tempdir().unwrap();
        Marker::new(ClusterId([1; 16]), NodeId([4; 32])).create(other.path()).unwrap();
        assert!(matches!(ask(other.path()), FolderError::OtherNode { .. }));
        let newer = tempfile::tempdir().unwrap();
        std::fs::write(newer.path().join(MARKER_FILE), "format = 99\nnew_thing = 1\n").unwrap();
        assert!(matches!(ask(newer.path()), FolderError::NewerFormat { found: 99, .. }));
        let older = tempfile::tempdir().unwrap();
        std::fs::write(older.path().join(MARKER_FILE), "format = 2\nold_thing = 1\n").unwrap();
        assert!(matches!(ask(older.path()), FolderError::OlderFormat { found: 2, .. }));
    }

    #[test]
    fn every_flipped_bit_that_changes_what_a_marker_says_is_noticed() {
        let folder = made();
        let path = folder.path().join(MARKER_FILE);
        let whole = std::fs::read(&path).unwrap();
        for at in 0..whole.len() {
            let mut damaged = whole.clone();
            damaged[at] ^= 2;
            std::fs::write(&path, damaged).unwrap();
            match Marker::read(folder.path()) {
                Ok(read) => assert_eq!(read, marker(), "byte {at}"),
                Err(
                    FolderError::Corrupt { .. }
                    | FolderError::NewerFormat { .. }
                    | FolderError::NewerLevel { .. }
                    | FolderError::OlderFormat { .. },
                ) => {}
                Err(other) => panic!("byte {at}: {other}"),
            }
        }
        std::fs::write(&path, &whole[..whole.len() / 2]).unwrap();
        assert!(matches!(Marker::read(folder.path()), Err(FolderError::Corrupt { .. })));
    }

    #[test]
    fn a_folder_of_a_higher_level_is_refused_also_without_that_line() {
        let folder = made();
        Marker::raise_level(folder.path(), FeatureLevel(1)).unwrap();
        assert_eq!(Marker::read(folder.path()).unwrap(), marker());
        Marker::raise_level(folder.path(), FeatureLevel(99)).unwrap();
        assert!(matches!(Marker::read(folder.path()), Err(FolderError::NewerLevel { .. })));
        let path = folder.path().join(MARKER_FILE);
        let edited = std::fs::read_to_string(&path).unwrap().replace("level = 99", "");
        std::fs::write(path, edited).unwrap();
        assert!(matches!(Marker::read(folder.path()), Err(FolderError::Corrupt { .. })));
    }

    #[test]
    fn a_second_process_is_kept_out() {
        let folder = tempfile::tempdir().unwrap();
        let lock = FolderLock::take(folder.path()).unwrap();
        // A `flock` lock belongs to the open file, so a second open acts like another process.
        assert!(matches!(FolderLock::take(folder.path()), Err(FolderError::InUse { .. })));
        drop(lock);
        FolderLock::take(folder.path()).unwrap();
    }

    #[test]
    fn an_upgrade_changes_only_the_format_and_can_be_repeated_after_a_failure() {
        let folder = tempfile::tempdir().unwrap();
        let (path, new) = (folder.path(), folder.path().join(NEW_MARKER_FILE));
        let old = Marker { format: 3, created_by: "old".to_owned(), ..marker() };
        old.create(path).unwrap();
        std::fs::create_dir(&new).unwrap();
        assert!(matches!(Marker::upgrade(path), Err(FolderError::Io { .. })));
        assert_eq!(Marker::read(path).unwrap(), old);

        std::fs::remove_dir(&new).unwrap();
        std::fs::write(&new, "left by a crash").unwrap();
        Marker::upgrade(path).unwrap();
        assert_eq!(Marker::read(path).unwrap(), Marker { format: 4, ..old });

        std::fs::create_dir(&new).unwrap();
        Marker::upgrade(path).expect("later starts write nothing");
    }
}
