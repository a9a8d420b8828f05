//! The tiers and policies in the file of `settings`.

use std::path::Path;
use std::time::Duration;

use ministry_types::government::ClusterMap;
use ministry_types::text::PathText;
use ministry_types::tiers::{Place, Tier, TierPolicy, Tiers};
use ministry_types::units::time_text;
use ministry_types::volumes::VolumeId;
use ministry_wire::tiers::check_fit;
use toml::Spanned;

use super::file::{self, Mistake, Settings};
use crate::target::Directory;
use crate::{Access, Failure, tiers};

/// A policy that names its tier, because that may not exist yet. Without a time, it is `hot`.
#[derive(Debug, Clone, PartialEq)]
pub struct NamedPolicy {
    pub tier: String,
    pub after: Option<Duration>,
    pub is_early_when_full: bool,
}

impl NamedPolicy {
    /// Returns the policy that a volume has of its own.
    pub fn of(tiers: &Tiers, volume: VolumeId) -> Option<NamedPolicy> {
        Some(match *tiers.policies().get(&volume)? {
            TierPolicy::Hot => {
                NamedPolicy { tier: "hot".to_owned(), after: None, is_early_when_full: false }
            }
            TierPolicy::Cool { tier, after, is_early_when_full } => {
                // The file has whole seconds.
                let after = Some(Duration::from_secs(after.as_secs()));
                NamedPolicy { tier: tiers.get(tier)?.name.clone(), after, is_early_when_full }
            }
        })
    }

    fn text(&self) -> String {
        let after = self.after.map(|after| format!(" --after {}", time_text(after.as_secs())));
        let early = if self.is_early_when_full { " --early-when-full" } else { "" };
        format!("{}{}{early}", self.tier, after.unwrap_or_default())
    }

    pub async fn set(&self, access: &mut Access, top: &Directory) -> Result<(), Failure> {
        let policy = match self.after {
            None => TierPolicy::Hot,
            Some(after) => TierPolicy::Cool {
                tier: tiers::find(access, &self.tier).await?.0,
                after,
                is_early_when_full: self.is_early_when_full,
            },
        };
        tiers::set(access, top, Some(policy)).await
    }
}

/// Returns the entry of a tier.
pub fn entry(tier: &Tier) -> file::Tier {
    let bucket = if let Place::Bucket(bucket) = &tier.place { Some(bucket) } else { None };
    file::Tier {
        name: tier.name.clone(),
        bucket: bucket.map(|of| of.url()),
        endpoint: bucket.and_then(|of| of.endpoint.clone()),
        region: bucket.map(|of| of.region.clone()),
        code: tier.code().map(|code| code.to_string()),
    }
}

/// Returns the tiers of a file that the cluster lacks, each with its description.
pub fn missing(
    (present, map): (&Tiers, &ClusterMap),
    wanted: &Settings,
) -> Result<Vec<(Tier, String)>, Mistake> {
    let mut missing = Vec::<(Tier, String)>::new();
    for entry in &wanted.tiers {
        let tier = entry.get_ref().read().map_err(|why| Mistake::of(entry, why))?;
        let earlier = missing.iter().map(|(other, _)| other).find(|other| other.name == tier.name);
        match present.named(&tier.name).map(|(_, other)| other).or(earlier) {
            Some(other) if other.place == tier.place => {}
            Some(_) => {
                return Err(Mistake::of(
                    entry,
                    "a tier with this name has another place: see 'ministryctl tier update'",
                ));
            }
            None => {
                let fit = tier.code().map_or(Ok(()), |code| check_fit(code, map));
                fit.map_err(|why| Mistake::of(entry, why))?;
                let text = format!("a new tier {}: {}", tier.name, tier.place);
                missing.push((tier, text));
            }
        }
    }
    Ok(missing)
}

/// Returns the policy of a volume with its description, unless the volume has it. `id`: the volume, if it exists.
pub fn policy(
    (present, wanted): (&Tiers, &Settings),
    entry: &Spanned<file::Volume>,
    id: Option<VolumeId>,
) -> Result<Option<(NamedPolicy, String)>, Mistake> {
    let (volume, path): (_, &Path) = (entry.get_ref(), &entry.get_ref().path.0);
    let is_cool = volume.tier.as_ref().is_some_and(|name| name != "hot");
    if !is_cool && (volume.tier_after.is_some() || volume.tier_early_when_full) {
        return Err(Mistake::of(
            entry,
            "tier_after and tier_early_when_full need the name of a tier",
        ));
    }
    let Some(name) = &volume.tier else { return Ok(None) };
    if is_cool
        && present.named(name).is_none()
        && wanted.tiers.iter().all(|of| of.get_ref().name != *name)
    {
        return Err(Mistake::of(entry, "neither the file nor the cluster has its tier"));
    } else if !present.were_used() && wanted.tiers.is_empty() {
        // Without any tier, all data is hot.
        return Ok(None);
    }
    let after = is_cool.then(|| volume.tier_after.map_or(tiers::DEFAULT_WAIT, |period| period.0));
    let new =
        NamedPolicy { tier: name.clone(), after, is_early_when_full: volume.tier_early_when_full };
    let old = id.and_then(|id| NamedPolicy::of(present, id));
    let instead = old.as_ref().map(|old| format!(" instead of {}", old.text())).unwrap_or_default();
    let text = format!("{}: tier {}{instead}", path.text(), new.text());
    Ok((old.as_ref() != Some(&new)).then_some((new, text)))
}
