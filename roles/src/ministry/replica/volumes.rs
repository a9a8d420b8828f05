//! The task that keeps a ministry's table of volumes current. It has no timer while there are none.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until};

use super::Replica;

const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// Interval at which a minister looks for deleted roots.
const ROOTS_INTERVAL: Duration = Duration::from_secs(5);

impl Replica {
    /// Cancel safe. Only this task logs tables, so they are in order.
    pub(super) async fn follow_volumes(&self) {
        let (mut maps, mut roots_due) = (self.member.context.map.clone(), Instant::now());
        loop {
            let (began, minister) = (self.began.notified(), self.last_minister.load_full());
            let map = Arc::clone(&maps.borrow_and_update());
            let logged = self.member.machine.volumes.borrow().version;
            // The map lags after a restart. After a revival, a newer map can have an older table.
            let is_due = map.volumes.version != logged && map.version >= logged;
            let pause = match minister {
                Some(minister) if minister.serves() && is_due => {
                    if Box::pin(minister.log_volumes(Arc::clone(&map.volumes))).await.is_err() {
                        sleep(RETRY_PAUSE).await;
                    }
                    continue;
                }
                // It can lead again without a new reign.
                Some(_) if is_due => Some(Instant::now() + 4 * RETRY_PAUSE),
                Some(minister) if map.volumes.iter().len() > 1 => {
                    if Instant::now() >= roots_due {
                        roots_due = Instant::now() + ROOTS_INTERVAL;
                        if minister.serves() {
                            Box::pin(minister.report_lost_root()).await;
                        }
                    }
                    Some(roots_due)
                }
                _ => None,
            };
            drop(map);
            tokio::select! {
                biased;
                () = began => {}
                Ok(()) = maps.changed() => {}
                () = sleep_until(pause.unwrap_or(roots_due)), if pause.is_some() => {}
            }
        }
    }
}
