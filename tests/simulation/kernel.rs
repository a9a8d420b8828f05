//! A kernel that caches attributes, and that no notification reaches: they stay until their timeouts end.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use ministry_client::{Client, OuterCache};
use ministry_types::{Attributes, InodeId};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::trace;

#[derive(Debug, Default)]
pub struct Kernel(Mutex<BTreeMap<InodeId, Cached>>);

#[derive(Debug)]
struct Cached {
    attributes: Attributes,
    until: u64,
    lingers: bool,
}

impl Kernel {
    pub fn attach(self: &Arc<Self>, client: &Client) {
        client.set_outer_cache(Arc::<Kernel>::downgrade(self));
    }

    /// Caches an object for as long as the client allows, up to a limit.
    pub fn fill(&self, client: &Client, inode: InodeId, limit: Duration) {
        if let Some((attributes, left)) = client.leased(inode).filter(|_| !self.lingers(inode)) {
            let until = trace::tick() + left.min(limit).as_millis() as u64;
            self.0.lock().insert(inode, Cached { attributes, until, lingers: false });
        }
    }

    pub fn stat(&self, inode: InodeId) -> Option<Attributes> {
        let cached = self.0.lock();
        cached.get(&inode).filter(|of| trace::tick() < of.until).map(|of| of.attributes.clone())
    }

    fn lingers(&self, inode: InodeId) -> bool {
        self.lingering().contains(&inode)
    }
}

impl OuterCache for Kernel {
    fn recall(&self, _: &[InodeId]) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        Box::pin(async {})
    }

    fn lease_ended(&self, ended: Option<InodeId>) {
        for (inode, cached) in self.0.lock().iter_mut() {
            cached.lingers |= ended.is_none_or(|ended| ended == *inode);
        }
    }

    fn lingering(&self) -> Vec<InodeId> {
        let cached = self.0.lock();
        let live = cached.values().filter(|of| of.lingers && trace::tick() < of.until);
        live.map(|of| of.attributes.inode).collect()
    }

    fn expired<'a>(
        &'a self,
        inodes: &'a [InodeId],
    ) -> Pin<Box<dyn Future<Output = ()> + Send + 'a>> {
        Box::pin(async {
            while inodes.iter().any(|inode| self.lingers(*inode)) {
                sleep(Duration::from_millis(1)).await;
            }
        })
    }
}

/// Keeps these objects in a kernel for moments, so that some of their recalls find them there. Never returns.
pub async fn use_briefly(client: Client, inodes: Vec<InodeId>) {
    const TIMEOUT: Duration = Duration::from_millis(20);
    let kernel = Arc::new(Kernel::default());
    kernel.attach(&client);
    loop {
        inodes.iter().for_each(|inode| kernel.fill(&client, *inode, TIMEOUT));
        sleep(5 * TIMEOUT).await;
    }
}
