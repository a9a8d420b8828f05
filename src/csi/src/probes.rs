//! Questions to mounts that may not answer. Without the option `soft`, a call waits as long as the cluster is away, and the kubelet keeps asking.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Duration;

use ministry_fuse::mount_table::MountEntry;
use parking_lot::Mutex;
use tonic::Status;

use crate::mounts;

/// Longer than a failover. A mount without processes fails at once.
const PATIENCE: Duration = Duration::from_secs(10);

type Turns = tokio::sync::Mutex<()>;

/// Lets at most one thread wait for each file system, by its device. Clones share that.
#[derive(Clone, Default)]
pub struct Probes(Arc<Mutex<BTreeMap<String, Weak<Turns>>>>);

impl Probes {
    /// Makes a call that changes nothing.
    pub async fn ask<T: Send + 'static>(
        &self,
        mount: &MountEntry,
        call: impl FnOnce(&Path) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Status> {
        let answer = async {
            let turn = self.turns(mount.device()).lock_owned().await;
            mounts::at(&mount.mount_point, move |place| {
                let _until_it_returns = turn;
                call(place)
            })
            .await
        };
        let late =
            |_| Err(Status::unavailable("the mount does not answer: it may wait for the cluster"));
        tokio::time::timeout(PATIENCE, answer).await.unwrap_or_else(late)
    }

    /// Returns whether a mount has lost its processes.
    pub async fn is_dead(&self, mount: &MountEntry) -> bool {
        // The kernel never answers this call from a cache.
        let call = |place: &Path| Ok(rustix::fs::statfs(place).err());
        matches!(self.ask(mount, call).await, Ok(Some(rustix::io::Errno::NOTCONN)))
    }

    fn turns(&self, device: String) -> Arc<Turns> {
        let mut all = self.0.lock();
        all.retain(|_, turns| turns.strong_count() > 0);
        let turns = all.get(&device).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(device, Arc::downgrade(&turns));
        turns
    }
}
