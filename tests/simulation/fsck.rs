//! Checks that the records of all ministries form one tree. It reads the states, because no client
//! finds a loop or an inode that has lost its name. Also checks that migrations and removals have left nothing behind.

use std::collections::BTreeMap;
use std::error::Error;
use std::ops::ControlFlow;

use ministry_namespace::{Covered, Namespace};
use ministry_types::kv::KvRead;
use ministry_types::routing::Routing;
use ministry_types::volumes::VolumeId;
use ministry_types::{FileKind, InodeId, MinistryId};

use crate::world::{World, node_count};

/// What its owner has about an inode.
#[derive(Debug)]
struct Object {
    kind: FileKind,
    links: usize,
    volume: VolumeId,
    parents: Vec<InodeId>,
    children: Vec<(InodeId, FileKind)>,
}

/// Returns the first defect. Work that is under way can look like one, and so does a removed file that is open.
pub fn check(world: &World, map: &Routing) -> Result<(), Box<dyn Error>> {
    for id in (1..=map.last_ministry.0).map(MinistryId).filter(|id| map.is_removed(*id)) {
        if let Some(node) = (0..node_count()).find(|node| world.has_ministry(*node, id)) {
            return Err(format!("node {node} still has the removed ministry {id}").into());
        }
    }
    let objects = read_all(world, map)?;
    let mut named_in = BTreeMap::from([(InodeId::ROOT, vec![InodeId::ROOT])]);
    let mut unvisited = vec![(InodeId::ROOT, FileKind::Directory)];
    while let Some((inode, kind)) = unvisited.pop() {
        let object = objects.get(&inode).filter(|object| object.kind == kind);
        let object = object.ok_or_else(|| format!("a name leads to no {kind:?} {inode}"))?;
        for child in &object.children {
            let root_of = map.volumes.get(VolumeId(child.0));
            let expected = root_of.map_or(object.volume, |volume| volume.id);
            if objects.get(&child.0).is_some_and(|of| of.volume != expected)
                || root_of.is_some_and(|volume| volume.parent != Some(object.volume))
            {
                return Err(
                    format!("inode {} of directory {inode} is in a wrong volume", child.0).into()
                );
            }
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

fn read_all(world: &World, map: &Routing) -> Result<BTreeMap<InodeId, Object>, Box<dyn Error>> {
    let mut objects = BTreeMap::new();
    for (id, ministry) in &map.ministries {
        let states = ministry.members.iter().filter_map(|node| world.state(world.number(*node)?));
        let newest = states.max_by_key(|state| state.state(id.0).map(|(at, _)| at.index));
        let state = &**newest.ok_or("no member is running")?;
        let rules = Namespace::new(id.0, *id);
        let ((from, to), mut inodes) = (rules.keyspace_range(), Vec::new());
        let mut subjects = Vec::new();
        state.scan(&from, &to, &mut |key, _| {
            match rules.lease_of(key) {
                Some(Covered::Inode(inode)) => inodes.push(inode),
                other => subjects.extend(other.map(Covered::inode)),
            }
            ControlFlow::Continue(())
        })?;
        check_ministry(rules, state, &inodes, map)
            .map_err(|defect| format!("ministry {id} {defect}"))?;
        if let Some(inode) = subjects.iter().find(|inode| inodes.binary_search(inode).is_err()) {
            return Err(format!("ministry {id} has records of {inode} without the inode").into());
        }
        for inode in inodes {
            if rules.is_retained(state, inode)? && rules.is_in_trash(state, inode)? {
                continue;
            }
            let of = rules.attributes(state, inode)?.filter(|of| of.links > 0);
            let of = of.ok_or_else(|| format!("ministry {id} has not freed the orphan {inode}"))?;
            let (parents, children) = (rules.parents(state, inode)?, rules.children(state, inode)?);
            let volume = rules.volume_of(state, inode)?;
            let object =
                Object { volume, kind: of.kind, links: of.links as usize, parents, children };
            if objects.insert(inode, object).is_some() {
                return Err(format!("two ministries have inode {inode}").into());
            }
        }
    }
    Ok(objects)
}

/// Checks the records that a ministry has about all its inodes together.
fn check_ministry(
    rules: Namespace,
    state: &dyn KvRead,
    inodes: &[InodeId],
    map: &Routing,
) -> Result<(), Box<dyn Error>> {
    if let Some(batch) = rules.frozen(state)? {
        return Err(format!("has the frozen batch {batch:?}").into());
    }
    if rules.keeps_snapshots(state)? {
        return Err("has records of snapshots".into());
    }
    let (owned, assigned) = (rules.owned(state)?, map.ownership.numbers_of(rules.ministry()));
    if owned != assigned {
        let (more, less) = (owned.without(&assigned), assigned.without(&owned));
        return Err(format!("differs from the map: it owns {more:?}, and lacks {less:?}").into());
    }
    if let Some(inode) = inodes.iter().find(|inode| !owned.contains(**inode)) {
        return Err(format!("has inode {inode}, and does not own it").into());
    }
    if let Some(inode) = rules.detached(state, InodeId(0), 1)?.first() {
        return Err(format!("has the detached directory {inode}").into());
    }
    match rules.objects(state)? {
        count if count == inodes.len() as u64 => Ok(()),
        count => Err(format!("has {} inodes, and counts {count}", inodes.len()).into()),
    }
}
