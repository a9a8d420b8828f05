//! Random cluster logs, in which each kind of order succeeds.

use std::collections::BTreeSet;
use std::ops::Range;

use ministry_roles_node::government::{
    AuthorityOrder, Government, GrantOrder, NewMigration, Order, OrderReply, Proposal,
    SnapshotOrder, VolumeOrder,
};
use ministry_types::balance::Holder;
use ministry_types::format::{FEATURE_LEVEL, FeatureLevel};
use ministry_types::inode_set::InodeSet;
use ministry_types::limits::PLACEMENT_GROUPS;
use ministry_types::migration::MigrationKind;
use ministry_types::pools::Replication;
use ministry_types::retention::RetentionChange;
use ministry_types::tiers::{Bucket, Code, Place, Tier, TierChange, TierId};
use ministry_types::volumes::VolumeId;
use ministry_types::{GroupId, Incarnation, InodeId, LogIndex, MinistryId, NodeId};
use ministry_wire::hello::Subject;

use super::Log;
use crate::arbitrary::Arbitrary;

/// Beyond the lower number, logs are added only until each kind of order has succeeded.
const LOGS: Range<u64> = 9..24;
/// The logs that begin at the highest level, and mostly have the orders that level 4 has added.
const OF_LEVEL_4: Range<u64> = 6..9;
const ENTRIES: u64 = 400;
const NODES: u8 = 8;

fn node(number: u8) -> NodeId {
    NodeId([number; 32])
}

/// Leaves some nodes without data, so that they can be removed.
fn placement() -> Vec<Vec<(NodeId, Incarnation)>> {
    let members = |pg| (pg..pg + 3).map(|at| (node(at % 4), Incarnation(1))).collect();
    (0..PLACEMENT_GROUPS as u8).map(members).collect()
}

/// Meets the preconditions that random values would rarely meet.
fn adapt(order: &mut Order, state: &Government, source: &mut Arbitrary) {
    match order {
        Order::SetPlacement { groups } if state.pgs().groups.is_empty() => *groups = placement(),
        Order::SetPlacement { groups } => groups.clear(),
        Order::CreateMinistry { ministry, root, .. } => {
            *ministry = state.next_ministry();
            *root = InodeId(ministry.0);
        }
        Order::CreateMinistryWithPool { ministry, pool, .. } => {
            (*ministry, pool.groups) = (state.next_ministry(), placement());
        }
        Order::Appoint { ministry, minister, succeeds } if !source.one_in(4) => {
            let Some(known) = state.ministries().get(ministry) else { return };
            (*minister, *succeeds) = (*known.members.last().unwrap_or(minister), known.epoch);
        }
        Order::ChangeGroups { changes, .. } => {
            for change in changes {
                let Some(group) = state.pgs().get(change.pg) else { continue };
                (change.from, change.members) = (group.epoch, group.members.clone());
                change.members.retain(|node| !state.is_revoked(*node));
                change.in_sync = change.members.iter().map(|node| (*node, source.any())).collect();
                change.in_sync.retain(|_, _| !source.one_in(3));
                change.master = *change.in_sync.keys().next().unwrap_or(&group.master);
            }
        }
        Order::SplitGroups { groups } => {
            for (pg, epoch) in groups {
                *epoch = state.pgs().get(*pg).map_or(*epoch, |group| group.epoch);
            }
        }
        Order::Revive(order) => {
            // Otherwise too few nodes are left for migrations.
            order.lost.retain(|lost| *lost == node(3));
            order.owners.clear();
        }
        Order::Grant(GrantOrder::Invite { grant, .. } | GrantOrder::Set { grant, .. }) => {
            grant.volume = Default::default();
            grant.ids = grant.validate().map_or_else(|_| Default::default(), |()| grant.ids);
        }
        Order::Volume(order) => adapt_to_volumes(order, state),
        Order::SetLearners { ministry, learners } => learners.retain(|node| {
            let members = state.ministries().get(ministry).map(|known| &known.members);
            state.check_new_member(*node).is_ok() && members.is_none_or(|all| !all.contains(node))
        }),
        Order::PrepareLevel { level } => level.0 += 1,
        Order::Balanced { order, .. } | Order::Relieve { order, .. } => {
            **order = source.such_that(|order| matches!(order, Order::Appoint { .. }));
            adapt(order, state, source);
        }
        Order::BeginMigration(new) => adapt_beginning(new, state),
        Order::BeginChore(new) => {
            new.kind = MigrationKind::Move;
            adapt_beginning(new, state);
        }
        Order::Spread { directory, ministries, .. } => {
            (*directory, *ministries) = (InodeId::ROOT, ministries.map(|count| count + 2));
        }
        Order::CreateHolder { directory, holder, split } => {
            (*directory, *holder, split.kind) =
                (InodeId::ROOT, Holder::Planned(0), MigrationKind::Split);
            adapt_beginning(split, state);
        }
        Order::Snapshot(order) => adapt_to_snapshots(order, state),
        Order::Retention(change) => adapt_to_retention(change, state),
        Order::Authority(order) => adapt_to_rotation(order, state),
        Order::Tier(change) => adapt_to_tiers(change),
        _ => adapt_to_migration(order, state),
    }
}

fn adapt_beginning(new: &mut NewMigration, state: &Government) {
    let owned = state.ownership().numbers_of(new.source);
    new.roots = Vec::from_iter(owned.intervals().last().map(|of| InodeId(of.end.0 - 1)));
    let nodes = (0..NODES).map(node).filter(|node| state.check_new_member(*node).is_ok());
    new.members = nodes.take(3).collect();
    match new.kind {
        MigrationKind::Split => new.target = state.next_ministry(),
        MigrationKind::Move => {}
        MigrationKind::Merge => new.roots.clear(),
    }
}

fn adapt_to_snapshots(order: &mut SnapshotOrder, state: &Government) {
    let table = state.snapshots();
    let taking = table.taking.as_ref().map(|row| row.id).unwrap_or_default();
    match order {
        SnapshotOrder::Begin { volume, .. } | SnapshotOrder::Schedule(volume, _) => {
            *volume = VolumeId::ROOT;
        }
        SnapshotOrder::Complete { id, last_ministry, verifier } => {
            (*id, *verifier) = (taking, state.newest_verifier());
            *last_ministry = MinistryId(state.next_ministry().0 - 1);
        }
        SnapshotOrder::Abandon(id, _) => *id = taking,
        SnapshotOrder::Delete(id) | SnapshotOrder::Pin(id, _) => {
            *id = table.rows.keys().next().copied().unwrap_or_default();
        }
    }
}

fn adapt_to_retention(change: &mut RetentionChange, state: &Government) {
    let volumes = state.volumes();
    match change {
        RetentionChange::BoundTrash(volume, _)
        | RetentionChange::NoteEviction(volume, _)
        | RetentionChange::NoteBackup(volume, _) => {
            let with_trash = volumes.iter().map(|row| row.id).find(|id| volumes.has_own_trash(*id));
            *volume = with_trash.unwrap_or(VolumeId::ROOT);
        }
        RetentionChange::Hold(id, _)
        | RetentionChange::Release(id, _)
        | RetentionChange::MakeTemporary(id) => {
            *id = state.snapshots().rows.keys().last().copied().unwrap_or_default();
        }
        _ => {}
    }
}

fn adapt_to_rotation(order: &mut AuthorityOrder, state: &Government) {
    let (count, known) = (state.rotation().count, state.vouched_for());
    match order {
        AuthorityOrder::Close { request, caller } => {
            (request.rotations, *caller) = (count, known.first().copied().unwrap_or(*caller));
            if let Some(theft) = &mut request.theft {
                theft.node = node(NODES - 1);
                let nodes = known.iter().filter(|subject| matches!(subject, Subject::Node(_)));
                theft.kept = nodes.chain([&*caller]).map(|subject| subject.id()).collect();
            }
        }
        AuthorityOrder::Switch { rotations, .. } => *rotations = count,
        AuthorityOrder::Complete { rotations, .. } => *rotations = count.saturating_sub(1),
        AuthorityOrder::Admit(_) => {}
    }
}

fn adapt_to_tiers(change: &mut TierChange) {
    let bucket = |url| Bucket::parse(url, Some("https://s3.example.com"), None).unwrap();
    match change {
        TierChange::Create(tier) => {
            let place = match tier.place {
                Place::Bucket(_) => Place::Bucket(bucket("s3://files/first")),
                Place::Code(_) => Place::Code(Code { data: 4, parity: 2 }),
            };
            *tier = Tier::new(&tier.name, place);
        }
        TierChange::Relocate(_, new) => *new = bucket("s3://files/second"),
        TierChange::SetPolicy(volume, _) => *volume = VolumeId::ROOT,
        _ => {}
    }
}

/// Snapshots and volumes are what the orders about retention refer to.
fn needs_level_4(order: &Order) -> bool {
    matches!(
        order,
        Order::Retention(_)
            | Order::Certificates(_)
            | Order::Authority(_)
            | Order::Tier(_)
            | Order::Snapshot(_)
            | Order::Volume(VolumeOrder::Set { .. })
    )
}

fn adapt_to_volumes(order: &mut VolumeOrder, state: &Government) {
    let table = state.volumes();
    let last = table.iter().last().unwrap().id;
    match order {
        VolumeOrder::Create { parent, seen, .. } => (*parent, *seen) = (last, table.version),
        VolumeOrder::Set { volume, .. } | VolumeOrder::Dissolve { volume, .. } => *volume = last,
        VolumeOrder::Abandon { relabelling, .. } | VolumeOrder::Finish { relabelling, .. } => {
            *relabelling = table.relabelling.unwrap_or(*relabelling);
        }
    }
}

fn adapt_to_migration(order: &mut Order, state: &Government) {
    let Some(running) = state.migrations().values().last() else { return };
    match order {
        Order::CommitBatch { batch, numbers, .. } => {
            *batch = running.batch;
            *numbers = match running.kind {
                MigrationKind::Merge => state.ownership().numbers_of(running.source),
                _ => InodeSet::of(running.roots.iter().copied()),
            };
        }
        Order::AbortBatch { batch } => *batch = running.batch,
        Order::EndMigration { migration, .. } => *migration = running.id,
        Order::RemoveMinistry { ministry } => *ministry = running.source,
        _ => {}
    }
}

/// A merge needs several of these in a row, and a ministry without a pending handover.
fn advances_migrations(order: &Order) -> bool {
    let words =
        ["level", "hand-over", "split", "move", "merge", "end-migration", "remove-ministry"];
    order.is_about_batch() || [&words[..], &["spread", "chore"]].concat().contains(&order.word())
}

/// Returns the name of the variant, and for some that of the inner one.
fn kind(order: &Order) -> String {
    let text = match order {
        Order::Snapshot(order) => format!("Snapshot{order:?}"),
        Order::Retention(change) => format!("Retention{change:?}"),
        Order::Certificates(order) => format!("Certificates{order:?}"),
        Order::Authority(order) => format!("Authority{order:?}"),
        Order::Tier(TierChange::Beat(_, step)) => format!("Beat{step:?}"),
        Order::Tier(change) => format!("Tier{change:?}"),
        order => format!("{order:?}"),
    };
    text.chars().take_while(char::is_ascii_alphabetic).collect()
}

pub(super) fn generate() -> Vec<Log> {
    let mut source = Arbitrary::new(1, 2);
    source.pool("NodeId", (0..NODES).map(node));
    source.pool("offers_metadata", [true, true, true, false]);
    source.pool("StoresId", [[5; 16]]);
    source.pool("FeatureLevel", 1..=FEATURE_LEVEL);
    source.pool("feature_level", [FEATURE_LEVEL + 1]);
    source.pool("InodeId", 2..100);
    source.pool("BeatName", [[1; 16], [2; 16]]);
    source.pool("identity", [node(3).to_string(), "a".repeat(32), "b".repeat(32)]);
    source.pool("replication", [Replication::default(), Replication { min: 3, max: 5 }]);
    let (mut logs, mut tried, mut done) = (Vec::new(), BTreeSet::new(), BTreeSet::new());
    for number in 0..LOGS.end {
        if number >= LOGS.start && tried == done {
            break;
        }
        let (mut log, mut state) = (Log::new(GroupId::CLUSTER), Government::default());
        let (is_of_level_4, entries) = match OF_LEVEL_4.contains(&number) {
            true => (true, 2 * ENTRIES),
            false => (false, ENTRIES),
        };
        for index in 1..=entries {
            let tiers = state.tiers().iter().map(|(id, ..)| id);
            source.pool("TierId", tiers.chain([TierId(1)]));
            source.pool("time", [index << 30]);
            source.pool("expires", [(index + 40) << 30]);
            source.pool("MinistryId", state.ministries().keys().chain([&state.next_ministry()]));
            let mut proposal: Proposal = source.any();
            if index == 1 {
                proposal.order = source.such_that(|order| matches!(order, Order::Found { .. }));
            } else if index - 2 < NODES.into() {
                let node = node(index as u8 - 2);
                proposal.order = Order::Register { node, profile: source.any() };
            } else if is_of_level_4 && index - 2 == u64::from(NODES) {
                proposal.order = Order::SetLevel { level: FeatureLevel::SUPPORTED };
            } else if is_of_level_4 && !source.one_in(8) {
                proposal.order = match source.one_in(3) {
                    true => Order::Tier(source.any()),
                    false => source.such_that(needs_level_4),
                };
            } else if number % 2 == 1 && index > ENTRIES / 4 && !source.one_in(8) {
                proposal.order = source.such_that(advances_migrations);
            } else if index > ENTRIES / 2 && source.one_in(4) {
                proposal.order = Order::Snapshot(source.any());
            }
            adapt(&mut proposal.order, &state, &mut source);
            log.apply(&proposal.encode());
            tried.insert(kind(&proposal.order));
            if !matches!(state.apply(LogIndex(index), &proposal).0, OrderReply::Refused(_)) {
                done.insert(kind(&proposal.order));
            }
        }
        logs.push(log);
    }
    assert_eq!(source.chosen, source.offered);
    assert_eq!(&tried - &done, BTreeSet::new(), "kinds of orders that never succeed");
    logs
}
