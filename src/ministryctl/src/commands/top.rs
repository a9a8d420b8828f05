//! `top`: the busiest clients, users, ministries or subtrees, live or once.

use std::collections::BTreeMap;
use std::io::IsTerminal;

use ministry_report::schema::TopOut;
use ministry_report::top as report;
use ministry_types::InodeId;
use ministry_types::government::ClusterMap;
use ministry_types::paths::PathCursor;
use ministry_wire::admin::{ClientActivity, OBJECTS_PER_REQUEST_MAX};

use super::{print, watch};
use crate::access::Access;
use crate::cli::{Global, TopArgs, TopBy};
use crate::failure::Failure;
use crate::render;

/// Borders between ministries that a path may cross. Concurrent moves can make the search circle.
const BORDERS_MAX: usize = 64;

/// `top`.
pub async fn run(global: &Global, args: &TopArgs) -> Result<(), Failure> {
    let mut access = Access::open(global)?;
    let page = |out: &TopOut| render::top(out, args.by);
    let mut look = async || {
        access.renew(global);
        let (map, activities) = activity(&mut access).await?;
        let mut directories = BTreeMap::new();
        if global.json || matches!(args.by, TopBy::Subtree) {
            let roots = map.ministries.values().map(|entry| entry.root);
            directories = paths(&access, &map, roots.chain(report::objects(&activities))).await;
        }
        Ok::<_, Failure>(report::top(&map, &activities, &directories, args.depth))
    };
    match global.json || !std::io::stdout().is_terminal() {
        true => print(global, &look().await?, page),
        false => watch::run(global, look, page).await,
    }
}

/// Returns the paths of the first of these objects, as far as they are found. A file has that of its directory.
async fn paths(
    access: &Access,
    map: &ClusterMap,
    objects: impl Iterator<Item = InodeId>,
) -> BTreeMap<InodeId, String> {
    let begin = |inode| (inode, PathCursor::from(inode), String::new());
    let mut searches: Vec<_> = objects.take(OBJECTS_PER_REQUEST_MAX).map(begin).collect();
    let mut paths = BTreeMap::new();
    for _ in 0..=BORDERS_MAX {
        if searches.is_empty() {
            break;
        }
        let cursors = &Vec::from_iter(searches.iter().map(|(_, at, _)| *at));
        let asked = access.ask_all(map, |client, context| async move {
            client.directories(context, cursors.clone()).await
        });
        let found: BTreeMap<_, _> = asked.await.into_values().flatten().flatten().collect();
        for (inode, at, below) in std::mem::take(&mut searches) {
            let Some(suffix) = found.get(&at) else { continue };
            let names = format!("{}{below}", suffix.names);
            match suffix.above {
                Some(above) => searches.push((inode, above, names)),
                None => drop(paths.insert(inode, names)),
            }
        }
    }
    paths
}

/// Makes all nodes count the requests of their clients for a moment.
pub async fn activity(access: &mut Access) -> Result<(ClusterMap, Vec<ClientActivity>), Failure> {
    let map = access.status().await?.map;
    let counted =
        access.ask_all(&map, |client, context| async move { client.clients(context).await }).await;
    Ok((map, counted.into_values().flatten().flatten().collect()))
}
