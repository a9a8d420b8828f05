//! The output of `watch`.

use serde::Serialize;

/// One line of `watch`.
#[derive(Debug, Serialize)]
pub struct WatchEventOut {
    /// Its position in the change feed.
    pub id: u64,
    /// What has happened.
    pub kind: &'static str,
    /// The watched path, and the names below it.
    pub path: String,
    /// `file`, `directory`, `symlink` or `other`.
    #[serde(rename = "type")]
    pub file_type: &'static str,
    /// The object.
    pub inode: u64,
    /// The directory with the name.
    pub parent: u64,
    /// The time of the change.
    pub time: String,
    /// The user who has made it, if that is known.
    pub uid: Option<u32>,
    /// The client through which they have made it, if that is known.
    pub client: Option<String>,
}

/// `watch --off`.
#[derive(Debug, Serialize)]
pub struct FeedOffOut {
    /// The path of the volume.
    pub volume: String,
    /// An enclosing volume whose feed still records its changes.
    pub recorded_by: Option<String>,
}
