//! The mapped file of a spool. The kernel writes its pages to the disk at any time.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use ministry_client::Client;
use ministry_client::spool::{OpenedSpool, SPOOL_BYTES, Spool, SpoolMemory, SpoolOwner};
use ministry_types::ClientId;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::SmallRng;

const PAGE: usize = 4096;

struct Pages {
    memory: Vec<u8>,
    disk: Vec<u8>,
    dirty: BTreeSet<usize>,
    eagerness: f64,
    rng: SmallRng,
}

impl Pages {
    fn write_back(&mut self, page: usize) {
        let bytes = page * PAGE..(page + 1) * PAGE;
        self.disk[bytes.clone()].copy_from_slice(&self.memory[bytes]);
        self.dirty.remove(&page);
    }
}

#[derive(Clone)]
pub struct SpoolFile(Arc<Mutex<Pages>>);

fn owner(mount: &Client, client: ClientId) -> SpoolOwner {
    let cluster = mount.map().borrow().cluster;
    SpoolOwner { cluster, client, source: "/".into(), secret: b"key".to_vec() }
}

impl SpoolFile {
    /// `eagerness` is the probability that a page is written back after a store.
    pub fn new(eagerness: f64, rng: SmallRng) -> SpoolFile {
        let [memory, disk] = [(); 2].map(|()| vec![0; SPOOL_BYTES]);
        let pages = Pages { memory, disk, dirty: BTreeSet::new(), eagerness, rng };
        SpoolFile(Arc::new(Mutex::new(pages)))
    }

    /// Makes a new spool in the file, with a durable header.
    pub fn create(&self, mount: &Client, client: ClientId, random: [u8; 16]) -> OpenedSpool {
        let opened = Spool::create(Box::new(self.clone()), &owner(mount, client), random);
        self.write_back_all();
        opened
    }

    /// Opens the spool that an earlier process has left in the file.
    pub fn open(&self, mount: &Client, client: ClientId, random: [u8; 16]) -> OpenedSpool {
        let content = self.0.lock().memory.clone();
        Spool::open(&content, Box::new(self.clone()), &owner(mount, client), random)
            .expect("its header is durable")
    }

    pub fn write_back_all(&self) {
        let pages = &mut *self.0.lock();
        pages.dirty.clone().into_iter().for_each(|page| pages.write_back(page));
    }

    pub fn lose_power(&self) {
        let pages = &mut *self.0.lock();
        pages.memory.clone_from(&pages.disk);
        pages.dirty.clear();
    }
}

impl SpoolMemory for SpoolFile {
    fn write(&self, offset: usize, bytes: &[u8]) {
        let pages = &mut *self.0.lock();
        pages.memory[offset..][..bytes.len()].copy_from_slice(bytes);
        for page in offset / PAGE..(offset + bytes.len()).div_ceil(PAGE) {
            pages.dirty.insert(page);
            if pages.rng.random_bool(pages.eagerness) {
                pages.write_back(page);
            }
        }
    }

    fn sync(&self) -> BoxFuture<'static, std::io::Result<()>> {
        self.write_back_all();
        async { Ok(()) }.boxed()
    }
}
