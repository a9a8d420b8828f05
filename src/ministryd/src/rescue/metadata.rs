//! The newest names and attributes that the data folders have.
//!
//! Each node has the state and the log of the cluster and of some ministries. This module copies them,
//! because the stores change their files when they are opened. It applies the rest of each log to its
//! state, and uses the newest state of each ministry.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, anyhow};
use ministry_raft::{Fatal, FileSpool, RocksLog, SnapshotSpool, StateMachine};
use ministry_roles_node::government::GovernmentMachine;
use ministry_roles_node::ministry::NamespaceMachine;
use ministry_storage::RocksKv;
use ministry_types::government::ClusterMap;
use ministry_types::inode_set::InodeSet;
use ministry_types::kv::Kv;
use ministry_types::migration::BatchNumber;
use ministry_types::routing::Routing;
use ministry_types::snapshots::{Snapshot, SnapshotId};
use ministry_types::text::PathText;
use ministry_types::tiers::Tiers;
use ministry_types::{GroupId, InodeId, LogPosition, MinistryId};

use super::{Source, warn};
use crate::folder::legacy;

/// The stores with metadata, in the data folder of a node.
const STORES: [&str; 3] = ["log", "state", "snapshots"];
/// Ministries are searched up to this many numbers after the last known one, because the map can be older than they are.
const MINISTRIES_AHEAD: u64 = 64;

/// The newest state of the cluster and of each ministry.
pub struct Metadata {
    pub map: Arc<ClusterMap>,
    pub tiers: Arc<Tiers>,
    pub ministries: BTreeMap<MinistryId, NamespaceMachine>,
    /// The snapshot to rescue instead of the live files.
    pub snapshot: Option<Snapshot>,
    /// Groups of which so few members were found that newer changes may exist.
    pub outdated: Vec<String>,
    /// Two ministries can have the inodes of a batch that was migrating.
    batches: BTreeMap<MinistryId, LastBatch>,
}

/// The last batch of a migration that a ministry has frozen.
#[derive(Default)]
struct LastBatch {
    number: BatchNumber,
    /// Empty if it is finished.
    frozen: InodeSet,
    is_being_deleted: bool,
}

impl LastBatch {
    fn of(machine: &NamespaceMachine) -> LastBatch {
        let (rules, state) = (machine.namespace(), machine.reader());
        let number = rules.last_batch(state).unwrap_or_default();
        let Ok(Some(batch)) = rules.frozen(state) else {
            return LastBatch { number, ..LastBatch::default() };
        };
        LastBatch { number, is_being_deleted: batch.is_being_deleted(), frozen: batch.numbers }
    }
}

/// What a ministry's records of an inode are, from the least to the most reliable.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum CopyState {
    BeingDeleted,
    /// Parts may be missing.
    Imported,
    /// Complete, but the target may have changed its own since.
    FrozenAtSource,
    Served,
}

/// The opened copies of one node's stores.
struct Stores {
    log: Option<RocksLog>,
    state: Arc<dyn Kv>,
    spool: FileSpool,
}

impl Metadata {
    /// Reads the metadata. `work` is a folder for copies.
    pub fn read(
        sources: &[Source],
        work: &Path,
        snapshot: Option<&str>,
    ) -> anyhow::Result<Metadata> {
        let mut stores = Vec::new();
        for (number, source) in sources.iter().enumerate() {
            match Stores::copy(source, &work.join(number.to_string())) {
                Ok(copied) => stores.push((source, copied)),
                Err(error) => {
                    warn(&format!("the metadata of {} is left out: {error:#}", source.path.text()));
                }
            }
        }
        let governments = stores.iter().filter_map(|(source, stores)| {
            let machine = GovernmentMachine::open(Arc::clone(&stores.state)).ok()?;
            Member::caught_up(source, stores, GroupId::CLUSTER, machine)
        });
        let (government, others) = newest(GroupId::CLUSTER, governments).ok_or_else(|| {
            anyhow!("no data folder has the state of the cluster: name the folders of other nodes")
        })?;
        let map = government.map().borrow().clone();
        let snapshot =
            snapshot.map(|name| find_snapshot(&government.routing().borrow(), name)).transpose()?;
        let (mut ministries, mut outdated) = (BTreeMap::new(), Vec::new());
        let mut check = |what: String, machine: &dyn StateMachine, others: &Others<'_>| {
            for source in &others.forked {
                outdated.push(format!(
                    "{what} lacks changes that only {} has, because the other nodes had lost them and went on: \
                     rescue that folder alone too",
                    source.path.text()
                ));
            }
            let voters = machine.applied()?.membership.membership.voters();
            // An older copy of a folder has forgotten what its node has acknowledged.
            let is_older = |source: &Source| {
                others.behind.iter().any(|other| std::ptr::eq(*other, source))
                    && source.has_gone_back(sources, &map)
            };
            let members = stores.iter().map(|(source, _)| *source);
            let members = members.filter(|of| voters.contains(&of.node) && !is_older(of));
            let found = BTreeSet::from_iter(members.map(|source| source.node)).len();
            if found * 2 <= voters.len() {
                outdated.push(format!(
                    "{what} may be outdated: it has {} members, and {found} of them were found",
                    voters.len()
                ));
            }
            anyhow::Ok(())
        };
        check("the state of the cluster".to_owned(), &government, &others)?;
        // A removed ministry may have inodes that an old state of its successor lacks.
        let (mut id, mut last) = (MinistryId::ROOT, government.routing().borrow().last_ministry);
        while id.0 <= last.0 + MINISTRIES_AHEAD {
            let copies = stores.iter().filter_map(|(source, stores)| {
                let machine = NamespaceMachine::open(id, Arc::clone(&stores.state)).ok()?;
                Member::caught_up(source, stores, id.group(), machine)
            });
            if let Some((machine, others)) = newest(id.group(), copies) {
                if map.ministries.contains_key(&id) {
                    check(format!("the state of ministry {id}"), &machine, &others)?;
                }
                ministries.insert(id, machine);
                last = last.max(id);
            }
            id.0 += 1;
        }
        let tiers = Arc::clone(government.government().tiers());
        Ok(Metadata { snapshot, tiers, ..Metadata::new(map, ministries, outdated) })
    }

    /// Finishes the committed transactions. Else a moved file could have two names, or none.
    pub fn new(
        map: Arc<ClusterMap>,
        ministries: BTreeMap<MinistryId, NamespaceMachine>,
        mut outdated: Vec<String>,
    ) -> Metadata {
        let finish = |coordinator: &NamespaceMachine| -> anyhow::Result<()> {
            for record in coordinator.namespace().commit_records(coordinator.reader())? {
                for completion in &record.completions {
                    if let Some(participant) = ministries.get(&completion.ministry) {
                        participant.finish_offline(record.id, completion)?;
                    }
                }
            }
            Ok(())
        };
        for (id, coordinator) in &ministries {
            if let Err(error) = finish(coordinator) {
                outdated.push(format!("transactions of ministry {id} may be half done: {error}"));
            }
        }
        let batches =
            ministries.iter().map(|(id, machine)| (*id, LastBatch::of(machine))).collect();
        Metadata { map, tiers: Arc::default(), ministries, snapshot: None, outdated, batches }
    }

    /// Returns the state with the best records of an inode. The map can be older or newer than the ministries.
    pub fn ministry(&self, inode: InodeId) -> anyhow::Result<&NamespaceMachine> {
        let owner = self.map.ownership.owner(inode);
        let serves =
            |id: &MinistryId| matches!(self.copy(*id, inode), Some((_, CopyState::Served)));
        let copies = self.ministries.keys().filter_map(|id| Some((self.copy(*id, inode)?, *id)));
        let best = owner.filter(serves).or_else(|| copies.max().map(|(_, id)| id)).or(owner);
        best.and_then(|id| self.ministries.get(&id)).ok_or_else(|| match owner {
            Some(owner) => anyhow!("no data folder has the state of ministry {owner}"),
            None => anyhow!("no ministry owns inode {inode}"),
        })
    }

    /// If a ministry has an inode, returns the last batch at which it had it, and the state of its records.
    fn copy(&self, id: MinistryId, inode: InodeId) -> Option<(BatchNumber, CopyState)> {
        let machine = self.ministries.get(&id)?;
        let (rules, state) = (machine.namespace(), machine.reader());
        if !rules.exists(state, inode).ok()? {
            return None;
        }
        let batch = &self.batches[&id];
        let copy = if !batch.frozen.contains(inode) {
            CopyState::Served
        } else if batch.is_being_deleted {
            CopyState::BeingDeleted
        } else if rules.owns(state, inode).unwrap_or(false) {
            CopyState::FrozenAtSource
        } else {
            CopyState::Imported
        };
        Some((batch.number, copy))
    }
}

/// Finds a snapshot by its number or its name. No running cluster can list them, so an error does.
fn find_snapshot(map: &Routing, name: &str) -> anyhow::Result<Snapshot> {
    let rows = &map.snapshots.rows;
    let numbered = name.parse().ok().and_then(|id| rows.get(&SnapshotId(id)));
    let named = Vec::from_iter(rows.values().filter(|row| row.name == name));
    if let Some(row) = named.first().copied().filter(|_| named.len() == 1).or(numbered) {
        return Ok(row.clone());
    }
    for row in rows.values() {
        warn(&format!(
            "snapshot {}: {} of {}",
            row.id,
            row.name,
            map.volumes.get(row.volume).map_or("?", |of| &of.path)
        ));
    }
    Err(anyhow!("{} snapshots have the name '{name}': give the number of one", named.len()))
}

impl Stores {
    fn copy(source: &Source, work: &Path) -> anyhow::Result<Stores> {
        for store in STORES {
            copy_folder(&source.path.join(store), &work.join(store))?;
        }
        if source.is_legacy
            && let Err(error) = legacy::convert_metadata(work)
        {
            warn(&format!("a part of the state in {} is left out: {error:#}", source.path.text()));
        }
        let log = RocksLog::open(&work.join("log"), Fatal::new());
        let log = log.inspect_err(|error| {
            warn(&format!("the last changes in {} are left out: {error}", source.path.text()));
        });
        let state = Arc::new(RocksKv::open(&work.join("state"))?);
        Ok(Stores { log: log.ok(), state, spool: FileSpool::open(&work.join("snapshots"))? })
    }

    /// Applies a snapshot that was being installed, and the log. Returns the position of the last entry.
    /// `None`: this node has no state of the group.
    fn catch_up(&self, group: GroupId, machine: &dyn StateMachine) -> Option<LogPosition> {
        let caught_up = || -> anyhow::Result<Option<LogPosition>> {
            if let Some(spooled) = self.spool.marked(group)? {
                machine.install(spooled.applied, spooled.blocks)?;
            }
            if let Some(log) = &self.log {
                let after = machine.applied()?.position.map(|position| position.index);
                let replayed =
                    log.replay(group, after, &mut |batch| machine.apply(batch).map(drop));
                if let Err(error) = replayed {
                    warn(&format!(
                        "the last changes of group {group} on one node are left out: {error}"
                    ));
                }
            }
            Ok(machine.applied()?.position)
        };
        caught_up().unwrap_or_else(|error| {
            warn(&format!("a state of group {group} is left out: {error:#}"));
            None
        })
    }
}

/// The state of a group in one folder.
struct Member<'a, M> {
    source: &'a Source,
    log: Option<&'a RocksLog>,
    machine: M,
    /// The last entry that is known to be committed.
    committed: Option<LogPosition>,
    last: LogPosition,
}

impl<'a, M: StateMachine> Member<'a, M> {
    /// Returns `None` if the folder has no state of the group.
    fn caught_up(
        source: &'a Source,
        stores: &'a Stores,
        group: GroupId,
        machine: M,
    ) -> Option<Self> {
        let log = stores.log.as_ref();
        let applied = machine.applied().ok().and_then(|applied| applied.position);
        let committed = applied.max(log.and_then(|log| log.last_committed(group).ok()?));
        let last = stores.catch_up(group, &machine)?;
        Some(Member { source, log, machine, committed, last })
    }

    /// Returns whether this state certainly lacks an entry.
    fn lacks(&self, group: GroupId, entry: LogPosition) -> bool {
        let own = self.log.and_then(|log| log.position_at(group, entry.index).ok()?);
        entry.index > self.last.index || own.is_some_and(|own| own != entry)
    }
}

/// The folders whose state of a group is not the newest.
struct Others<'a> {
    behind: Vec<&'a Source>,
    /// Those with committed entries that the newest state lacks.
    forked: Vec<&'a Source>,
}

/// Returns the newest of the states of a group.
fn newest<'a, M: StateMachine>(
    group: GroupId,
    members: impl Iterator<Item = Member<'a, M>>,
) -> Option<(M, Others<'a>)> {
    let mut members = Vec::from_iter(members);
    members.sort_by_key(|member| member.last);
    let newest = members.pop()?;
    members.retain(|member| member.last < newest.last);
    let is_forked =
        |member: &&Member<'_, M>| member.committed.is_some_and(|entry| newest.lacks(group, entry));
    let forked = members.iter().filter(is_forked).map(|member| member.source).collect();
    let behind = members.iter().map(|member| member.source).collect();
    Some((newest.machine, Others { behind, forked }))
}

/// Copies a folder with its subfolders.
fn copy_folder(from: &Path, to: &Path) -> anyhow::Result<()> {
    let name = || format!("cannot copy {}", from.text());
    fs::create_dir_all(to).with_context(name)?;
    for entry in fs::read_dir(from).with_context(name)? {
        let entry = entry.with_context(name)?;
        let target = to.join(entry.file_name());
        if entry.file_type().with_context(name)?.is_dir() {
            copy_folder(&entry.path(), &target)?;
        } else {
            fs::copy(entry.path(), target).with_context(name)?;
        }
    }
    Ok(())
}
