//! The output of `client list` and `client limit`.

use serde::Serialize;

/// `client list`.
#[derive(Debug, Serialize)]
pub struct GrantsOut {
    /// The limited clients that are not revoked.
    pub clients: Vec<GrantOut>,
}

/// The grant of a client.
#[derive(Debug, Default, Serialize)]
pub struct GrantOut {
    /// Id of the client.
    pub client: String,
    /// Number of its volume.
    pub volume: u64,
    /// The root of that volume, unless it was removed.
    pub path: Option<String>,
    /// `--read-only`.
    pub read_only: bool,
    /// `--root-squash`.
    pub root_squash: bool,
    /// `--all-squash`.
    pub all_squash: Option<String>,
    /// `--map-uids`.
    pub map_uids: Option<String>,
    /// `--map-gids`.
    pub map_gids: Option<String>,
    /// All but the path, in words.
    pub rights: String,
}
