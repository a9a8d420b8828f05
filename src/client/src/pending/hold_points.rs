//! Lets a test stop a mount's work at a named point. `tests/README.md` lists the points.
//!
//! A test arms a point by listening on a Unix socket with its name. Work that comes to the point connects, and goes on
//! when the test closes the connection. So a test that dies holds nothing.
//!
//! # Invariants
//!
//! Until [`enable`] is called, a point costs one atomic read.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use ministry_types::limits::BACKLOG_AGE_MAX;
use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

static FOLDER: OnceLock<PathBuf> = OnceLock::new();

/// Makes this process look for armed points in a folder.
pub fn enable(folder: PathBuf) {
    tracing::warn!(?folder, "a test can hold requests");
    FOLDER.get_or_init(|| folder);
}

/// Waits while a test holds this point.
pub async fn pass(point: &str) {
    pass_for(point, b"").await;
}

/// As [`pass`], for the point whose name is `prefix` followed by that of a file.
pub async fn pass_for(prefix: &str, name: &[u8]) {
    if let Some(folder) = FOLDER.get() {
        // Boxed, because the future of each request contains this one.
        Box::pin(await_release(folder, [prefix.as_bytes(), name].concat())).await;
    }
}

async fn await_release(folder: &Path, point: Vec<u8>) {
    if let Ok(mut test) = UnixStream::connect(folder.join(OsStr::from_bytes(&point))).await {
        let _closed = test.read_u8().await;
    }
}

/// Returns the age of unsent changes at which further ones wait. A test that holds some must be able to add others.
pub(crate) fn backlog_age_max() -> Duration {
    if FOLDER.get().is_some() { Duration::from_hours(1) } else { BACKLOG_AGE_MAX }
}
