//! Verifies the name space of a running cluster. `docs/design/check.md` gives the reasons.
//!
//! Ministers verify pages of their inodes. This crate chooses the pages, and verifies what spans machines: `links`,
//! `loops` and `data`.
//!
//! # Invariants
//!
//! Nothing is changed or locked. Reported damage was present at one moment. What could not be verified is a [`Gap`].

mod cluster;
mod data;
mod links;
mod loops;
pub mod paths;
mod scan;

use std::collections::{BTreeMap, BTreeSet};

use ministry_types::InodeId;
use ministry_types::check::{Damage, DamageKind, ScanPage};

pub use cluster::{Cluster, Gap};
use loops::Loops;
use scan::Scan;

/// The result of a check.
#[derive(Debug, Default)]
pub struct Report {
    /// Number of verified inodes.
    pub inodes: u64,
    /// Number of verified names.
    pub names: u64,
    /// Number of verified objects. Replicas count once.
    pub objects: u64,
    /// The first defects.
    pub damage: BTreeSet<Damage>,
    /// Number of further defects. One that is met twice counts twice.
    pub unlisted: BTreeMap<DamageKind, u64>,
    /// What was not verified.
    pub gaps: BTreeSet<Gap>,
}

/// Verifies an inode with all that is below it. For the root, that includes what no path leads to.
/// Lists at most `limit` defects, and calls `progress` after each page. Cancel safe.
pub async fn check(
    cluster: &mut Cluster,
    top: InodeId,
    limit: usize,
    mut progress: impl FnMut(&Report),
) -> Report {
    let (mut scan, mut loops, mut report) = (Scan::new(top), Loops::default(), Report::default());
    while let Some(page) = scan.next(cluster).await {
        let ScanPage { inodes, names, mut damage, links, parents, objects, mut children, .. } =
            page;
        report.inodes += inodes;
        report.names += names;
        report.objects += objects.len() as u64;
        let (broken, unconfirmed) = links::verify(cluster, links).await;
        // Only such a link can lead back up.
        children.retain(|link| !unconfirmed.contains(link) && link.inode != top);
        scan.descend(children.iter().map(|link| link.inode));
        damage.extend(broken);
        damage.extend(loops.find(cluster, parents).await);
        damage.extend(data::verify(cluster, objects).await);
        for defect in damage {
            if report.damage.len() < limit {
                report.damage.insert(defect);
            } else if !report.damage.contains(&defect) {
                *report.unlisted.entry(defect.kind).or_default() += 1;
            }
        }
        progress(&report);
    }
    Report { gaps: cluster.gaps.clone(), ..report }
}
