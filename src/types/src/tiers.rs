//! The tiers that keep [cold data](crate::cold), and the volumes that use them.

mod beats;
mod census;
mod place;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::MapVersion;
use crate::limits::BLOCK_BYTES;
use crate::volumes::{VolumeId, Volumes};
pub use beats::{BeatName, BeatStep, Beats, Pause, Rhythm};
pub use census::{ColdCensus, LOST_FILES_MAX, Obstacle, PolicyProgress, TierUsage};
pub use place::{Bucket, Code, Place};

/// The size of a segment. Only tests have smaller ones.
pub const SEGMENT_BYTES: u64 = 16 << 20;

const TIERS_MAX: usize = 16;
const REMOVED_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 64;

/// The number of a tier. It is not used again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TierId(pub u32);

/// A place for cold data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tier {
    /// Its name for operators.
    pub name: String,
    /// Where it keeps its pieces.
    pub place: Place,
    /// The size of its segments: a power of two, from a block to [`SEGMENT_BYTES`].
    pub segment_bytes: u64,
    /// How long it keeps garbage.
    pub rhythm: Rhythm,
}

impl Tier {
    /// Returns a tier with the usual segments and rhythm.
    pub fn new(name: &str, place: Place) -> Tier {
        let rhythm = match place {
            Place::Bucket(_) => Rhythm::OF_BUCKET,
            Place::Code(_) => Rhythm::OF_CODE,
        };
        Tier { name: name.to_owned(), place, segment_bytes: SEGMENT_BYTES, rhythm }
    }

    /// Returns its code, unless it is a bucket.
    pub fn code(&self) -> Option<Code> {
        if let Place::Code(code) = self.place { Some(code) } else { None }
    }

    /// A segment with less data stays hot, so preallocated space stays reserved.
    pub fn data_bytes_min(&self) -> u64 {
        (self.segment_bytes / 16).max(BLOCK_BYTES as u64)
    }

    /// Says what is wrong with it.
    pub fn check(&self) -> Result<(), String> {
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
        self.place.check()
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
        /// While a disk is short of space, younger files follow.
        is_early_when_full: bool,
    },
}

impl TierPolicy {
    /// Returns its tier.
    pub fn tier(self) -> Option<TierId> {
        if let TierPolicy::Cool { tier, .. } = self { Some(tier) } else { None }
    }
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
    /// Removes a tier that no policy names.
    Remove(TierId),
    /// Lets the garbage that is held now be deleted.
    Prune(TierId),
    /// Has the ministers search their files at once.
    Search,
    /// Has them check the pieces of a tier.
    Check(Check),
    /// Says whether a disk is short of space.
    Shortage(bool),
    /// Gives a bucket another address.
    Relocate(TierId, Bucket),
    /// As [`TierChange::Remove`], for a bucket that may still have garbage.
    Detach(TierId),
}

/// An operator's request to check pieces.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Check {
    /// Their tier.
    pub tier: TierId,
    /// All their bytes are read. Otherwise only their sizes are compared.
    pub reads: bool,
}

/// The work that operators have asked for. Ministers report the numbers that they have done.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Requests {
    /// Counts the requests to search for files that can cool.
    pub searches: u64,
    /// Counts the requests for checks.
    pub checks: u64,
    /// The last of those.
    pub check: Check,
}

/// The tiers and policies of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tiers {
    rows: BTreeMap<TierId, (Tier, Beats)>,
    last: TierId,
    policies: BTreeMap<VolumeId, TierPolicy>,
    /// The last ones that were removed. A segment whose cooling had just begun can still be brought back from them.
    removed: BTreeMap<TierId, Tier>,
    /// The order that has last pruned each tier.
    pruned: BTreeMap<TierId, MapVersion>,
    requests: Requests,
    is_short: bool,
}

impl Tiers {
    /// Returns whether the cluster has ever had a tier. Otherwise no file is marked.
    pub fn were_used(&self) -> bool {
        self.last != TierId::default()
    }

    /// Returns a tier, also one that has just been removed.
    pub fn get(&self, id: TierId) -> Option<&Tier> {
        self.rows.get(&id).map(|(tier, _)| tier).or(self.removed.get(&id))
    }

    /// Returns whether a tier is removed, however long ago.
    pub fn has_removed(&self, id: TierId) -> bool {
        id <= self.last && !self.rows.contains_key(&id)
    }

    /// Returns the tier with a name.
    pub fn named(&self, name: &str) -> Option<(TierId, &Tier)> {
        self.iter().find(|(_, tier, _)| tier.name == name).map(|(id, tier, _)| (id, tier))
    }

    /// Returns what operators have asked for.
    pub fn requests(&self) -> Requests {
        self.requests
    }

    /// Returns whether a disk is short of space. It is kept only for policies that ask.
    pub fn is_short(&self) -> bool {
        self.is_short
    }

    /// Returns whether an operator has let go of the garbage from this version of the map.
    pub fn has_pruned(&self, id: TierId, version: MapVersion) -> bool {
        self.pruned.get(&id).is_some_and(|pruned| *pruned > version)
    }

    /// Returns the beats of a tier, unless it is removed.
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

    /// Returns whether the bytes of a volume must leave a tier.
    pub fn is_misplaced(&self, volumes: &Volumes, volume: VolumeId, id: TierId) -> bool {
        let is_other = |policy: TierPolicy| policy.tier() != Some(id);
        self.removed.contains_key(&id) || self.policy(volumes, volume).is_some_and(is_other)
    }

    /// Returns the time after which files cool. In a shortage, an early policy halves it so many times, down to one beat.
    pub fn wait(&self, policy: TierPolicy, halvings: u32) -> Option<Duration> {
        let TierPolicy::Cool { tier, after, is_early_when_full } = policy else { return None };
        let least = self.get(tier)?.rhythm.interval.min(after);
        let halvings = if is_early_when_full && self.is_short { halvings } else { 0 };
        Some(1_u32.checked_shl(halvings).map_or(least, |parts| least.max(after / parts)))
    }

    /// Returns the shortest [wait](Tiers::wait) of all policies.
    pub fn shortest_wait(&self, halvings: u32) -> Option<Duration> {
        self.policies.values().filter_map(|policy| self.wait(*policy, halvings)).min()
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
                if self.named(&tier.name).is_some() {
                    return Err(format!("there is a tier named {} already", tier.name));
                }
                if self.rows.len() >= TIERS_MAX {
                    return Err(format!("a cluster has at most {TIERS_MAX} tiers"));
                }
                self.last.0 += 1;
                self.rows.insert(self.last, (tier.clone(), Beats::of_new_tier()));
            }
            TierChange::Beat(id, step) => {
                let (tier, beats) = self.rows.get_mut(id).ok_or("there is no such tier")?;
                beats.apply(step, tier.rhythm, now)?;
            }
            TierChange::Relocate(id, _) | TierChange::Detach(id)
                if self.get(*id).is_some_and(|tier| tier.code().is_some()) =>
            {
                return Err("the tier is no bucket".to_owned());
            }
            TierChange::Relocate(id, bucket) => {
                let (tier, _) = self.rows.get_mut(id).ok_or("there is no such tier")?;
                let place = Place::Bucket(bucket.clone());
                place.check()?;
                tier.place = place;
            }
            TierChange::Remove(id)
            | TierChange::Detach(id)
            | TierChange::Prune(id)
            | TierChange::Check(Check { tier: id, .. })
            | TierChange::SetPolicy(_, Some(TierPolicy::Cool { tier: id, .. }))
                if !self.rows.contains_key(id) =>
            {
                return Err("there is no such tier".to_owned());
            }
            TierChange::Remove(id) | TierChange::Detach(id) => self.remove(*id, volumes)?,
            TierChange::Prune(id) => _ = self.pruned.insert(*id, now),
            TierChange::Search => self.requests.searches += 1,
            TierChange::Check(check) => {
                (self.requests.checks, self.requests.check) = (self.requests.checks + 1, *check);
            }
            TierChange::Shortage(is_short) => self.is_short = *is_short,
            TierChange::SetPolicy(volume, _) if !volumes.is_ready(*volume) => {
                return Err(format!("there is no volume {volume}"));
            }
            TierChange::SetPolicy(..) if !self.were_used() => {
                return Err("there is no tier".to_owned());
            }
            TierChange::SetPolicy(volume, Some(policy)) => {
                _ = self.policies.insert(*volume, *policy)
            }
            TierChange::SetPolicy(volume, None) => _ = self.policies.remove(volume),
        }
        Ok(())
    }

    /// Fails if a policy names a tier.
    pub fn check_unused(&self, id: TierId, volumes: &Volumes) -> Result<(), String> {
        let Some((volume, _)) = self.policies.iter().find(|(_, of)| of.tier() == Some(id)) else {
            return Ok(());
        };
        let path = volumes.get(*volume).map_or("a volume", |of| &of.path);
        Err(format!("{path} uses the tier: 'ministryctl tier set PATH hot' brings its files back"))
    }

    fn remove(&mut self, id: TierId, volumes: &Volumes) -> Result<(), String> {
        self.check_unused(id, volumes)?;
        if self.removed.len() >= REMOVED_MAX {
            self.removed.pop_first();
        }
        self.removed.extend(self.rows.remove(&id).map(|(tier, _)| (id, tier)));
        self.pruned.remove(&id);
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
        let place = Place::Code(Code { data: 4, parity: 2 });
        TierChange::Create(Tier { segment_bytes, ..Tier::new(name, place) })
    }

    fn cool(tier: u32, after: Duration) -> TierPolicy {
        TierPolicy::Cool { tier: TierId(tier), after, is_early_when_full: true }
    }

    #[test]
    fn a_removed_tier_can_be_read_and_gets_nothing_new() {
        let (mut tiers, volumes, id) = (Tiers::default(), Volumes::default(), TierId(1));
        let set = |policy| TierChange::SetPolicy(VolumeId::ROOT, policy);
        for (change, is_made) in [
            (create("cloud", SEGMENT_BYTES), true),
            (set(Some(cool(1, Duration::ZERO))), true),
            (TierChange::Remove(id), false),
            (set(None), true),
            (TierChange::Remove(id), true),
            (set(Some(cool(1, Duration::ZERO))), false),
        ] {
            assert_eq!(
                tiers.apply(&change, &volumes, MapVersion(1)).is_ok(),
                is_made,
                "{change:?}"
            );
        }
        assert!(tiers.get(id).is_some() && tiers.named("cloud").is_none());
        assert!(tiers.is_misplaced(&volumes, VolumeId::ROOT, id));
    }

    #[test]
    fn only_a_shortage_shortens_the_wait_and_never_below_a_beat() {
        let (mut tiers, volumes) = (Tiers::default(), Volumes::default());
        tiers.apply(&create("cloud", SEGMENT_BYTES), &volumes, MapVersion(1)).unwrap();
        let hours = |tiers: &Tiers| {
            let wait = |halvings| tiers.wait(cool(1, Duration::from_hours(16)), halvings).unwrap();
            [0, 2, 9, 99].map(|halvings| wait(halvings).as_secs() / 3600)
        };
        assert_eq!(hours(&tiers), [16; 4]);
        tiers.apply(&TierChange::Shortage(true), &volumes, MapVersion(1)).unwrap();
        assert_eq!(hours(&tiers), [16, 4, 1, 1]);
    }

    #[test]
    fn a_refused_change_changes_nothing() {
        let (mut tiers, volumes) = (Tiers::default(), Volumes::default());
        tiers.apply(&create("cloud", SEGMENT_BYTES), &volumes, MapVersion(1)).unwrap();
        let cool = |tier| Some(cool(tier, Duration::ZERO));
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
        let cool = cool(1, Duration::ZERO);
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
