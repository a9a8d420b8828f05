//! Volumes: directory trees whose inodes have a common label. See `docs/design/volumes.md`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::quota::Quota;
use crate::trash::TrashPolicy;
use crate::{InodeId, MapVersion};

/// Inodes whose labels one log entry changes.
pub const LABEL_BATCH: usize = 1000;

/// A volume, named by its root directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct VolumeId(pub InodeId);

impl VolumeId {
    /// The volume of all inodes without a label.
    pub const ROOT: VolumeId = VolumeId(InodeId::ROOT);

    /// Returns its root directory.
    pub fn root(self) -> InodeId {
        self.0
    }
}

impl Default for VolumeId {
    fn default() -> VolumeId {
        VolumeId::ROOT
    }
}

impl fmt::Display for VolumeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// One setting of a volume. `None` and `false` remove it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeSetting {
    /// Limits of its size.
    Quota(Option<Quota>),
    /// How long removed files are kept.
    Trash(Option<TrashPolicy>),
    /// Whether changes are recorded for watches.
    Feed(bool),
}

/// The settings of a volume, without those that it inherits. A list, so that its encoding allows new ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSettings(Vec<VolumeSetting>);

impl VolumeSetting {
    fn is_off(self) -> bool {
        matches!(self, Self::Quota(None) | Self::Trash(None) | Self::Feed(false))
    }

    /// Returns the name of its kind.
    pub fn word(self) -> &'static str {
        match self {
            VolumeSetting::Quota(_) => "quota",
            VolumeSetting::Trash(_) => "trash",
            VolumeSetting::Feed(_) => "feed",
        }
    }
}

impl VolumeSettings {
    /// Replaces the setting of the same kind.
    pub fn set(&mut self, setting: VolumeSetting) {
        self.0.retain(|old| old.word() != setting.word());
        self.0.extend((!setting.is_off()).then_some(setting));
    }

    /// Returns whether [`VolumeSettings::set`] would change nothing.
    pub fn has(&self, setting: VolumeSetting) -> bool {
        let old = self.iter().find(|old| old.word() == setting.word());
        old.map_or(setting.is_off(), |old| old == setting)
    }

    /// Returns those that are set.
    pub fn iter(&self) -> impl Iterator<Item = VolumeSetting> {
        self.0.iter().copied()
    }

    /// Returns the quota.
    pub fn quota(&self) -> Option<Quota> {
        self.iter().find_map(|of| if let VolumeSetting::Quota(quota) = of { quota } else { None })
    }

    /// Returns the policy of the trash.
    pub fn trash(&self) -> Option<TrashPolicy> {
        self.iter().find_map(|of| if let VolumeSetting::Trash(trash) = of { trash } else { None })
    }

    /// Returns whether changes are recorded.
    pub fn has_feed(&self) -> bool {
        self.has(VolumeSetting::Feed(true))
    }
}

/// A row of the table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volume {
    /// Its id.
    pub id: VolumeId,
    /// The volume that has the name of its root. `None` for [`VolumeId::ROOT`].
    pub parent: Option<VolumeId>,
    /// Its path when it was created, as text.
    pub path: String,
    /// Its settings.
    pub settings: VolumeSettings,
}

impl Volume {
    /// Returns a volume without settings.
    pub fn new(id: VolumeId, parent: Option<VolumeId>, path: &str) -> Volume {
        Volume { id, parent, path: path.to_owned(), settings: VolumeSettings::default() }
    }
}

/// A change of labels that is under way. A cluster has at most one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relabelling {
    /// The volume.
    pub volume: VolumeId,
    /// Its parent.
    pub parent: VolumeId,
    /// Its inodes return to the parent. Otherwise its tree is being labelled.
    pub dissolves: bool,
    /// The version of the table with which this began.
    pub since: MapVersion,
}

/// Why a tree has not become a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum LabelFailure {
    /// A file also has a name outside.
    HardLink {
        /// The file.
        file: InodeId,
        /// The directory of that name.
        directory: InodeId,
    },
    /// Its top directory was removed.
    Removed,
}

/// All volumes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Volumes {
    /// The version of the cluster map at its last change; 0 before the first.
    pub version: MapVersion,
    /// The change of labels that is under way.
    pub relabelling: Option<Relabelling>,
    /// The last labelling that has failed. Ministries do not store it.
    pub failure: Option<(Relabelling, LabelFailure)>,
    rows: BTreeMap<VolumeId, Volume>,
}

impl Default for Volumes {
    fn default() -> Volumes {
        let rows = [(VolumeId::ROOT, Volume::new(VolumeId::ROOT, None, "/"))].into();
        Volumes { version: MapVersion(0), relabelling: None, failure: None, rows }
    }
}

impl Volumes {
    /// Returns whether there has never been a setting or a further volume.
    pub fn is_unused(&self) -> bool {
        self.version == MapVersion(0)
    }

    /// Returns the number of the version, or 0 if no volume has a quota.
    pub fn quotas_version(&self) -> u64 {
        if self.iter().any(|volume| volume.settings.quota().is_some()) { self.version.0 } else { 0 }
    }

    /// Returns a volume.
    pub fn get(&self, id: VolumeId) -> Option<&Volume> {
        self.rows.get(&id)
    }

    /// Returns all volumes by their ids.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &Volume> {
        self.rows.values()
    }

    /// Returns a volume and those around it, innermost first. An unknown one is only in the root.
    pub fn chain(&self, id: VolumeId) -> impl Iterator<Item = &Volume> {
        let first = self.get(id).or_else(|| self.get(VolumeId::ROOT));
        std::iter::successors(first, |volume| self.get(volume.parent?))
    }

    /// Returns whether `inner` is `outer`, or nested in it.
    pub fn contains(&self, outer: VolumeId, inner: VolumeId) -> bool {
        self.chain(inner).any(|volume| volume.id == outer)
    }

    /// Returns the volume whose trash policy applies in this one.
    pub fn trash_of(&self, id: VolumeId) -> Option<&Volume> {
        self.get(id).and(self.chain(id).find(|volume| volume.settings.trash().is_some()))
    }

    /// Returns whether a volume has a trash policy that it does not inherit.
    pub fn has_own_trash(&self, id: VolumeId) -> bool {
        self.get(id).is_some_and(|volume| volume.settings.trash().is_some())
    }

    /// Returns whether a volume exists, and its labels are not changing.
    pub fn is_ready(&self, id: VolumeId) -> bool {
        self.rows.contains_key(&id) && self.relabelling.is_none_or(|of| of.volume != id)
    }

    /// Returns whether a tree is being labelled.
    pub fn is_labelling(&self) -> bool {
        self.relabelling.is_some_and(|of| !of.dissolves)
    }

    /// Adds or replaces a volume.
    pub fn insert(&mut self, volume: Volume) {
        self.rows.insert(volume.id, volume);
    }

    /// Changes a setting, if the volume exists.
    pub fn set(&mut self, id: VolumeId, setting: VolumeSetting) {
        self.rows.entry(id).and_modify(|volume| volume.settings.set(setting));
    }

    /// Ends the relabelling. `nested`: the volumes whose roots were found in a new one.
    pub fn finish(&mut self, nested: &BTreeSet<VolumeId>) {
        let Some(Relabelling { volume, parent, dissolves, .. }) = self.relabelling.take() else {
            return;
        };
        if dissolves {
            self.rows.remove(&volume);
        }
        let (from, to) = if dissolves { (volume, parent) } else { (parent, volume) };
        for row in self.rows.values_mut().filter(|row| row.parent == Some(from) && row.id != to) {
            if dissolves || nested.contains(&row.id) {
                row.parent = Some(to);
            }
        }
    }
}

/// Inodes that are to get the label of the new volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelBatch {
    /// The inodes, all of one ministry.
    pub inodes: Vec<InodeId>,
    /// Directories that have the label. An inode gets it only if all its names are in these.
    pub inside: BTreeSet<InodeId>,
}

/// Where an inode of a [`LabelBatch`] stands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum LabelState {
    /// It has the label.
    Labelled,
    /// It can get the label.
    Due,
    /// It is locked, frozen or elsewhere. Ask again.
    Unavailable,
    /// It has no name in these directories any more.
    Gone,
    /// It is the root of another volume.
    Nested,
    /// It has names in further directories. These are all its directories.
    Linked(BTreeSet<InodeId>),
}

/// The label of an inode, for `ministryctl check`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LabelFacts {
    /// The label.
    pub volume: VolumeId,
    /// The parent of its volume, if the table has the inode as a root.
    pub root_in: Option<VolumeId>,
    /// The version of the ministry's table. `None`: labels are changing.
    pub version: Option<MapVersion>,
}

impl LabelFacts {
    /// Returns what is wrong if this inode has a name in that directory.
    pub fn defect(self, inode: InodeId, directory: LabelFacts) -> Option<String> {
        // Labels change only while all ministries know of that.
        self.version.filter(|version| directory.version == Some(*version))?;
        let (own, around) = (self.volume, directory.volume);
        match self.root_in {
            Some(_) if own.root() != inode => Some(format!("it is a root, but in volume {own}")),
            root_in => Some(root_in.unwrap_or(own))
                .filter(|volume| *volume != around)
                .map(|volume| format!("it is in volume {volume}, its directory in {around}")),
        }
    }
}
