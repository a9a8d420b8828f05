//! Remembers and logs the requests of this node that a bucket has failed. A bucket can be listed and still refuse its pieces.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ministry_types::Timestamp;
use ministry_types::cold::SegmentId;
use ministry_types::tiers::BeatName;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::cold::{Item, Shelf, ShelfCall, ShelfError, Shelves};

/// Time for which a failure is reported although other requests work. A waiting reader repeats its request sooner.
const REPORTED_FOR: Duration = Duration::from_secs(30);
/// Refused tiers add names too.
const NAMES_MAX: usize = 64;

struct Trouble {
    at: Instant,
    logged: Instant,
    why: String,
}

/// The last failure of each tier, by its name.
#[derive(Default)]
pub(super) struct Troubles {
    last: Mutex<BTreeMap<String, Trouble>>,
    /// Woken by the first failure of a tier.
    pub began: Notify,
}

impl Troubles {
    /// Returns shelves whose failures are noted here.
    pub fn watch(self: &Arc<Self>, shelves: Shelves) -> Shelves {
        let troubles = Arc::clone(self);
        Arc::new(move |tier| {
            let (shelf, name, troubles) =
                (shelves(tier)?, tier.name.clone(), Arc::clone(&troubles));
            Ok(Arc::new(Watched { shelf, name, troubles }))
        })
    }

    fn note(&self, tier: &str, why: String) {
        let (mut last, at) = (self.last.lock(), Instant::now());
        let logged = last.get(tier).map(|of| of.logged).filter(|of| at - *of < REPORTED_FOR);
        if logged.is_none() {
            tracing::warn!(tier, why, "a request to a bucket has failed");
            self.began.notify_one();
        }
        if last.len() >= NAMES_MAX {
            last.clear();
        }
        last.insert(tier.to_owned(), Trouble { at, logged: logged.unwrap_or(at), why });
    }

    /// Returns whether a tier has failed since its last test.
    pub fn has(&self, tier: &str) -> bool {
        self.last.lock().contains_key(tier)
    }

    /// Notes that a test has worked. Returns a failure that is too new to be forgotten.
    pub fn passed(&self, tier: &str) -> Result<(), String> {
        let mut last = self.last.lock();
        last.retain(|name, of| name != tier || of.at.elapsed() < REPORTED_FOR);
        last.get(tier).map_or(Ok(()), |of| Err(of.why.clone()))
    }
}

struct Watched {
    shelf: Arc<dyn Shelf>,
    name: String,
    troubles: Arc<Troubles>,
}

impl Watched {
    fn call<'a, T: Send + 'a>(
        &'a self,
        verb: &'static str,
        call: ShelfCall<'a, T>,
    ) -> ShelfCall<'a, T> {
        Box::pin(async move {
            let result = call.await;
            if let Err(ShelfError::Unavailable(why)) = &result {
                self.troubles.note(&self.name, format!("cannot {verb} an object: {why}"));
            }
            result
        })
    }
}

impl Shelf for Watched {
    fn put(&self, item: Item, bytes: Bytes) -> ShelfCall<'_, ()> {
        self.call("write", self.shelf.put(item, bytes))
    }

    fn get(&self, id: SegmentId, bytes: Range<u64>) -> ShelfCall<'_, Bytes> {
        self.call("read", self.shelf.get(id, bytes))
    }

    fn delete(&self, item: Item) -> ShelfCall<'_, ()> {
        self.call("delete", self.shelf.delete(item))
    }

    fn beats(&self) -> ShelfCall<'_, BTreeMap<BeatName, Timestamp>> {
        self.shelf.beats()
    }
}
