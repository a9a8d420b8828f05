//! The output of `volume`.

use serde::Serialize;

/// `volume list`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct VolumesOut {
    /// The volumes, by their paths.
    pub volumes: Vec<VolumeOut>,
}

/// `volume create` and `volume remove`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct VolumeOut {
    /// The inode number of its root.
    pub volume: u64,
    /// Its present path.
    pub path: String,
    /// The volume around it.
    pub parent: Option<u64>,
    /// `ready`, `labelling`, `dissolving` or `removed`.
    pub state: &'static str,
    /// The kinds of its own settings: `quota`, `trash`, `feed`.
    pub settings: Vec<&'static str>,
    /// Its own limit of the sizes.
    pub limit_bytes: Option<u64>,
    /// Its own limit of the inodes.
    pub limit_files: Option<u64>,
    /// How long its trash keeps removed names. `null`: as in the volume around it.
    pub keep_seconds: Option<u64>,
    /// The bound of its own trash.
    pub trash_max_bytes: Option<u64>,
    /// What that trash takes on one replica. Only `volume list` measures it.
    pub trash_bytes: Option<u64>,
}
