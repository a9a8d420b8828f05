//! The output of `tier`.

use std::collections::BTreeMap;

use serde::Serialize;

/// `tier status`.
#[derive(Debug, Serialize)]
pub struct TiersOut {
    /// All ministers have counted. Otherwise the sizes are `null`.
    pub complete: bool,
    /// A disk is short of space, so the policies that allow it take younger files.
    pub shortage: bool,
    /// The tiers.
    pub tiers: Vec<TierOut>,
    /// The volumes that have a policy of their own, or cold data.
    pub volumes: Vec<ColdVolumeOut>,
}

/// A tier.
#[derive(Debug, Serialize)]
pub struct TierOut {
    /// Its name.
    pub name: String,
    /// `s3://NAME/PREFIX`, unless it has a code.
    pub bucket: Option<String>,
    /// The URL of the bucket's server, unless that is Amazon's.
    pub endpoint: Option<String>,
    /// The region of the bucket.
    pub region: Option<String>,
    /// `K+M`, unless it is a bucket.
    pub code: Option<String>,
    /// The time for which garbage stays.
    pub garbage_seconds: u64,
    /// Why it neither gets nor deletes pieces.
    pub paused: Option<String>,
    /// Why nodes cannot use it, by their ids.
    pub failures: BTreeMap<String, String>,
    /// Bytes of files that are read from it.
    pub cold_bytes: Option<u64>,
    /// Bytes that only snapshots read.
    pub snapshot_bytes: Option<u64>,
    /// Bytes that wait for their deletion.
    pub garbage_bytes: Option<u64>,
    /// The part of those that waits for `tier prune`.
    pub held_bytes: Option<u64>,
    /// The space of all that, with parity.
    pub stored_bytes: Option<u64>,
    /// Bytes that lack a fragment, and can be read.
    pub degraded_bytes: Option<u64>,
    /// Bytes that cannot be read.
    pub unreadable_bytes: Option<u64>,
}

/// The policy of a volume, and how far it is carried out.
#[derive(Debug, Default, Serialize)]
pub struct ColdVolumeOut {
    /// Its path.
    pub path: String,
    /// The name of its tier, or `hot`. Without any, data stays where it is.
    pub policy: Option<String>,
    /// The policy is that of a volume around it.
    pub inherited: bool,
    /// The time without a change after which a file cools.
    pub after_seconds: Option<u64>,
    /// Younger files follow while a disk is short of space.
    pub early_when_full: bool,
    /// Bytes of its files that are read from a tier.
    pub cold_bytes: Option<u64>,
    /// The part of those that is on its way back.
    pub returning_bytes: Option<u64>,
    /// Bytes that are old enough and still hot, by the reason: `snapshot`, `open`, `paused` or `unavailable`.
    pub waiting_bytes: BTreeMap<&'static str, u64>,
}

/// `tier check`.
#[derive(Debug, Serialize)]
pub struct TierCheckOut {
    /// The tier.
    pub name: String,
    /// Bytes that files and snapshots have in it.
    pub bytes: u64,
    /// The part about which no answer has come.
    pub unchecked_bytes: u64,
    /// The part that still lacks a fragment.
    pub degraded_bytes: u64,
    /// The part that cannot be read.
    pub unreadable_bytes: u64,
    /// Up to a thousand files with such bytes.
    pub unreadable_files: Vec<String>,
}
