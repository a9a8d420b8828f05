//! Adds up what the nodes have counted, for `top`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use ministry_types::government::MinistryEntry;
use ministry_types::{InodeId, MinistryId};
use ministry_wire::admin::{ACTIVITY_SPAN, ClientActivity, Load, Status};

use crate::schema::{ClientLoadOut, LoadOut, RatesOut, SubtreeLoadOut, TopOut};

/// A request costs about as much as moving this much file data.
const REQUEST_BYTES: u64 = 64 << 10;

/// Returns the objects that were used, the busiest first.
fn objects(activities: &[ClientActivity]) -> Vec<InodeId> {
    sum_by(activities, |_, inode| Some(inode)).map(|(inode, _)| inode).collect()
}

/// Returns the ministry's entry, if all that it has got is below the directory for which it was made.
fn with_one_subtree(status: &Status, id: MinistryId) -> Option<&MinistryEntry> {
    status.map.ministries.get(&id).filter(|_| !status.other_subtrees.contains_key(&id))
}

/// Returns the inodes whose paths [`top`] needs, the most important first.
pub fn wanted_paths(status: &Status, activities: &[ClientActivity]) -> Vec<InodeId> {
    let root = |_, inode| Some(with_one_subtree(status, status.map.ownership.owner(inode)?)?.root);
    sum_by(activities, root).map(|(root, _)| root).chain(objects(activities)).collect()
}

/// `top`. A subtree has `depth` names in its path. Objects that are not in `directories` count for the root of
/// their ministry, or for `/` if it has several subtrees.
pub fn top(
    status: &Status,
    activities: &[ClientActivity],
    directories: &BTreeMap<InodeId, String>,
    depth: usize,
) -> TopOut {
    let map = &status.map;
    let of_clients = activities.iter().flat_map(|activity| {
        // Idle clients are shown too.
        let loads = activity.loads.values().copied().chain([Load::default()]);
        loads.map(|load| ((activity.client, activity.address), load))
    });
    let ministry = |inode| {
        let owner = map.ownership.owner(inode)?;
        Some((owner, &map.ministries.get(&owner)?.path))
    };
    let subtree = |inode| {
        let path = directories.get(&inode).or_else(|| {
            let entry = with_one_subtree(status, map.ownership.owner(inode)?)?;
            Some(directories.get(&entry.root).unwrap_or(&entry.path))
        });
        let path = path.map_or("/", String::as_str);
        let names: Vec<&str> =
            path.split('/').filter(|name| !name.is_empty()).take(depth).collect();
        Some(format!("/{}", names.join("/")))
    };
    let clients = busiest_first(of_clients).map(|((client, address), rates)| ClientLoadOut {
        client: client.to_string(),
        address: address.to_string(),
        rates,
    });
    let users = sum_by(activities, |user, _| Some(user));
    let ministries = sum_by(activities, |_, inode| ministry(inode));
    let subtrees = sum_by(activities, |_, inode| subtree(inode));
    TopOut {
        clients: clients.collect(),
        users: users.map(|(user, rates)| LoadOut { id: user.into(), path: None, rates }).collect(),
        ministries: ministries
            .map(|((id, path), rates)| LoadOut { id: id.0, path: Some(path.clone()), rates })
            .collect(),
        subtrees: subtrees.map(|(path, rates)| SubtreeLoadOut { path, rates }).collect(),
    }
}

fn sum_by<K: Ord>(
    activities: &[ClientActivity],
    key: impl Fn(u32, InodeId) -> Option<K>,
) -> impl Iterator<Item = (K, RatesOut)> {
    let loads = activities.iter().flat_map(|activity| &activity.loads);
    busiest_first(loads.filter_map(move |(&(user, inode), load)| Some((key(user, inode)?, *load))))
}

fn busiest_first<K: Ord>(
    loads: impl Iterator<Item = (K, Load)>,
) -> impl Iterator<Item = (K, RatesOut)> {
    let mut sums = BTreeMap::<K, Load>::new();
    loads.for_each(|(key, load)| *sums.entry(key).or_default() += load);
    let mut sums = Vec::from_iter(sums);
    sums.sort_by_key(|(_, load)| {
        Reverse(
            (load.changes + load.queries) * REQUEST_BYTES + load.read_bytes + load.written_bytes,
        )
    });
    sums.into_iter().map(|(key, load)| (key, rates(load)))
}

fn rates(load: Load) -> RatesOut {
    let rate = |count: u64| count as f64 / ACTIVITY_SPAN.as_secs_f64();
    RatesOut {
        changes: rate(load.changes),
        queries: rate(load.queries),
        read_bytes: rate(load.read_bytes),
        written_bytes: rate(load.written_bytes),
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::ClientId;

    use super::*;
    use crate::sample::sample;

    #[test]
    fn an_object_without_a_path_counts_for_the_root_of_its_ministry() {
        let (mut status, id, root, file) = (sample(3), MinistryId(2), InodeId(50), InodeId(51));
        let first = status.map.ministries[&MinistryId::ROOT].clone();
        status.map.ministries.insert(id, MinistryEntry { root, path: "/old".into(), ..first });
        status.map.ownership.assign(root, InodeId(60), id);
        let all = [ClientActivity {
            client: ClientId([1; 16]),
            address: [10, 0, 0, 1].into(),
            loads: [((0, file), Load::default())].into(),
        }];
        assert_eq!(wanted_paths(&status, &all), [root, file]);
        let paths = [(root, "/new".to_owned())].into();
        assert_eq!(top(&status, &all, &paths, 2).subtrees[0].path, "/new");
        assert_eq!(top(&status, &all, &[].into(), 2).subtrees[0].path, "/old");
        status.other_subtrees.insert(id, [(InodeId(55), "/other".to_owned())].into());
        assert_eq!(top(&status, &all, &paths, 2).subtrees[0].path, "/");
    }

    #[test]
    fn loads_are_summed_over_the_nodes_and_the_busiest_are_first() {
        let activity = |client: u8, user, inode, changes, read_bytes| ClientActivity {
            client: ClientId([client; 16]),
            address: [10, 0, 0, client].into(),
            loads: [((user, InodeId(inode)), Load { changes, read_bytes, ..Load::default() })]
                .into(),
        };
        let all =
            [activity(1, 7, 10, 3, 0), activity(2, 7, 12, 0, 1 << 30), activity(1, 8, 11, 4, 0)];
        assert_eq!(objects(&all), [12, 11, 10].map(InodeId));
        let paths = [(10, "/home/a/src"), (11, "/home/a"), (12, "/")]
            .map(|(inode, path)| (InodeId(inode), path.to_owned()));
        let out = top(&sample(3), &all, &paths.into(), 2);
        assert!(
            out.clients
                .iter()
                .map(|one| (&one.address[..], one.rates.changes))
                .eq([("10.0.0.2", 0.0), ("10.0.0.1", 7.0)])
        );
        assert!(
            out.users
                .iter()
                .map(|one| (one.id, one.rates.read_bytes as u64))
                .eq([(7, 1 << 30), (8, 0)])
        );
        assert!(
            out.subtrees
                .iter()
                .map(|one| (&one.path[..], one.rates.changes))
                .eq([("/", 0.0), ("/home/a", 7.0)])
        );
    }
}
