//! Watches the free space of the cluster, so that no kept data is lost to full disks.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::cluster::usage::Usage;

/// Free space of the cluster from which on data is kept. With less, each write returns the answer of storage.
const ROOM_MIN: u64 = 2 << 30;
/// How long the client believes that there is room.
const ROOM_KNOWN_FOR: Duration = Duration::from_secs(1);

/// The last answer about free space.
pub(super) struct RoomProbe {
    usage: Arc<Usage>,
    room: Mutex<Room>,
}

/// Whether storage has much room.
#[derive(Debug, Default)]
struct Room {
    is_enough: bool,
    /// When storage was last asked.
    asked: Option<Instant>,
    is_asking: bool,
}

impl RoomProbe {
    pub fn new(usage: Arc<Usage>) -> Arc<RoomProbe> {
        Arc::new(RoomProbe { usage, room: Mutex::default() })
    }

    /// Returns whether storage certainly accepts all kept data. Asks again in the background.
    pub fn has_room(self: &Arc<RoomProbe>) -> bool {
        let mut room = self.room.lock();
        let is_old = room.asked.is_none_or(|asked| asked.elapsed() >= ROOM_KNOWN_FOR);
        if is_old && !room.is_asking {
            (room.asked, room.is_asking) = (Some(Instant::now()), true);
            let probe = Arc::clone(self);
            tokio::spawn(async move {
                let usage = probe.usage.fetch().await;
                let is_enough = usage.is_ok_and(|usage| usage.available_bytes >= ROOM_MIN);
                let mut room = probe.room.lock();
                (room.is_enough, room.is_asking) = (is_enough, false);
            });
        }
        room.is_enough
    }
}
