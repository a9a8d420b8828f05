//! What the last scan of the trash has found, for the president.

use std::collections::{BTreeMap, BTreeSet};

use ministry_types::inode_set::InodeSet;
use ministry_types::routing::Routing;
use ministry_types::trash::TrashShare;
use ministry_types::volumes::VolumeId;
use ministry_types::{MapVersion, MinistryId};
use parking_lot::Mutex;

/// What a scan depends on. After a migration two ministries could count one file, and after a change of labels the wrong volume.
#[derive(Debug)]
pub struct Premises {
    scope: (InodeSet, MapVersion),
    /// The bytes that have left the trash so far.
    gone: u64,
}

impl Premises {
    pub fn new(map: &Routing, ministry: MinistryId, gone: u64) -> Premises {
        Premises { scope: (map.ownership.numbers_of(ministry), map.volumes.version), gone }
    }
}

/// See the module.
#[derive(Default)]
pub struct TrashShares(Mutex<Option<(Premises, BTreeMap<VolumeId, TrashShare>)>>);

impl TrashShares {
    /// `premises`: those from before the scan.
    pub fn publish(&self, premises: Premises, shares: BTreeMap<VolumeId, TrashShare>) {
        *self.0.lock() = Some((premises, shares));
    }

    /// Returns the shares, with files only for the `named` volumes. `None`: another scan is needed.
    ///
    /// Those shares decide evictions, so they must not be too large. All that has left the trash since is subtracted from each.
    pub fn get(
        &self,
        premises: &Premises,
        named: &BTreeSet<VolumeId>,
    ) -> Option<BTreeMap<VolumeId, TrashShare>> {
        let last = self.0.lock();
        let (then, shares) = last.as_ref().filter(|(then, _)| then.scope == premises.scope)?;
        let gone = premises.gone.wrapping_sub(then.gone);
        let brief = |(volume, share): (&VolumeId, &TrashShare)| match named.contains(volume) {
            true => {
                (*volume, TrashShare { bytes: share.bytes.saturating_sub(gone), ..share.clone() })
            }
            false => (*volume, TrashShare { bytes: share.bytes, ..TrashShare::default() }),
        };
        Some(shares.iter().map(brief).collect())
    }
}
