//! What the last scan of the trash has found, for the president.

use std::collections::{BTreeMap, BTreeSet};

use ministry_types::inode_set::InodeSet;
use ministry_types::routing::Routing;
use ministry_types::trash::TrashShare;
use ministry_types::volumes::VolumeId;
use ministry_types::{MapVersion, MinistryId};
use parking_lot::Mutex;

/// What a scan depends on. After a migration two ministries could count one file, and after a change of labels the wrong volume.
#[derive(Debug, PartialEq, Eq)]
pub struct Premises(InodeSet, MapVersion);

impl Premises {
    pub fn new(map: &Routing, ministry: MinistryId) -> Premises {
        Premises(map.ownership.numbers_of(ministry), map.volumes.version)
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
    pub fn get(
        &self,
        premises: &Premises,
        named: &BTreeSet<VolumeId>,
    ) -> Option<BTreeMap<VolumeId, TrashShare>> {
        let last = self.0.lock();
        let (_, shares) = last.as_ref().filter(|(then, _)| then == premises)?;
        let brief = |(volume, share): (&VolumeId, &TrashShare)| match named.contains(volume) {
            true => (*volume, share.clone()),
            false => (*volume, TrashShare { bytes: share.bytes, ..TrashShare::default() }),
        };
        Some(shares.iter().map(brief).collect())
    }
}
