//! Finds where inodes are in the ministry's tree, for the candidates of a split.

use std::collections::BTreeSet;
use std::sync::Arc;

use ministry_balance::popularity::Tree;
use ministry_transport::{Service, Target};
use ministry_types::InodeId;
use ministry_types::balance::Candidate;
use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::paths::{PathCursor, PathSuffix};
use ministry_types::routing::Routing;
use ministry_wire::node::NodeClient;

use crate::minister::Minister;

/// Borders between ministries that the label of a candidate follows.
const BORDERS_MAX: usize = 16;
/// No system call takes a longer path.
const DEPTH_MAX: usize = 2048;
/// Files of a candidate whose neighbours in the order of numbers are looked at.
const PROBES: u64 = 24;
/// A ministry with fewer inodes cannot use up much of the ownership map.
const SCATTERED_FROM: u64 = 1024;

/// Reads the state, so all but its async methods may block. A state that cannot be read is reported by the requests.
pub(super) struct Locator {
    pub minister: Arc<Minister>,
    pub map: Arc<Routing>,
}

impl Locator {
    pub fn new(minister: &Arc<Minister>) -> Locator {
        Locator {
            map: Arc::clone(&minister.member.context.map.borrow()),
            minister: Arc::clone(minister),
        }
    }

    pub fn is_here(&self, inode: InodeId) -> bool {
        self.map.ownership.owner(inode) == Some(self.minister.member.ministry)
    }

    fn locate(&self, inode: InodeId) -> Option<(InodeId, Option<u64>)> {
        let machine = &self.minister.member.machine;
        machine.namespace().locate(machine.reader(), inode).ok()?
    }

    /// Returns the path of an inode as `Popularity` takes it. `None`: it is gone.
    pub fn path(&self, inode: InodeId) -> Option<Vec<InodeId>> {
        let (mut path, mut at) = (Vec::new(), inode);
        for _ in 0..DEPTH_MAX {
            let found = if at == InodeId::ROOT { None } else { self.locate(at) };
            let Some((parent, entries)) = found else {
                path.push(at);
                path.reverse();
                return (at != inode || at == InodeId::ROOT).then_some(path);
            };
            if entries.is_some() {
                path.push(at);
            }
            // The tree is detached, or renames have overtaken the walk.
            if path.contains(&parent) {
                break;
            }
            at = parent;
        }
        None
    }

    /// Adds their paths to candidates. A beginning that cannot be found is shown as dots.
    pub async fn label(&self, candidates: &mut [Candidate]) {
        for Candidate { subtrees, buckets, .. } in candidates {
            let top = buckets.as_ref().map_or(subtrees.roots[0], |of| of.directory);
            let mut path = PathSuffix { names: String::new(), above: Some(top.into()) };
            for _ in 0..BORDERS_MAX {
                let Some(at) = path.above else { break };
                let Some(part) = self.path_at_owner(at).await else { break };
                path = PathSuffix { names: part.names + &path.names, above: part.above };
            }
            let root = if path.names.is_empty() { "/" } else { "" };
            subtrees.path = format!("{}{}", path.above.map_or(root, |_| "/..."), path.names);
        }
    }

    async fn path_at_owner(&self, at: PathCursor) -> Option<PathSuffix> {
        if self.is_here(at.inode) {
            return Some(self.minister.directories(&[at]).await.pop()?.1);
        }
        let (member, map) = (&self.minister.member, &self.map);
        let owner = map.ownership.owner(at.inode)?;
        let minister = map.ministries.get(&owner)?.minister?;
        let target = Target::node(minister, map.address(minister)?);
        let ask =
            |client: NodeClient, context| async move { client.directory(context, owner, at).await };
        member.context.peers.call(target, Service::Node, ATTEMPT_TIMEOUT, ask).await.ok()?
    }
}

impl Tree for Locator {
    fn exists(&self, directory: InodeId) -> bool {
        self.is_here(directory)
            && self.locate(directory).is_some_and(|(parent, _)| parent != directory)
    }

    fn is_spread(&self, directory: InodeId) -> bool {
        self.map.spreads.all().contains_key(&directory)
    }

    fn buckets(&self, directory: InodeId) -> Vec<usize> {
        self.map.ownership.owner(directory).map_or(Vec::new(), |owner| {
            self.map.spreads.held(directory, owner, self.minister.member.ministry)
        })
    }

    fn is_scattered(&self, candidate: &Candidate) -> bool {
        let machine = &self.minister.member.machine;
        let (namespace, state) = (machine.namespace(), machine.reader());
        if namespace.objects(state).is_ok_and(|inodes| inodes < SCATTERED_FROM) {
            return false;
        }
        let probes = (0..PROBES).zip(candidate.subtrees.roots.iter().cycle());
        let files =
            probes.filter_map(|(seed, root)| namespace.any_file(state, *root, seed).ok()?);
        // A small file beside large directories is found again and again.
        let files: BTreeSet<InodeId> = files.collect();
        let neighbours = files.iter().filter_map(|file| self.path(InodeId(file.0 + 1)));
        neighbours.filter(|path| !candidate.moves(path)).count() as u64 > PROBES / 8
    }
}
