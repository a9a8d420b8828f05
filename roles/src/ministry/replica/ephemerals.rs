//! The task that removes ephemeral files. It sleeps while all of them have owners.

use std::time::Duration;

use tokio::time::sleep;

use super::Replica;

/// Pause after a pass that has left files.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Pause after any other, so that sessions that end together share the next one.
const PASS_PAUSE: Duration = Duration::from_millis(20);

impl Replica {
    /// Cancel safe. Every step can be repeated.
    pub(super) async fn expire_ephemerals(&self) {
        loop {
            self.member.group.until_leader().await;
            let began = self.began.notified();
            if let Some(minister) = self.minister() {
                if Box::pin(minister.expire_files()).await.is_err() {
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
                sleep(PASS_PAUSE).await;
            }
            tokio::select! {
                biased;
                () = began => {}
                () = self.member.machine.ephemerals.changed.notified() => {}
            }
        }
    }
}
