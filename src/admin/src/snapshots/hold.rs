//! Keeps a snapshot from its schedule, and a temporary one from its end, while a command or a mount reads it.

use std::time::Duration;

use ministry_client::{FsError, SnapshotView};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// How the names of scheduled snapshots begin, also at the target of a mirror, which rotates them.
pub const SCHEDULED_PREFIX: &str = "auto-";
const RENEWAL_PAUSE: Duration = Duration::from_mins(5);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a reader waits for a president. Without one, no schedule runs either.
const PATIENCE: Duration = Duration::from_secs(3);

/// If it is only dropped, the hold runs out within an hour. A command that has failed can be repeated meanwhile.
pub struct SnapshotHold {
    view: SnapshotView,
    holder: u64,
    renewal: JoinSet<()>,
}

impl SnapshotHold {
    /// Asks for the hold, and renews it from then on.
    pub async fn begin(view: SnapshotView) -> SnapshotHold {
        let mut hold = SnapshotHold { view, holder: rand::random(), renewal: JoinSet::new() };
        let (view, holder) = (hold.view.clone(), hold.holder);
        let mut last = timeout(PATIENCE, view.hold(holder)).await.unwrap_or(Err(FsError::TimedOut));
        hold.renewal.spawn(async move {
            while last != Err(FsError::Stale) {
                sleep(if last.is_ok() { RENEWAL_PAUSE } else { RETRY_PAUSE }).await;
                last = view.hold(holder).await;
            }
        });
        hold
    }

    /// Ends the hold at once.
    pub async fn release(mut self) {
        self.renewal.shutdown().await;
        let _or_it_runs_out = timeout(PATIENCE, self.view.release(self.holder)).await;
    }
}
