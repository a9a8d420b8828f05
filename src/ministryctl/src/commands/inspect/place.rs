//! `where`: the ministry of a path, the storage nodes of its data, and its leases.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::anyhow;
use ministry_admin::argument::Argument;
use ministry_admin::operator::with_path;
use ministry_admin::{Access, Failure};
use ministry_client::Client;
use ministry_report::node_names::NodeNames;
use ministry_report::schema::{ChunkOut, ReplicaOut, WhereOut};
use ministry_report::status as report;
use ministry_transport::Target;
use ministry_types::cold::is_marked;
use ministry_types::government::ClusterMap;
use ministry_types::text::PathText;
use ministry_types::{Attributes, Caller, InodeId, Layout};
use ministry_wire::admin::AdminClient;

use crate::cli::{Global, WhereArgs};
use crate::commands::print;
use crate::render;

/// `where`.
pub async fn run(global: &Global, args: &WhereArgs) -> Result<(), Failure> {
    let argument =
        Argument::for_diagnosis(&args.path, args.fs_path).await?.unless_local(args.fs_path)?;
    let (mut access, root) = (global.access()?, Caller::root());
    // The leases first, because the look-up takes those of writers back.
    let ask = async |client: &Client, path: &[u8]| {
        Ok((client.leases(&root, path).await?, client.resolve(&root, path).await?))
    };
    let (path, (leases, attributes), map) = with_path(&access, &argument, ask).await?;
    let leases = report::leases(&path, &leases).leases;
    let mut out = WhereOut { leases, ..place(&path, &attributes, &map, args.chunks)? };
    // The map of a client has no host names, added clerks or loads.
    let status = access.status().await?;
    if is_marked(attributes.layout.truncate_sequence()) {
        out.cold_bytes = cold_bytes(&access, &status.map, attributes.inode).await;
    }
    let nodes = report::nodes(&status);
    for replica in out.chunks.iter_mut().flat_map(|chunk| &mut chunk.replicas) {
        replica.address =
            nodes.iter().find(|one| one.node == replica.node).map(|one| one.address.clone());
    }
    let all = report::ministries(&status);
    if let Some(ministry) = all.into_iter().find(|one| one.ministry == out.ministry.ministry) {
        out.ministry = ministry;
    }
    print(global, &out, |out| render::place(out, &NodeNames::from_nodes(&nodes)))
}

/// Asks the minister of a file for its bytes in each tier.
async fn cold_bytes(
    access: &Access,
    map: &ClusterMap,
    inode: InodeId,
) -> Option<BTreeMap<String, u64>> {
    let minister = map.ministries.get(&map.ownership.owner(inode)?)?.minister?;
    let request =
        |client: AdminClient, context| async move { client.tiers_of(context, inode).await };
    access.ask_node(Target::node(minister, map.address(minister)?), request).await.ok()?
}

/// Returns the ministry, the layout and the chunk replicas of an object.
fn place(
    path: &Path,
    attributes: &Attributes,
    map: &ClusterMap,
    chunks_max: u64,
) -> Result<WhereOut, Failure> {
    let number = map.ownership.owner(attributes.inode);
    let owner = number.and_then(|number| Some((number, map.ministries.get(&number)?)));
    let (number, ministry) = owner.ok_or_else(|| {
        anyhow!("the cluster map has no owner for inode {}: try again", attributes.inode)
    })?;
    let (layout, chunk_bytes) = match &attributes.layout {
        Layout::None => ("none", None),
        Layout::Inline => ("inline", None),
        Layout::Chunked { chunk_bytes, .. } => ("chunked", Some((*chunk_bytes).max(1))),
    };
    let chunks_total = chunk_bytes.map_or(0, |chunk| attributes.size.div_ceil(chunk));
    let chunk = |number: u64| {
        let pg = map.group_of(attributes.inode, number)?;
        let group = map.pgs.get(pg)?;
        let replica = |node: ministry_types::NodeId| ReplicaOut {
            node: node.to_string(),
            address: map.address(node).map(|address| address.to_string()),
            role: if node == group.master { "master" } else { "slave" }.to_owned(),
            in_sync: group.in_sync.contains_key(&node),
        };
        let replicas = std::iter::once(group.master).chain(group.slaves()).map(replica).collect();
        Some(ChunkOut { chunk: number, pg: pg.0, replicas })
    };
    Ok(WhereOut {
        path: path.text(),
        inode: attributes.inode.0,
        kind: attributes.kind.to_string(),
        size_bytes: attributes.size,
        allocated_bytes: attributes.allocated_bytes,
        cold_bytes: Some(Default::default()),
        ministry: report::ministry(number, ministry, &[]),
        layout: layout.to_owned(),
        chunk_bytes,
        chunks_total,
        chunks: (0..chunks_total.min(chunks_max)).filter_map(chunk).collect(),
        leases: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use ministry_types::{FileKind, MinistryId, Timestamp};

    use super::*;

    fn attributes(size: u64, layout: Layout) -> Attributes {
        let time = Timestamp(0);
        Attributes {
            inode: InodeId(7),
            kind: FileKind::Regular,
            permissions: 0o644,
            uid: 0,
            gid: 0,
            links: 1,
            size,
            allocated_bytes: size,
            atime: time,
            mtime: time,
            ctime: time,
            btime: time,
            device: 0,
            layout,
        }
    }

    #[test]
    fn chunks_are_shown_with_their_replicas_up_to_the_limit() {
        let mut map = ministry_report::sample::sample(3).map;
        map.ownership.assign(InodeId(1), InodeId(1 << 40), MinistryId::ROOT);
        let layout = Layout::Chunked { chunk_bytes: 1 << 20, truncates: Vec::new() };
        let big = attributes((10 << 20) + 1, layout.clone());
        let out = place(Path::new("/big"), &big, &map, 4).unwrap();
        assert_eq!((out.chunks_total, out.chunks.len()), (11, 4));
        let replicas = &out.chunks[0].replicas;
        assert_eq!((replicas.len(), replicas[0].role.as_str()), (3, "master"));
        let inline = place(Path::new("/s"), &attributes(5, Layout::Inline), &map, 4).unwrap();
        assert_eq!((inline.layout.as_str(), inline.chunks_total), ("inline", 0));
        let empty = place(Path::new("/e"), &attributes(0, layout), &map, 4).unwrap();
        assert_eq!(empty.chunks_total, 0);
    }

    #[test]
    fn an_inode_without_an_owner_is_said_to_have_none() {
        let map = ClusterMap::default();
        assert!(place(Path::new("/x"), &attributes(0, Layout::Inline), &map, 1).is_err());
    }
}
