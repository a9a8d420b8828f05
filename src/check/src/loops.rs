//! Finds directories that contain each other. All their links are right, but no path leads to them.

use std::collections::{BTreeMap, BTreeSet};

use ministry_types::InodeId;
use ministry_types::check::{Damage, DamageKind, Probe, Probed};

use crate::cluster::Cluster;

/// Number of visited directories above which they are forgotten.
const VISITED_MAX: usize = 1 << 18;

#[derive(Default)]
pub(crate) struct Loops {
    /// Directories whose ancestors were searched.
    visited: BTreeSet<InodeId>,
}

fn parent(directory: &Probed) -> Option<InodeId> {
    Some(directory.facts()?.backlinks.first()?.directory)
}

impl Loops {
    /// Searches these directories and their ancestors.
    pub async fn find(&mut self, cluster: &mut Cluster, mut level: Vec<InodeId>) -> Vec<Damage> {
        if self.visited.len() > VISITED_MAX {
            self.visited.clear();
        }
        let mut read = BTreeMap::new();
        while !level.is_empty() {
            level.retain(|directory| self.visited.insert(*directory));
            let answers = cluster.probe(level.iter().copied().map(Probe::Inode).collect()).await;
            let above = answers.iter().filter_map(parent).collect();
            read.extend(std::mem::replace(&mut level, above).into_iter().zip(answers));
        }
        let mut damage = Vec::new();
        while let Some(first) = read.keys().next().copied() {
            let (mut chain, mut next) = (Vec::new(), Some(first));
            while let Some((directory, answer)) = next.and_then(|next| read.remove_entry(&next)) {
                next = parent(&answer);
                chain.push((directory, answer));
            }
            if let Some(at) = chain.iter().position(|(directory, _)| Some(*directory) == next) {
                damage.extend(confirm(cluster, chain.split_off(at)).await);
            }
        }
        damage
    }
}

/// Reads a loop again, because moves between the reads can feign one.
async fn confirm(cluster: &mut Cluster, members: Vec<(InodeId, Probed)>) -> Option<Damage> {
    let (members, before): (Vec<InodeId>, Vec<Probed>) = members.into_iter().unzip();
    let now = cluster.probe(members.iter().copied().map(Probe::Inode).collect()).await;
    let is_locked = now.iter().filter_map(Probed::facts).any(|of| of.is_locked);
    let detail = format!("one of {} directories", members.len());
    let damage = Damage::new(DamageKind::Loop, members.into_iter().min()?, detail);
    (now == before && !is_locked).then_some(damage)
}
