//! Checks that the records of all ministries form one tree. It reads the states, because no client
//! finds a loop or an inode that has lost its name.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::ControlFlow;

use ministry_namespace::{Covered, Namespace};
use ministry_types::government::ClusterMap;
use ministry_types::kv::KvRead;
use ministry_types::{FileKind, InodeId};

use crate::world::World;

/// What its owner has about an inode that is no orphan.
#[derive(Debug)]
struct Object {
    kind: FileKind,
    links: usize,
    parents: Vec<InodeId>,
    children: Vec<(InodeId, FileKind)>,
}

/// Returns the first defect. A transaction or a handover that is under way can look like one.
pub fn check(world: &World, map: &ClusterMap) -> Result<(), Box<dyn Error>> {
    let objects = read_all(world, map)?;
    let mut named_in = BTreeMap::from([(InodeId::ROOT, vec![InodeId::ROOT])]);
    let mut unvisited = vec![(InodeId::ROOT, FileKind::Directory)];
    while let Some((inode, kind)) = unvisited.pop() {
        let object = objects.get(&inode).filter(|object| object.kind == kind);
        let object = object.ok_or_else(|| format!("a name leads to no {kind:?} {inode}"))?;
        for child in &object.children {
            let parents = named_in.entry(child.0).or_default();
            unvisited.extend(parents.is_empty().then_some(child));
            parents.push(inode);
        }
    }
    for (inode, object) in objects {
        let mut parents = named_in.remove(&inode).unwrap_or_default();
        parents.sort_unstable();
        let below = object.children.iter().filter(|(_, kind)| *kind == FileKind::Directory);
        let links =
            if object.kind == FileKind::Directory { 2 + below.count() } else { parents.len() };
        if parents != object.parents || links != object.links {
            return Err(
                format!("inode {inode} is reached from {parents:?}, but is {object:?}").into()
            );
        }
    }
    Ok(())
}

fn read_all(world: &World, map: &ClusterMap) -> Result<BTreeMap<InodeId, Object>, Box<dyn Error>> {
    let mut objects = BTreeMap::new();
    for (id, ministry) in &map.ministries {
        let states = ministry.members.iter().filter_map(|node| world.state(world.number(*node)?));
        let newest = states.max_by_key(|state| state.state(id.0).map(|(at, _)| at.index));
        let state = &**newest.ok_or("no member is running")?;
        let rules = Namespace::new(id.0, *id);
        let ((from, to), mut inodes) = (rules.keyspace_range(), Vec::new());
        state.scan(&from, &to, &mut |key, _| {
            if let Some(Covered::Inode(inode)) = rules.lease_of(key) {
                inodes.push(inode);
            }
            ControlFlow::Continue(())
        })?;
        for inode in inodes {
            let Some(of) = rules.attributes(state, inode)?.filter(|of| of.links > 0) else {
                continue;
            };
            let (parents, children) = (rules.parents(state, inode)?, rules.children(state, inode)?);
            let object = Object { kind: of.kind, links: of.links as usize, parents, children };
            if objects.insert(inode, object).is_some() {
                return Err(format!("two ministries have inode {inode}").into());
            }
        }
    }
    Ok(objects)
}
