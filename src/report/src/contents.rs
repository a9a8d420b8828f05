//! Adds up what the volumes hold.

use ministry_types::volumes::VolumeId;
use ministry_wire::inventory::Inventory;

use crate::schema::ContentsOut;
use crate::text::{bytes, counted};

impl ContentsOut {
    /// Adds up an inventory.
    pub fn of(inventory: &Inventory) -> ContentsOut {
        let all = || inventory.volumes.iter();
        let outermost = all().filter(|of| of.volume.parent == Some(VolumeId::ROOT));
        ContentsOut {
            volumes: all().filter(|of| of.volume.id != VolumeId::ROOT).count() as u64,
            volume_bytes: outermost
                .map(|of| Some(of.used?.bytes))
                .try_fold(0, |sum: u64, size| Some(sum.saturating_add(size?))),
            file_bytes: all()
                .find(|of| of.volume.id == VolumeId::ROOT)
                .and_then(|of| Some(of.used?.bytes)),
            trash_bytes: all().fold(0, |sum, of| of.trash_bytes.saturating_add(sum)),
            cold_bytes: inventory
                .cold
                .census
                .as_ref()
                .map(|of| of.tiers.values().map(|of| of.cold_bytes).sum()),
            snapshots: all().map(|of| u64::from(of.snapshots)).sum(),
            snapshot_bytes: inventory.snapshot_bytes,
        }
    }

    /// Says it in one line. `None`: there is nothing to say.
    pub fn text(&self) -> Option<String> {
        let within = |size: Option<u64>, count, one, many| {
            let things = counted(count, one, many);
            (count > 0)
                .then(|| size.map_or(things.clone(), |of| format!("{} in {things}", bytes(of))))
        };
        let parts = [
            self.file_bytes.map(|size| format!("{} in all files", bytes(size))),
            within(self.volume_bytes, self.volumes, "volume", "volumes"),
            (self.trash_bytes > 0).then(|| format!("{} in the trash", bytes(self.trash_bytes))),
            self.cold_bytes
                .filter(|size| *size > 0)
                .map(|size| format!("{} in tiers", bytes(size))),
            within(self.snapshot_bytes, self.snapshots, "snapshot", "snapshots"),
        ];
        Some(Vec::from_iter(parts.into_iter().flatten()).join("; ")).filter(|text| !text.is_empty())
    }
}
