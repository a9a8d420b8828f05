//! Brings a member up to date that is not in sync: it was away, was restarted, or is new.
//!
//! [`super::master_tasks`] starts one task for each such node, for all groups that this node is master of.
//!
//! 1. From now on the member gets all changes of these groups.
//! 2. The changes that began before end.
//! 3. What may differ is compared, and the differences are copied ([`super::levelling`]).
//! 4. The member gets the ids of the newest changes (`replication::effects`). It makes everything durable, because others
//!    may have synced it before.
//! 5. The node offers the member to the president, who adds it to the in-sync sets.
//!
//! These regions may differ:
//!
//! * What changed while the member was away. Each member that has been in sync since then has a record
//!   (`replication::missed`).
//! * What the member did not complete with the others, and what it was writing at an unclean stop. Its
//!   disk has a record ([`ministry_storage::ChunkStore::uncertain`]).
//!
//! All objects of both nodes are compared if a record is missing: the member is new, its disk was
//! replaced, or no member was in sync all the time.
//!
//! # Invariants
//!
//! After step 3 the member has every byte that the master has: each byte that may differ was compared
//! after step 1, or has come with a later change. If the truncate sequences of an object differ, the
//! whole object is compared.
//!
//! # Failure modes
//!
//! If the member fails, changes go on without it, and the work begins anew after a pause. What was
//! copied is not copied again, because only differences are.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::{Stream, StreamExt};
use ministry_storage::{FOLDER_INODES, folder_number};
use ministry_types::government::ClusterMap;
use ministry_types::limits::DATA_FRAME_BYTES_MAX;
use ministry_types::regions::join_ranges;
use ministry_types::{
    Epoch, Incarnation, InodeId, NodeId, ObjectId, PgId, UncertainRegions, mutant,
};
use ministry_wire::data::{DataAction, DataError, DataOutcome, DataRequest, Returning};
use ministry_wire::hello::PeerIdentity;
use tokio::time::Instant;

use super::Recovery;
use super::levelling::{Failure, Levelling, Purpose};
use crate::storekeeper::disk::local::{ALL_BYTES, Local};
use crate::storekeeper::replication::forwarding::{Delivery, deliver};
use crate::storekeeper::replication::loans::{Lent, lend};
use crate::storekeeper::replication::progress::Progress;
use crate::storekeeper::replication::{Replication, effects};

/// Pause after a failure: as long as the attempt took, within these bounds.
const TRY_AGAIN: Duration = Duration::from_secs(1);
const TRY_AGAIN_MAX: Duration = Duration::from_secs(10);
/// Pause while a member learns the newest cluster map.
const MAP_PAUSE: Duration = Duration::from_millis(20);
/// Objects that are compared at the same time. Many files are small.
const OBJECTS_AT_ONCE: usize = 16;

/// Byte ranges of files.
type Files = BTreeMap<InodeId, Vec<Range<u64>>>;

/// Brings a member up to date in these groups, and offers it to the president.
pub(super) async fn bring_back(
    recovery: &Recovery,
    node: NodeId,
    pgs: Vec<PgId>,
    progress: &Progress,
) {
    let replication = &recovery.replication;
    let map = replication.view.map();
    let incarnation = match await_map(replication, node, &map).await {
        Ok(lent) if lent.is_stalled => {
            tracing::debug!(node = node.short(), "the disk of a member that is not in sync hangs");
            return tokio::time::sleep(TRY_AGAIN).await;
        }
        // It could take another node for the master of some of the groups.
        Ok(lent) if lent.map < map.version => return tokio::time::sleep(MAP_PAUSE).await,
        Ok(lent) => lent.incarnation,
        Err(error) => {
            tracing::debug!(node = node.short(), %error, "a member that is not in sync is away");
            return tokio::time::sleep(TRY_AGAIN).await;
        }
    };
    let since = |pg: &PgId| {
        let group = map.pgs.get(*pg).filter(|group| replication.view.is_master(group))?;
        Some((*pg, group.master_since))
    };
    let groups: Vec<(PgId, Epoch)> = pgs.iter().filter_map(since).collect();
    let begun = Instant::now();
    let work = Return { recovery, node, incarnation, groups, progress };
    match work.run().await {
        Ok(copied) => {
            tracing::info!(
                node = node.short(),
                groups = work.groups.len(),
                copied_bytes = copied,
                seconds = begun.elapsed().as_secs_f64(),
                "a member is up to date again"
            );
        }
        Err(reason) => {
            for (pg, _) in &work.groups {
                replication.groups.fail_joining(*pg, node, &reason);
            }
            tracing::info!(node = node.short(), reason, "a member is not up to date; retrying");
            tokio::time::sleep(begun.elapsed().clamp(TRY_AGAIN, TRY_AGAIN_MAX)).await;
        }
    }
}

/// Asks a member until it knows this map, for a limited time. While a migration changes the map with each batch, the
/// member may never have the newest one.
async fn await_map(
    replication: &Replication,
    node: NodeId,
    map: &ClusterMap,
) -> Result<Lent, String> {
    let deadline = Instant::now() + TRY_AGAIN;
    loop {
        let lent = lend(replication, node).await?;
        if lent.map >= map.version
            || Instant::now() >= deadline
            || mutant!("catch-up-chases-the-newest-map")
        {
            return Ok(lent);
        }
        tokio::time::sleep(MAP_PAUSE).await;
        if replication.view.map().pgs != map.pgs {
            return Ok(lent);
        }
    }
}

struct Return<'a> {
    recovery: &'a Recovery,
    node: NodeId,
    incarnation: Incarnation,
    /// The groups, with the epoch since which this node is master.
    groups: Vec<(PgId, Epoch)>,
    progress: &'a Progress,
}

impl Return<'_> {
    /// Returns the number of copied bytes. A group that fails is left out. Fails if none is left.
    async fn run(&self) -> Result<u64, String> {
        let replication = &self.recovery.replication;
        let pgs: Vec<PgId> = self.groups.iter().map(|(pg, _)| *pg).collect();
        replication.groups.join(&pgs, self.node, self.incarnation);
        for pg in &pgs {
            replication.ranges.drained(*pg).await;
        }
        let theirs = self.review().await?;
        let missed = |pg: &PgId| Some((*pg, self.missed(*pg, &theirs)?));
        let known: BTreeMap<PgId, Files> = pgs.iter().filter_map(missed).collect();
        let unknown: BTreeSet<PgId> =
            pgs.iter().copied().filter(|pg| !known.contains_key(pg)).collect();
        let mut copied = 0;
        if !known.is_empty() {
            let differences = self.differences(known, &theirs.regions).await?;
            tracing::debug!(
                node = self.node.short(),
                objects = differences.len(),
                "comparing what changed while a member was away"
            );
            self.progress.expect(differences.len() as u64);
            let compared = self.compare_objects(differences).inspect(|_| self.progress.advance());
            copied += total(compared).await;
        }
        if !unknown.is_empty() {
            copied += self.compare_all(&unknown).await?;
        }
        loop {
            let refused = replication.groups.flush(&pgs, self.node);
            if refused.is_empty() {
                break;
            }
            let whole = refused.into_iter().map(|object| (object, Vec::from([ALL_BYTES])));
            copied += total(self.compare_objects(whole.collect())).await;
        }
        let member = [self.node];
        let groups = self.groups.iter();
        join_all(groups.map(|(pg, since)| effects::share(replication, *pg, *since, &member))).await;
        // One group's connection is enough: the whole disk is synced.
        let (pg, since) = self.needed()?;
        self.send(pg, since, DataAction::Flush { ticket: None }).await?;
        for pg in &pgs {
            replication.groups.offer(*pg, self.node);
        }
        Ok(copied)
    }

    fn local(&self) -> &Local {
        &self.recovery.replication.local
    }

    /// Returns a group that still needs the member.
    fn needed(&self) -> Result<(PgId, Epoch), String> {
        let needed = self.groups.iter().find(|(pg, _)| self.is_needed(*pg));
        needed.copied().ok_or_else(|| "it has failed, or this node is no longer master".to_owned())
    }

    fn is_needed(&self, pg: PgId) -> bool {
        self.recovery.replication.groups.is_joining(pg, self.node)
    }

    /// Asks the member what it knows about its data.
    async fn review(&self) -> Result<Returning, String> {
        let (pg, since) = self.needed()?;
        match self.send(pg, since, DataAction::Review).await? {
            (DataOutcome::Done, payload) => {
                postcard::from_bytes(&payload).map_err(|error| error.to_string())
            }
            (other, _) => Err(format!("unexpected reply {other:?} to a review")),
        }
    }

    /// Returns what the member has missed in a group. `None`: everything must be compared, because the
    /// member is new, its disk was replaced, or this node has no records of the whole time.
    fn missed(&self, pg: PgId, theirs: &Returning) -> Option<Files> {
        let replication = &self.recovery.replication;
        let map = replication.view.map();
        let absence = map.pgs.get(pg)?.away.get(&self.node)?;
        let is_known = absence.witnesses.contains(&replication.view.me)
            && theirs.processes.contains(&absence.process);
        let is_known = is_known || mutant!("replaced-disk-is-not-noticed");
        if is_known { replication.changes.missed(pg) } else { None }
    }

    /// Returns the ranges that may differ: what the member has missed, and what either node is not
    /// sure of.
    async fn differences(
        &self,
        missed: BTreeMap<PgId, Files>,
        theirs: &UncertainRegions,
    ) -> Result<BTreeMap<ObjectId, Vec<Range<u64>>>, String> {
        let pgs: BTreeSet<PgId> = missed.keys().copied().collect();
        let mut differences = BTreeMap::<ObjectId, Vec<Range<u64>>>::new();
        for (pg, files) in missed {
            let objects = files.into_iter().map(|(inode, ranges)| (ObjectId { inode, pg }, ranges));
            differences.extend(objects);
        }
        // If all members were restarted, this node's own data may differ too.
        let (_, mine) = self.local().history();
        for regions in [mine, theirs] {
            for (object, bytes) in &regions.objects {
                if pgs.contains(&object.pg) {
                    differences.entry(*object).or_default().push(bytes.clone());
                }
            }
            for inodes in &regions.inodes {
                for object in self.objects_of(inodes, &pgs).await? {
                    differences.insert(object, Vec::from([ALL_BYTES]));
                }
            }
        }
        differences.values_mut().for_each(join_ranges);
        Ok(differences)
    }

    /// Returns the objects that either node has of these inodes.
    async fn objects_of(
        &self,
        inodes: &Range<u64>,
        pgs: &BTreeSet<PgId>,
    ) -> Result<BTreeSet<ObjectId>, String> {
        let mut found = BTreeSet::new();
        let mut next = inodes.start;
        while next < inodes.end {
            let folder = folder_number(InodeId(next));
            let both = [self.list_here(folder, pgs).await?, self.list_there(folder, pgs).await?];
            let listed = both.into_iter().flatten().filter(|(number, _)| *number == folder);
            let objects = listed.flat_map(|(_, objects)| objects);
            found.extend(objects.filter(|object| inodes.contains(&object.inode.0)));
            next = (next / FOLDER_INODES + 1) * FOLDER_INODES;
        }
        Ok(found)
    }

    /// Compares all objects of both nodes in these groups, folder by folder.
    async fn compare_all(&self, pgs: &BTreeSet<PgId>) -> Result<u64, String> {
        let folders = self.local().folders().await.map_err(|error| error.to_string())?;
        self.progress.expect(folders);
        let (mut copied, mut folder) = (0, 0);
        loop {
            let mine = self.list_here(folder, pgs).await?;
            let theirs = self.list_there(folder, pgs).await?;
            let next = match (&mine, &theirs) {
                (None, None) => return Ok(copied),
                (Some((one, _)), Some((other, _))) => *one.min(other),
                (Some((only, _)), None) | (None, Some((only, _))) => *only,
            };
            let both = [mine, theirs].into_iter().flatten().filter(|(folder, _)| *folder == next);
            let objects = both.flat_map(|(_, objects)| objects);
            let whole = objects.map(|object| (object, Vec::from([ALL_BYTES]))).collect();
            copied += total(self.compare_objects(whole)).await;
            self.progress.advance();
            match next.checked_add(1) {
                Some(next) => folder = next,
                None => return Ok(copied),
            }
        }
    }

    async fn list_here(
        &self,
        folder: u16,
        pgs: &BTreeSet<PgId>,
    ) -> Result<Option<(u16, Vec<ObjectId>)>, String> {
        self.local().list(folder, pgs.clone()).await.map_err(|error| error.to_string())
    }

    async fn list_there(
        &self,
        folder: u16,
        pgs: &BTreeSet<PgId>,
    ) -> Result<Option<(u16, Vec<ObjectId>)>, String> {
        let (pg, since) = self.needed()?;
        match self.send(pg, since, DataAction::List { folder }).await? {
            (DataOutcome::Listed { folder: None }, _) => Ok(None),
            (DataOutcome::Listed { folder: Some(folder) }, payload) => {
                let mut objects: Vec<ObjectId> =
                    postcard::from_bytes(&payload).map_err(|error| error.to_string())?;
                objects.retain(|object| pgs.contains(&object.pg));
                Ok(Some((folder, objects)))
            }
            (other, _) => Err(format!("unexpected reply {other:?} to a listing")),
        }
    }

    /// Makes these ranges equal at the member. Returns the number of copied bytes of each object.
    fn compare_objects(
        &self,
        objects: BTreeMap<ObjectId, Vec<Range<u64>>>,
    ) -> impl Stream<Item = u64> {
        let compared = objects.into_iter().map(|(object, ranges)| self.compare(object, ranges));
        futures::stream::iter(compared).buffer_unordered(OBJECTS_AT_ONCE)
    }

    /// Makes an object equal at the member. If that fails, its group is left out.
    async fn compare(&self, object: ObjectId, ranges: Vec<Range<u64>>) -> u64 {
        let groups = &self.recovery.replication.groups;
        let known = self.groups.iter().find(|(pg, _)| *pg == object.pg);
        let Some((pg, since)) = known.copied() else { return 0 };
        let members = || match self.is_needed(pg) {
            true => vec![self.node],
            false => Vec::new(),
        };
        let (recovery, purpose) = (self.recovery, Purpose::CatchUp);
        let progress = Some(self.progress);
        let levelling = Levelling { recovery, since, object, purpose, progress };
        match levelling.run(&ranges, members).await {
            Ok(copied) => copied,
            Err(Failure::Replaced) => {
                // The new master brings the member up to date. It may be this node again.
                groups.fail_joining(pg, self.node, "the master was replaced");
                0
            }
            Err(failure) => {
                let reason = format!("file {}: {failure}", object.inode);
                tracing::warn!(%pg, node = self.node.short(), reason, "a member cannot return");
                groups.fail_joining(pg, self.node, &reason);
                0
            }
        }
    }

    async fn send(
        &self,
        pg: PgId,
        since: Epoch,
        action: DataAction,
    ) -> Result<(DataOutcome, Bytes), String> {
        let replication = &self.recovery.replication;
        let object = ObjectId { pg, ..ObjectId::default() };
        let request = DataRequest::new(object, since, action);
        let delivery = Delivery { replication, node: self.node, since, number: 0 };
        match deliver(&delivery, request, &Bytes::new(), |_| {}).await {
            Ok(Some(answer)) => Ok(answer),
            Ok(None) | Err(DataError::WrongEpoch { .. }) => {
                Err("it has failed, or this node is no longer master".to_owned())
            }
            Err(error) => Err(error.to_string()),
        }
    }
}

async fn total(copied: impl Stream<Item = u64>) -> u64 {
    copied.fold(0, async |copied, more| copied + more).await
}

/// Returns where this node's data may differ from that of the other members, for the next process.
pub fn uncertain(replication: &Replication) -> UncertainRegions {
    let Replication { view, local, changes, loans, .. } = replication;
    let map = view.map();
    let (_, left) = local.history();
    let (mut uncertain, mut away) = (UncertainRegions::default(), BTreeSet::new());
    for (number, group) in map.pgs.groups.iter().enumerate() {
        let pg = PgId(number as u32);
        uncertain.objects.extend(changes.doubts(pg, view.standing(pg)));
        let is_in_sync = group.in_sync.get(&view.me) == Some(&view.incarnation);
        if !is_in_sync && group.members.contains(&view.me) {
            away.insert(pg);
        }
    }
    if mutant!("unfinished-changes-are-forgotten") {
        return UncertainRegions::default();
    }
    // A process without the newest map cannot know whether it is in sync.
    let is_current = loans.is_current();
    let objects = left.objects.iter();
    let objects = objects.filter(|(object, _)| !is_current || away.contains(&object.pg));
    uncertain.objects.extend(objects.cloned());
    if !is_current || !away.is_empty() {
        uncertain.inodes.clone_from(&left.inodes);
    }
    uncertain
}

/// Answers the question of a master where this node's data may differ.
pub fn answer_review(
    replication: &Replication,
    peer: &PeerIdentity,
) -> Result<(DataOutcome, Bytes), DataError> {
    let map = replication.view.map();
    let (processes, left) = replication.local.history();
    let mut regions = left.clone();
    for (number, group) in map.pgs.groups.iter().enumerate() {
        if peer.node() == Some(group.master) {
            let pg = PgId(number as u32);
            regions.objects.extend(replication.changes.doubts(pg, replication.view.standing(pg)));
        }
    }
    let encode = |returning: &Returning| {
        Bytes::from(postcard::to_stdvec(returning).expect("plain data always encodes"))
    };
    let mut payload = encode(&Returning { processes, regions });
    if payload.len() > DATA_FRAME_BYTES_MAX {
        payload = encode(&Returning::default());
    }
    Ok((DataOutcome::Done, payload))
}

/// Answers the request of a master for the objects in its groups.
pub async fn answer_list(
    replication: &Replication,
    peer: &PeerIdentity,
    folder: u16,
) -> Result<(DataOutcome, Bytes), DataError> {
    let map = replication.view.map();
    let groups = map.pgs.groups.iter().enumerate();
    let of_master = groups.filter(|(_, group)| peer.node() == Some(group.master));
    let pgs: BTreeSet<PgId> = of_master.map(|(number, _)| PgId(number as u32)).collect();
    let Some((folder, objects)) = replication.local.list(folder, pgs).await? else {
        return Ok((DataOutcome::Listed { folder: None }, Bytes::new()));
    };
    let payload = postcard::to_stdvec(&objects).expect("plain data always encodes");
    Ok((DataOutcome::Listed { folder: Some(folder) }, payload.into()))
}
