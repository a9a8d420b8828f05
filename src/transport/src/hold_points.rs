//! Lets a test stop the work of a mount or a node at a named point. `tests/README.md` lists the points.
//!
//! A test arms a point by listening on a Unix socket with its name. Work that comes to the point connects, and goes on
//! when the test closes the connection. So a test that dies holds nothing.
//!
//! # Invariants
//!
//! Unless [`enable_if_asked`] has found its variable, a point costs one atomic read.

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::OnceLock;

use tokio::io::AsyncReadExt;
use tokio::net::UnixStream;

/// Names the folder in which a test arms its points.
const VARIABLE: &str = "MINISTRY_TEST_HOLD_POINTS";

static FOLDER: OnceLock<PathBuf> = OnceLock::new();

/// Makes this process look for armed points, if its environment names a folder for them.
pub fn enable_if_asked() {
    if let Some(folder) = std::env::var_os(VARIABLE) {
        tracing::warn!(?folder, "a test can hold requests");
        FOLDER.get_or_init(|| folder.into());
    }
}

/// Returns whether a test can hold the work of this process.
pub fn are_enabled() -> bool {
    FOLDER.get().is_some()
}

/// Waits while a test holds this point.
pub async fn pass(point: &str) {
    pass_for(point, "").await;
}

/// As [`pass`], for the point whose name is `prefix` followed by that of a file or a ministry.
pub async fn pass_for(prefix: &str, name: impl Display) {
    if let Some(folder) = FOLDER.get() {
        // Boxed, because the future of each request contains this one.
        Box::pin(await_release(folder.join(format!("{prefix}{name}")))).await;
    }
}

async fn await_release(point: PathBuf) {
    if let Ok(mut test) = UnixStream::connect(point).await {
        let _closed = test.read_u8().await;
    }
}
