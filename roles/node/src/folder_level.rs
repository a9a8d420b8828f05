//! Writes the cluster's feature level into the data folder, so that older programs refuse it.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ministry_types::format::FeatureLevel;
use parking_lot::Mutex;

use crate::cluster_log::ClusterLog;
use crate::storekeeper::Threads;

/// Pause after a failed write.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

/// Raises the level in the marker of the data folder. Blocks until that is durable.
pub type RaiseMarker = Arc<dyn Fn(FeatureLevel) -> io::Result<()> + Send + Sync>;

/// The level that the data folder is known to demand. It is the lowest level until the first write.
#[derive(Default)]
pub struct FolderLevel(Mutex<FeatureLevel>);

impl FolderLevel {
    pub fn get(&self) -> FeatureLevel {
        *self.0.lock()
    }

    /// Follows the cluster log. A node that was rolled back at the last moment goes on with its
    /// level, and the finalization waits for it. Cancel safe.
    pub async fn follow(self: Arc<Self>, log: ClusterLog, raise: RaiseMarker, threads: Threads) {
        let mut routing = log.routing();
        let is_due = |level| self.get() < level && level <= log.machine.max_level();
        loop {
            let due = routing.wait_for(|routing| is_due(routing.folder_level));
            let Ok(level) = due.await.map(|routing| routing.folder_level) else { return };
            let raise = Arc::clone(&raise);
            match threads.call(move || raise(level)).await {
                Some(Ok(())) => *self.0.lock() = level,
                Some(Err(error)) => {
                    tracing::warn!(%error, %level, "cannot record the feature level; retrying");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                None => return,
            }
        }
    }
}
