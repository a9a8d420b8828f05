//! Reports a cluster whose upgrade to the last release was never finalized.
//!
//! Its nodes pass the handshake, but serve by rules that this client no longer has. So the client
//! opens no session there, and its calls wait as in an outage.

use ministry_types::format::FeatureLevel;
use tokio::sync::SetOnce;

/// The reason, once a minister has shown a level that is too low.
#[derive(Default)]
pub(crate) struct OutdatedCluster(SetOnce<String>);

impl OutdatedCluster {
    pub fn note(&self, level: FeatureLevel) {
        let reason = format!(
            "the cluster has feature level {level}, and this program needs at least {}: run \
             'ministryctl upgrade finalize', or upgrade the nodes first",
            FeatureLevel::SERVED_MIN
        );
        if self.0.set(reason.clone()).is_ok() {
            tracing::error!("{reason}");
        }
    }

    /// Waits until the cluster is found to be outdated, and returns the reason. Cancel safe.
    pub async fn reason(&self) -> &str {
        self.0.wait().await
    }
}
