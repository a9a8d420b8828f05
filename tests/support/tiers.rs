//! Tiers with small segments and quick beats, and what they have.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value;

use crate::bucket::{BUCKET, Bucket, ENDPOINT};
use crate::{Cluster, Program};

/// The size of a segment.
pub const SEGMENT: usize = 256 << 10;
/// The flags of `tier create` for such segments. Garbage stays for two seconds.
pub const QUICK: &str = "--test-segment-bytes 262144 --test-beat 1s --test-beats 2";
/// Time limit of a wait.
pub const PATIENCE: Duration = Duration::from_secs(120);

/// Returns `ministryctl tier`.
pub fn tier(cluster: &Cluster, words: &str) -> Program {
    cluster.ctl(&["--timeout", "120s", "tier"]).args(words.split(' ')).within(2 * PATIENCE)
}

/// Creates the tier `cloud`.
pub fn create_cloud(cluster: &Cluster, bucket: &Bucket) {
    bucket.grant("cloud", "owner");
    tier(
        cluster,
        &format!("create cloud --bucket s3://{BUCKET}/a/b --endpoint {ENDPOINT} {QUICK}"),
    )
    .ok();
}

/// Moves all files to a tier, and keeps doing so.
pub fn cool_all(cluster: &Cluster, name: &str) {
    tier(cluster, &format!("set :/ {name} --after 0s --wait")).ok();
}

/// Returns the state of the only tier.
pub fn status(cluster: &Cluster) -> Value {
    cluster.json(&["tier", "status"])["tiers"][0].clone()
}

/// Returns the files of all fragments, in the order of their names.
pub fn fragments(cluster: &Cluster) -> Vec<PathBuf> {
    let list =
        |folder: PathBuf| folder.read_dir().into_iter().flatten().flatten().map(|of| of.path());
    let tops = (0..cluster.nodes()).map(|node| cluster.data(node).join("chunks/fragments"));
    let mut all = Vec::from_iter(tops.flat_map(list).flat_map(list));
    all.sort_by(|one, other| one.file_name().cmp(&other.file_name()));
    all
}
