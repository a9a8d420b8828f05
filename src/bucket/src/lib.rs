//! The [shelf](ministry_cold::Shelf) of a tier in an S3 bucket.
//!
//! # Invariants
//!
//! Keys come only from the tier's file, so no other server is ever asked for them. No error has a key, or a text of the
//! server that could repeat one.

mod keys;
mod shelf;
mod transport;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use ministry_cold::{Shelf, Shelves};
use ministry_types::ClusterId;
use ministry_types::tiers::{Place, Tier};
use parking_lot::Mutex;

use keys::KeyFile;
use shelf::BucketShelf;

/// Shelves that keep their connections. Each refused `tier create` adds one.
const OPEN_MAX: usize = 64;

/// Returns the shelves of a cluster. `keys` is the folder with a file for each tier.
pub fn shelves(cluster: ClusterId, keys: PathBuf) -> Shelves {
    let open = Mutex::new(BTreeMap::<String, (Place, Arc<dyn Shelf>)>::new());
    Arc::new(move |tier: &Tier| {
        let mut open = open.lock();
        if let Some((_, shelf)) = open.get(&tier.name).filter(|(place, _)| *place == tier.place) {
            return Ok(Arc::clone(shelf));
        }
        // The name becomes a path.
        tier.check()?;
        let Place::Bucket(bucket) = &tier.place else { return Err("it is no bucket".to_owned()) };
        let (folder, keys) =
            (format!("{cluster}/{}", tier.name), KeyFile::new(keys.join(&tier.name)));
        let shelf: Arc<dyn Shelf> = Arc::new(BucketShelf::new(bucket, &folder, keys)?);
        if open.len() >= OPEN_MAX {
            open.clear();
        }
        open.insert(tier.name.clone(), (tier.place.clone(), Arc::clone(&shelf)));
        Ok(shelf)
    })
}
