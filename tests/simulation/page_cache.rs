//! The pages that a kernel has of one mapped file. As in Linux, a page is locked while it is read or written back.

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ministry_client::{Client, FileHandle, PageCache};
use ministry_types::pages::overlap;
use ministry_types::{FsError, InodeId};
use tokio::sync::Mutex;

pub const PAGE: usize = 4096;

#[derive(Debug)]
struct Page {
    bytes: Vec<u8>,
    is_dirty: bool,
}

#[derive(Debug)]
struct Shared {
    client: Client,
    file: FileHandle,
    pages: Vec<Mutex<Option<Page>>>,
    has_failed: AtomicBool,
}

/// A writable mapping of a whole file.
#[derive(Debug)]
pub struct Mapping(Arc<Shared>);

impl Shared {
    async fn write_back(&self, number: usize, page: &mut Page) {
        if std::mem::take(&mut page.is_dirty) {
            let (offset, bytes) = ((number * PAGE) as u64, page.bytes.clone().into());
            let written = self.client.write_pages(&self.file, offset, bytes).await;
            self.has_failed.fetch_or(written.is_err(), Ordering::Relaxed);
        }
    }
}

impl Mapping {
    pub fn new(client: &Client, file: &FileHandle, pages: usize) -> Arc<Mapping> {
        let pages = (0..pages).map(|_| Mutex::default()).collect();
        let (client, file, has_failed) = (client.clone(), file.clone(), AtomicBool::new(false));
        let mapping = Arc::new(Mapping(Arc::new(Shared { client, file, pages, has_failed })));
        mapping.0.client.set_page_cache(Arc::<Mapping>::downgrade(&mapping));
        mapping
    }

    /// Changes a page in one instruction.
    pub async fn store<T>(&self, number: usize, store: impl FnOnce(&mut [u8]) -> T) -> Result<T, FsError> {
        let Shared { client, file, pages, .. } = &*self.0;
        let mut locked = pages[number].lock().await;
        if locked.is_none() {
            let read = client.fill_pages(file, (number * PAGE) as u64, PAGE, true).await?;
            *locked = Some(Page { bytes: read.expect("it is writable").into(), is_dirty: false });
        }
        let page = locked.as_mut().expect("it was read");
        page.is_dirty = true;
        Ok(store(&mut page.bytes))
    }

    /// As `msync`. Returns whether all write-backs since the last call have succeeded.
    pub async fn sync(&self) -> bool {
        for (number, page) in self.0.pages.iter().enumerate() {
            if let Some(page) = &mut *page.lock().await {
                self.0.write_back(number, page).await;
            }
        }
        !self.0.has_failed.swap(false, Ordering::Relaxed)
    }
}

impl PageCache for Mapping {
    fn page_bytes(&self) -> u64 {
        PAGE as u64
    }

    fn evict(&self, _: InodeId, ranges: Vec<Range<u64>>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
        let shared = Arc::clone(&self.0);
        let evicted = tokio::spawn(async move {
            for (number, page) in shared.pages.iter().enumerate() {
                let bytes = (number * PAGE) as u64..((number + 1) * PAGE) as u64;
                if ranges.iter().any(|range| overlap(range, &bytes)) {
                    let mut locked = page.lock().await;
                    if let Some(mut page) = locked.take() {
                        shared.write_back(number, &mut page).await;
                    }
                }
            }
        });
        Box::pin(async { drop(evicted.await) })
    }

    fn is_mapped_elsewhere(&self, _: InodeId) {}
}
