//! The tiers that keep [cold data](crate::cold), and the volumes that use them.

mod beats;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::MapVersion;
use crate::limits::BLOCK_BYTES;
use crate::volumes::{VolumeId, Volumes};
pub use beats::{BeatName, BeatStep, Beats, Pause, Rhythm};

/// The size of a segment. Only tests have smaller ones.
pub const SEGMENT_BYTES: u64 = 16 << 20;

const TIERS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 64;

/// The number of a tier. It is not used again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TierId(pub u32);

/// A place for cold data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tier {
    /// Its name for operators.
    pub name: String,
    /// The size of its segments: a power of two, from a block to [`SEGMENT_BYTES`].
    pub segment_bytes: u64,
    /// How long it keeps garbage.
    pub rhythm: Rhythm,
}

impl Tier {
    /// A segment with less data stays hot, so preallocated space stays reserved.
    pub fn data_bytes_min(&self) -> u64 {
        (self.segment_bytes / 16).max(BLOCK_BYTES as u64)
    }

    fn check(&self) -> Result<(), String> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !(1..=NAME_BYTES_MAX).contains(&self.name.len()) || !self.name.bytes().all(is_plain) {
            return Err(format!(
                "the name of a tier must have 1 to {NAME_BYTES_MAX} letters, digits, '-' or '_'"
            ));
        }
        if ["hot", "inherit"].contains(&&*self.name) {
            return Err(format!("'{}' is a policy, so no tier can have this name", self.name));
        }
        let sizes = BLOCK_BYTES as u64..=SEGMENT_BYTES;
        if !self.segment_bytes.is_power_of_two() || !sizes.contains(&self.segment_bytes) {
            return Err(format!("no segment can have {} bytes", self.segment_bytes));
        }
        let intervals = Duration::from_millis(1)..=Rhythm::OF_BUCKET.interval;
        if !intervals.contains(&self.rhythm.interval)
            || !(1..=Rhythm::OF_BUCKET.beats).contains(&self.rhythm.beats)
        {
            return Err("no tier can have these beats".to_owned());
        }
        Ok(())
    }
}

/// Where the data of a volume belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TierPolicy {
    /// At the replicas. Cold data is brought back.
    Hot,
    /// In a tier, once its file is quiet.
    Cool {
        /// The tier.
        tier: TierId,
        /// The time since the file's `ctime`.
        after: Duration,
    },
}

/// A change of [`Tiers`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TierChange {
    /// Adds a tier.
    Create(Tier),
    /// Sets the policy of a volume. With `None`, it inherits one.
    SetPolicy(VolumeId, Option<TierPolicy>),
    /// A step of the beats of a tier.
    Beat(TierId, BeatStep),
}

/// The tiers and policies of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tiers {
    rows: BTreeMap<TierId, (Tier, Beats)>,
    last: TierId,
    policies: BTreeMap<VolumeId, TierPolicy>,
}

impl Tiers {
    /// Returns whether the cluster has ever had a tier. Otherwise no file is marked.
    pub fn were_used(&self) -> bool {
        self.last != TierId::default()
    }

    /// Returns a tier.
    pub fn get(&self, id: TierId) -> Option<&Tier> {
        self.rows.get(&id).map(|(tier, _)| tier)
    }

    /// Returns the beats of a tier.
    pub fn beats(&self, id: TierId) -> Option<&Beats> {
        self.rows.get(&id).map(|(_, beats)| beats)
    }

    /// Returns all tiers.
    pub fn iter(&self) -> impl Iterator<Item = (TierId, &Tier, &Beats)> {
        self.rows.iter().map(|(id, (tier, beats))| (*id, tier, beats))
    }

    /// Returns the policies that volumes have of their own.
    pub fn policies(&self) -> &BTreeMap<VolumeId, TierPolicy> {
        &self.policies
    }

    /// Returns the policy of a volume, or that of the nearest one around it. Without any, data stays where it is.
    pub fn policy(&self, volumes: &Volumes, volume: VolumeId) -> Option<TierPolicy> {
        // The root's policy must not apply to a volume that this table has yet to get.
        volumes.get(volume)?;
        volumes.chain(volume).find_map(|row| self.policies.get(&row.id).copied())
    }

    /// Returns the shortest time after which any files cool.
    pub fn shortest_wait(&self) -> Option<Duration> {
        let wait = |policy: &TierPolicy| match policy {
            TierPolicy::Hot => None,
            TierPolicy::Cool { after, .. } => Some(*after),
        };
        self.policies.values().filter_map(wait).min()
    }

    /// Makes a change whose order has the version `now`, or says why it is refused.
    pub fn apply(
        &mut self,
        change: &TierChange,
        volumes: &Volumes,
        now: MapVersion,
    ) -> Result<(), String> {
        match change {
            TierChange::Create(tier) => {
                tier.check()?;
                if self.rows.values().any(|(other, _)| other.name == tier.name) {
                    return Err(format!("there is a tier named {} already", tier.name));
                }
                if self.rows.len() >= TIERS_MAX {
                    return Err(format!("a cluster has at most {TIERS_MAX} tiers"));
                }
                self.last.0 += 1;
                self.rows.insert(self.last, (tier.clone(), Beats::default()));
            }
            TierChange::Beat(id, step) => {
                let (tier, beats) = self.rows.get_mut(id).ok_or("there is no such tier")?;
                beats.apply(step, tier.rhythm, now)?;
            }
            TierChange::SetPolicy(volume, _) if !volumes.is_ready(*volume) => {
                return Err(format!("there is no volume {volume}"));
            }
            TierChange::SetPolicy(..) if !self.were_used() => {
                return Err("there is no tier".to_owned());
            }
            TierChange::SetPolicy(_, Some(TierPolicy::Cool { tier, .. }))
                if !self.rows.contains_key(tier) =>
            {
                return Err("there is no such tier".to_owned());
            }
            TierChange::SetPolicy(volume, Some(policy)) => {
                _ = self.policies.insert(*volume, *policy)
            }
            TierChange::SetPolicy(volume, None) => _ = self.policies.remove(volume),
        }
        Ok(())
    }

    /// Pauses all tiers.
    pub fn pause(&mut self, pause: Pause) {
        self.rows.values_mut().for_each(|(_, beats)| beats.stop(pause));
    }

    /// Forgets the policies of volumes that are gone.
    pub fn prune(&mut self, volumes: &Volumes) {
        self.policies.retain(|volume, _| volumes.get(*volume).is_some());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::InodeId;
    use crate::volumes::Volume;

    fn create(name: &str, segment_bytes: u64) -> TierChange {
        TierChange::Create(Tier { name: name.to_owned(), segment_bytes, rhythm: Rhythm::OF_BUCKET })
    }

    #[test]
    fn a_refused_change_changes_nothing() {
        let (mut tiers, volumes) = (Tiers::default(), Volumes::default());
        tiers.apply(&create("cloud", SEGMENT_BYTES), &volumes, MapVersion(1)).unwrap();
        let cool = |tier| Some(TierPolicy::Cool { tier: TierId(tier), after: Duration::ZERO });
        let before = tiers.clone();
        for change in [
            create("cloud", SEGMENT_BYTES),
            create("hot", SEGMENT_BYTES),
            create("", SEGMENT_BYTES),
            create("../key", SEGMENT_BYTES),
            create("odd", 3 << 20),
            create("large", 2 * SEGMENT_BYTES),
            TierChange::SetPolicy(VolumeId::ROOT, cool(2)),
            TierChange::SetPolicy(VolumeId(InodeId(7)), cool(1)),
        ] {
            assert!(tiers.apply(&change, &volumes, MapVersion(1)).is_err(), "{change:?}");
            assert_eq!(tiers, before);
        }
    }

    #[test]
    fn a_nested_volume_inherits_the_nearest_policy() {
        let (mut tiers, mut volumes) = (Tiers::default(), Volumes::default());
        let [outer, inner, unknown] = [7, 8, 9].map(|root| VolumeId(InodeId(root)));
        volumes.insert(Volume::new(outer, Some(VolumeId::ROOT), "/a"));
        volumes.insert(Volume::new(inner, Some(outer), "/a/b"));
        let cool = TierPolicy::Cool { tier: TierId(1), after: Duration::ZERO };
        for change in [
            create("cloud", SEGMENT_BYTES),
            TierChange::SetPolicy(VolumeId::ROOT, Some(cool)),
            TierChange::SetPolicy(outer, Some(TierPolicy::Hot)),
        ] {
            tiers.apply(&change, &volumes, MapVersion(1)).unwrap();
        }
        let found = [VolumeId::ROOT, inner, unknown].map(|of| tiers.policy(&volumes, of));
        assert_eq!(found, [Some(cool), Some(TierPolicy::Hot), None]);
    }
}
