//! The file of `settings`. Values are written as in the flags of the commands that set them.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::fmt::Display;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, PathBuf};
use std::time::Duration;

use ministry_types::balance::{Assignment, BalanceSettings, Mode};
use ministry_types::grants::{Grant, IdMap, IdRange, Squash};
use ministry_types::limits::{NAME_BYTES_MAX, VOLUMES_MAX};
use ministry_types::pools::Replication;
use ministry_types::snapshots::Schedule;
use ministry_types::tiers::{self, Bucket, Place};
use ministry_types::trash::TrashPolicy;
use ministry_types::units;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};
use toml::{Spanned, Value};

use crate::values::{self, user_and_group};

pub const FORMAT: u32 = 1;
const HEAD: &str = "# The settings of a Ministry file system, for 'ministryctl settings apply'.\n";

/// What is wrong, with the offset in the file.
#[derive(Debug)]
pub struct Mistake(pub usize, pub String);

impl Mistake {
    pub fn of<T>(entry: &Spanned<T>, why: impl Display) -> Mistake {
        Mistake(entry.span().start, why.to_string())
    }

    pub fn located(&self, text: &str) -> String {
        format!(
            "line {}: {}",
            text.bytes().take(self.0).filter(|byte| *byte == b'\n').count() + 1,
            self.1
        )
    }
}

/// Declares a value that is a text in the file. A whole number may lack its quotes.
macro_rules! written {
    ($name:ident($inner:ty), $parse:expr, $write:expr) => {
        #[derive(Debug, Clone, Copy, PartialEq)]
        pub struct $name(pub $inner);

        impl Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                let write: fn($inner) -> String = $write;
                f.write_str(&write(self.0))
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.collect_str(self)
            }
        }

        impl<'a> Deserialize<'a> for $name {
            fn deserialize<D: Deserializer<'a>>(from: D) -> Result<$name, D::Error> {
                let parse: fn(&str) -> Result<$inner, String> = $parse;
                let parsed = match Value::deserialize(from)? {
                    Value::String(text) => parse(&text),
                    Value::Integer(number) => parse(&number.to_string()),
                    _ => Err("write the value in quotes".to_owned()),
                };
                parsed.map($name).map_err(de::Error::custom)
            }
        }
    };
}

fn given<T>(value: Option<T>) -> Result<T, String> {
    value.ok_or_else(|| "leave the line out instead".to_owned())
}

/// Uses the largest unit that needs no rounding.
fn size_text(bytes: u64) -> String {
    let unit = [(40, "T"), (30, "G"), (20, "M"), (10, "K")]
        .into_iter()
        .find(|(shift, _)| bytes.trailing_zeros() >= *shift);
    unit.map_or(bytes.to_string(), |(shift, unit)| format!("{}{unit}", bytes >> shift))
}

fn mode(text: &str) -> Result<Mode, String> {
    let mode = [Mode::On, Mode::Off, Mode::Advise].into_iter().find(|mode| mode.name() == text);
    mode.ok_or_else(|| "give \"on\", \"off\" or \"advise\"".to_owned())
}

written!(Size(u64), |text| given(values::bytes(text)?.0), size_text);
written!(Count(u64), |text| given(values::files(text)?.0), |count| count.to_string());
written!(Keep(Duration), |text| given(values::keep(text)?.0), |keep| TrashPolicy { keep }
    .to_string());
written!(Period(Duration), units::time, |time| units::time_text(time.as_secs()));
written!(BalanceMode(Mode), mode, |mode| mode.name().to_owned());
written!(Limit(Assignment), str::parse, |limit| limit.to_string());
written!(Ids(IdRange), str::parse, |range| range.to_string());
written!(
    User((u32, u32)),
    |text| match user_and_group(text)? {
        Squash::All { uid, gid } => Ok((uid, gid)),
        _ => unreachable!("it reads a user and a group"),
    },
    |(uid, gid)| format!("{uid}:{gid}")
);

/// A path from the root of the file system. One that is not UTF-8 is written as a list of its bytes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct FsPath(pub PathBuf);

impl Serialize for FsPath {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        match self.0.to_str() {
            Some(text) => to.serialize_str(text),
            None => to.collect_seq(self.0.as_os_str().as_bytes()),
        }
    }
}

impl<'a> Deserialize<'a> for FsPath {
    fn deserialize<D: Deserializer<'a>>(from: D) -> Result<FsPath, D::Error> {
        let bytes = match Value::deserialize(from)? {
            Value::String(text) => Some(text.into_bytes()),
            other => other.try_into::<Vec<u8>>().ok(),
        };
        let path = bytes
            .filter(|bytes| !bytes.contains(&0))
            .map(|bytes| PathBuf::from(OsString::from_vec(bytes)));
        let is_name = |part: Component<'_>| matches!(part, Component::Normal(name) if name.len() <= NAME_BYTES_MAX);
        match path.filter(|path| path.has_root() && path.components().skip(1).all(is_name)) {
            Some(path) => Ok(FsPath(path.components().collect())),
            None => Err(de::Error::custom(
                "give a path from the root \"/\" of the file system, without \"..\"",
            )),
        }
    }
}

/// The whole file.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    pub format: Spanned<u32>,
    pub balance: Option<Spanned<Balance>>,
    #[serde(default, rename = "pool", skip_serializing_if = "Vec::is_empty")]
    pub pools: Vec<Spanned<Pool>>,
    #[serde(default, rename = "tier", skip_serializing_if = "Vec::is_empty")]
    pub tiers: Vec<Spanned<Tier>>,
    #[serde(default, rename = "volume", skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<Spanned<Volume>>,
    #[serde(default, rename = "grant", skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<Spanned<ClientGrant>>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Balance {
    pub mode: Option<BalanceMode>,
    #[serde(default)]
    pub limits: Vec<Limit>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pool {
    pub path: FsPath,
    pub replicas: usize,
    pub min_replicas: usize,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Volume {
    pub path: FsPath,
    pub quota_bytes: Option<Size>,
    pub quota_files: Option<Count>,
    pub trash_keep: Option<Keep>,
    pub trash_max_bytes: Option<Size>,
    pub tier: Option<String>,
    pub tier_after: Option<Period>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub tier_early_when_full: bool,
    pub schedule: Option<Spanned<VolumeSchedule>>,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct VolumeSchedule {
    pub every: Period,
    pub keep: u32,
    #[serde(default)]
    pub daily: u32,
    #[serde(default)]
    pub weekly: u32,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClientGrant {
    /// The id in the cluster that has written the file.
    pub client: Option<String>,
    pub path: FsPath,
    #[serde(default)]
    pub read_only: bool,
    #[serde(default)]
    pub root_squash: bool,
    pub all_squash: Option<User>,
    pub map_uids: Option<Ids>,
    pub map_gids: Option<Ids>,
}

impl Balance {
    pub fn assignments(&self) -> Vec<Assignment> {
        self.limits.iter().map(|limit| limit.0).collect()
    }
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tier {
    pub name: String,
    pub bucket: Option<String>,
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub code: Option<String>,
}

impl Tier {
    pub fn read(&self) -> Result<tiers::Tier, String> {
        let (endpoint, region) = (self.endpoint.as_deref(), self.region.as_deref());
        let place = match (&self.bucket, &self.code) {
            (Some(url), None) => Place::Bucket(Bucket::parse(url, endpoint, region)?),
            (None, Some(code)) if endpoint.or(region).is_none() => Place::Code(code.parse()?),
            _ => return Err("a tier has either a bucket or a code".to_owned()),
        };
        let tier = tiers::Tier::new(&self.name, place);
        tier.check().map(|()| tier)
    }
}

impl Pool {
    pub fn replication(&self) -> Replication {
        Replication { min: self.min_replicas, max: self.replicas }
    }
}

impl From<VolumeSchedule> for Schedule {
    fn from(VolumeSchedule { every, keep, daily, weekly }: VolumeSchedule) -> Schedule {
        Schedule { every: every.0, keep, daily, weekly }
    }
}

impl ClientGrant {
    /// Returns the grant, without the limit of the path.
    pub fn rights(&self) -> Grant {
        let ClientGrant { read_only, root_squash, .. } = *self;
        let all_squash = self.all_squash.map(|User((uid, gid))| Squash::All { uid, gid });
        let [map_uids, map_gids] = [self.map_uids, self.map_gids].map(|ids| ids.map(|ids| ids.0));
        let squash = all_squash.unwrap_or(if root_squash { Squash::Root } else { Squash::None });
        Grant {
            read_only,
            ids: IdMap { uids: map_uids, gids: map_gids, squash },
            ..Grant::default()
        }
    }
}

impl Settings {
    pub fn text(&self) -> Result<String, toml::ser::Error> {
        Ok(format!("{HEAD}{}", toml::to_string(self)?))
    }

    /// Finds all mistakes that do not depend on the cluster.
    pub fn parse(text: &str) -> Result<Settings, Mistake> {
        let settings: Settings = toml::from_str(text).map_err(|error| {
            let why = Vec::from_iter(error.message().lines()).join(" ");
            Mistake(error.span().map_or(0, |span| span.start), why)
        })?;
        if *settings.format.get_ref() != FORMAT {
            return Err(Mistake::of(&settings.format, "this release reads only format 1"));
        }
        if let Some(balance) = &settings.balance {
            let limits =
                BalanceSettings::default().upgraded().with(&balance.get_ref().assignments());
            limits.map_err(|why| Mistake::of(balance, why))?;
        }
        let (mut pools, mut volumes) = (BTreeSet::new(), BTreeSet::new());
        for pool in &settings.pools {
            pool.get_ref().replication().check().map_err(|why| Mistake::of(pool, why))?;
            if !pools.insert(&pool.get_ref().path) {
                return Err(Mistake::of(pool, "an earlier pool has this path"));
            }
        }
        for entry in &settings.volumes {
            let volume = entry.get_ref();
            if !volumes.insert(&volume.path) {
                return Err(Mistake::of(entry, "an earlier volume has this path"));
            } else if volumes.len() > VOLUMES_MAX {
                return Err(Mistake::of(
                    entry,
                    format!("a cluster has at most {VOLUMES_MAX} volumes"),
                ));
            } else if volume.trash_max_bytes.is_some() && volume.trash_keep.is_none() {
                return Err(Mistake::of(entry, "trash_max_bytes needs trash_keep"));
            } else if let Some(schedule) = &volume.schedule {
                Schedule::from(*schedule.get_ref())
                    .check()
                    .map_err(|why| Mistake::of(schedule, why))?;
            }
        }
        for grant in &settings.grants {
            grant.get_ref().rights().validate().map_err(|why| Mistake::of(grant, why))?;
        }
        Ok(settings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = r#"format = 1

[balance]
mode = "advise"
limits = ["overloaded=75%", "rest=5m"]

[[pool]]
path = "/"
replicas = 5
min_replicas = 3

[[volume]]
path = [47, 255]
quota_bytes = "1025K"
quota_files = "1000"
trash_keep = "7d"
trash_max_bytes = "1000"

[volume.schedule]
every = "90m"
keep = 2
daily = 3
weekly = 0

[[grant]]
path = "/a"
read_only = true
root_squash = false
map_uids = "0:100000:65536"
"#;

    #[test]
    fn a_file_is_written_as_it_is_read() {
        assert_eq!(Settings::parse(FILE).unwrap().text().unwrap(), format!("{HEAD}{FILE}"));
    }

    #[test]
    fn a_mistake_is_named_with_its_line() {
        for (right, wrong, line) in [
            ("format = 1", "format = 2", 1),
            ("rest=5m", "rest=5", 5),
            ("overloaded=75%", "merge-below=95%", 3),
            ("replicas = 5", "replicas = 1", 7),
            ("[47, 255]", "\"/a/../b\"", 13),
            ("\"1025K\"", "1.5", 14),
            ("quota_files", "quota_file", 15),
            ("\"7d\"", "7", 16),
            ("trash_keep = \"7d\"", "", 12),
            ("keep = 2", "keep = 0", 19),
            ("[[grant]]", "[[volume]]\npath = [47, 255, 47]\n[[grant]]", 25),
            ("read_only = true", "all_squash = \"1:1\"", 25),
        ] {
            let text = FILE.replace(right, wrong);
            let found = Settings::parse(&text).expect_err(wrong).located(&text);
            assert!(found.starts_with(&format!("line {line}: ")), "{wrong}: {found}");
        }
    }
}
