//! Messages to systemd (`sd_notify(3)`): the node has started, and it does not hang.
//!
//! Without a service manager nothing is sent. The watchdog does not depend on the health of the
//! cluster, because a restart does not help a node that lacks a quorum.

use std::time::Duration;

use sd_notify::NotifyState;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// Messages in each timeout of the watchdog.
const MESSAGES_PER_TIMEOUT: u32 = 4;

/// The service manager that started this process, if there is one.
pub struct ServiceManager {
    watchdog: Option<Duration>,
    last_message: Instant,
}

impl ServiceManager {
    /// Reports that the node has started. The watchdog runs from then on.
    pub async fn report_ready() -> ServiceManager {
        send(NotifyState::Ready).await;
        ServiceManager { watchdog: sd_notify::watchdog_enabled(), last_message: Instant::now() }
    }

    /// Reports that the node has started, and resets the watchdog until the future is dropped.
    pub async fn keep_alive() {
        let mut manager = ServiceManager::report_ready().await;
        while let Some(timeout) = manager.watchdog {
            tokio::time::sleep(timeout / MESSAGES_PER_TIMEOUT).await;
            manager.report_alive().await;
        }
    }

    /// Resets the watchdog if that is due.
    pub async fn report_alive(&mut self) {
        let silence = self.last_message.elapsed();
        if self.watchdog.is_some_and(|timeout| silence >= timeout / MESSAGES_PER_TIMEOUT) {
            self.last_message = Instant::now();
            send(NotifyState::Watchdog).await;
        }
    }
}

async fn send(state: NotifyState<'static>) {
    if let Ok(Err(error)) = spawn_blocking(move || sd_notify::notify(&[state])).await {
        tracing::warn!(%error, "cannot notify the service manager");
    }
}
