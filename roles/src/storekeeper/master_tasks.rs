//! Starts the background work of a master: [`takeover`] and [`catch_up`].

use std::sync::Arc;
use std::time::Duration;

use ministry_types::government::ClusterMap;

use super::groups::{Due, take_due};
use super::{Shared, catch_up, takeover};

/// Interval at which unfinished work is looked for, if nothing changes.
const LOOK_INTERVAL: Duration = Duration::from_millis(500);

/// Takes groups over and brings members up to date, until the storekeeper stops.
pub(super) async fn run(shared: Arc<Shared>) {
    let mut map = shared.map.clone();
    let mut groups = shared.groups.watch();
    loop {
        let current = Arc::clone(&map.borrow_and_update());
        groups.borrow_and_update();
        begin_due(&shared, &current);
        tokio::select! {
            changed = map.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            _ = groups.changed() => {}
            () = tokio::time::sleep(LOOK_INTERVAL) => {}
        }
    }
}

/// Starts the tasks that are due under this map.
fn begin_due(shared: &Arc<Shared>, map: &ClusterMap) {
    let Due { to_take, to_return } = take_due(shared, map);
    for (pg, since) in to_take {
        let taking = Arc::clone(shared);
        shared.spawn(async move {
            takeover::take_over(&taking, pg, since).await;
            taking.groups.end_takeover(pg);
        });
    }
    for (node, pgs) in to_return {
        let returning = Arc::clone(shared);
        let Some(progress) = shared.groups.progress(node) else { continue };
        shared.spawn(async move {
            catch_up::bring_back(&returning, node, pgs, &progress).await;
            returning.groups.end_return(node);
        });
    }
}
