//! The task that publishes the events of the ministry.

use std::future::pending;

use super::Replica;

impl Replica {
    /// Runs the publisher of each reign. Cancel safe.
    pub(super) async fn publish_events(&self) {
        loop {
            let (began, last) = (self.began.notified(), self.last_minister.load_full());
            let reign = async {
                if let Some(minister) = last {
                    minister.run_publisher().await;
                }
                pending().await
            };
            tokio::select! {
                biased;
                () = began => {}
                () = reign => {}
            }
        }
    }
}
