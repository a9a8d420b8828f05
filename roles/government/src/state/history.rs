//! The sentences that describe orders in the history.

use ministry_types::NodeId;
use ministry_types::government::MinistryCondition;
use ministry_types::migration::{Migration, MigrationKind};
use ministry_types::routing::{EndedMigration, MigrationEnd};

use super::Government;
use crate::order::{NewMigration, Order, Replacement};

impl Government {
    /// Returns subject and text for the history, after the order is applied. `None`: such orders are too many.
    pub(super) fn describe(&self, order: &Order) -> Option<(String, String)> {
        let cluster = || "cluster".to_owned();
        Some(match order {
            Order::Found { cluster: id, initial_nodes, .. } => {
                (cluster(), format!("cluster {id} is founded for {initial_nodes} nodes"))
            }
            Order::Revive(order) => {
                let mut parts = vec![format!("nodes {} are lost", names(order.lost.iter()))];
                parts.extend(
                    order.elector.map(|at| format!("the cluster log goes on at {}", at.short())),
                );
                for (id, (at, _)) in &order.survivors {
                    parts.push(format!("ministry {id} goes on at {}", at.short()));
                }
                if !order.empty_groups.is_empty() {
                    parts
                        .push(format!("{} placement groups begin empty", order.empty_groups.len()));
                }
                (cluster(), parts.join("; "))
            }
            Order::PrepareLevel { level } => {
                (cluster(), format!("programs below feature level {level} can no longer start"))
            }
            Order::SetLevel { level } => (cluster(), format!("the feature level is {}", level.0)),
            Order::Invite { id, role, .. } => {
                (format!("token {id}"), format!("a token for one {role:?} is made").to_lowercase())
            }
            Order::Grant(order) => self.describe_grant(order),
            Order::Enrol { id, subject } => {
                (format!("token {id}"), format!("{subject} is enrolled"))
            }
            Order::Register { node, profile } => {
                (format!("node {}", node.short()), format!("the node is at {}", profile.address))
            }
            Order::RegisterNamed { node, profile, name } => (
                format!("node {}", node.short()),
                format!("the node is at {name} ({})", profile.address.ip()),
            ),
            Order::SetNodeCondition { node, condition } => (
                format!("node {}", node.short()),
                format!("the node is {}", format!("{condition:?}").to_lowercase()),
            ),
            Order::SetElectors { electors } => {
                (cluster(), format!("the electors are {}", names(electors.iter())))
            }
            Order::CreateMinistry { ministry, members, path, .. } => (
                format!("ministry {ministry}"),
                format!("it is made for {path} with members {}", names(members.iter())),
            ),
            Order::CreateMinistryWithPool { ministry, members, path, pool, .. } => (
                format!("ministry {ministry}"),
                format!(
                    "it is made for {path} with members {} and pool {} ({})",
                    names(members.iter()),
                    pool.id,
                    pool.replication
                ),
            ),
            Order::SetReplication { pool, replication } => {
                (format!("pool {pool}"), format!("it has {replication}"))
            }
            Order::Appoint { ministry, minister, .. } => (
                format!("ministry {ministry}"),
                format!("{} is minister, epoch {}", minister.short(), self.last_epoch),
            ),
            Order::SetMinistryCondition { ministry, condition } => {
                let text = match condition {
                    MinistryCondition::Forming(step) => format!("it is forming: {step}"),
                    MinistryCondition::Governed => "it is governed".to_owned(),
                    MinistryCondition::Down(why) => format!("it is down: {why}"),
                };
                (format!("ministry {ministry}"), text)
            }
            Order::GrantRange { ministry } => {
                (format!("ministry {ministry}"), "it has a further range of inodes".to_owned())
            }
            Order::CompleteHandover { ministry } => {
                (format!("ministry {ministry}"), "it owns its directory".to_owned())
            }
            Order::AbandonHandover { ministry } => {
                (format!("ministry {ministry}"), "it is dissolved".to_owned())
            }
            Order::SetPlacement { groups } => {
                (cluster(), format!("{} placement groups are laid out", groups.len()))
            }
            Order::Revoke { identity } => {
                (short(identity).to_owned(), "its certificate is refused".to_owned())
            }
            Order::SetNodeDraining { node, draining: true } => (
                format!("node {}", node.short()),
                "its data and roles are being moved to other nodes".to_owned(),
            ),
            Order::SetNodeDraining { node, draining: false } => {
                (format!("node {}", node.short()), "it can have data and roles again".to_owned())
            }
            Order::Retire { node } => (
                format!("node {}", node.short()),
                "its machine joins again as a new node".to_owned(),
            ),
            Order::RemoveNode { node } => {
                (format!("node {}", node.short()), "the node is removed".to_owned())
            }
            Order::ReplaceMember { ministry, replacement } => {
                let text = match replacement {
                    Some(Replacement { leaving, joining }) if leaving == joining => {
                        format!("{} begins to join", joining.short())
                    }
                    Some(Replacement { leaving, joining }) => {
                        format!("{} begins to replace {}", joining.short(), leaving.short())
                    }
                    None => "the replacement of a member is given up".to_owned(),
                };
                (format!("ministry {ministry}"), text)
            }
            Order::SetMembers { ministry, members } => (
                format!("ministry {ministry}"),
                format!("its members are {}", names(members.iter())),
            ),
            Order::SetDiverged { ministry, diverged } => {
                let text = match diverged {
                    Some(diverged) => {
                        format!("{} gets a new copy of the state", diverged.node.short())
                    }
                    None => "no member needs a new copy of the state".to_owned(),
                };
                (format!("ministry {ministry}"), text)
            }
            Order::SetShare { node, percent } => (
                format!("node {}", node.short()),
                format!("{percent} % of its storage weight are in effect"),
            ),
            Order::SplitGroups { .. } => {
                let halves = self.pgs.groups.iter().filter(|group| group.epoch == self.last_epoch);
                let (count, total) = (halves.count() / 2, self.pgs.groups.len());
                (
                    format!("{count} placement groups"),
                    format!("each has split in two; the cluster has {total}"),
                )
            }
            Order::ChangeGroups { .. } => {
                let changed = || self.pgs.groups.iter().filter(|g| g.epoch == self.last_epoch);
                let (count, whole) =
                    (changed().count(), changed().filter(|g| g.is_whole()).count());
                let text = match count - whole {
                    0 => "all their members are in sync".to_owned(),
                    lacking => format!("in {lacking} of them not all members are in sync"),
                };
                (format!("{count} placement groups"), text)
            }
            Order::BeginMigration(new) | Order::CreateHolder { split: new, .. } => (
                format!("ministry {}", new.source),
                describe_begin(new, &subtrees(self, &new.path, new.roots.len())),
            ),
            Order::Spread { directory, path, ministries } => {
                let text = match ministries {
                    Some(count) => {
                        format!("the directories in {path} are spread over {count} ministries")
                    }
                    None => format!("the directories in {path} are no longer spread"),
                };
                (format!("ministry {}", self.ownership.owner(*directory)?), text)
            }
            Order::Balanced { order, .. } | Order::Relieve { order, .. } => self.describe(order)?,
            Order::Balance(order) => self.balance.describe(order),
            Order::Snapshot(order) => self.describe_snapshots(order)?,
            Order::Retention(change) => self.describe_retention(*change)?,
            Order::Tier(change) => self.describe_tiers(change)?,
            Order::Authority(order) => self.describe_authority(order),
            Order::Volume(order) => self.describe_volumes(order),
            Order::CommitBatch { .. }
            | Order::AbortBatch { .. }
            | Order::BeginChore(_)
            | Order::Certificates(_) => {
                return None;
            }
            // The end of a chore is not recorded.
            Order::EndMigration { migration, .. }
                if self.ended_migrations().next_back()?.migration.id != *migration =>
            {
                return None;
            }
            Order::EndMigration { .. } | Order::RemoveMinistry { .. } => {
                let ended = self.ended_migrations().next_back()?;
                (format!("ministry {}", ended.migration.source), describe_end(ended, self))
            }
            Order::SetLearners { ministry, learners } => {
                let text = match learners.is_empty() {
                    true => "it has no added clerks".to_owned(),
                    false => format!("its added clerks are {}", names(learners.iter())),
                };
                (format!("ministry {ministry}"), text)
            }
        })
    }
}

/// A migration has the path of only its first root, unless they are the children of a spread directory.
fn subtrees(government: &Government, path: &str, roots: usize) -> String {
    // Events are stored, so the last release must write the same ones.
    match roots > 1 && !path.ends_with("/*") && government.can_spread() {
        true => format!("{path} (and {} more)", roots - 1),
        false => path.to_owned(),
    }
}

fn describe_begin(NewMigration { kind, target, members, .. }: &NewMigration, path: &str) -> String {
    match kind {
        MigrationKind::Split => format!(
            "{path} begins to move to the new ministry {target} with members {}",
            names(members.iter())
        ),
        MigrationKind::Move => format!("{path} begins to move to ministry {target}"),
        MigrationKind::Merge => format!("it begins to merge {path} into ministry {target}"),
    }
}

fn describe_end(
    EndedMigration { migration, end, time }: &EndedMigration,
    government: &Government,
) -> String {
    let Migration { kind, target, path, roots, moved, began, .. } = migration;
    let (path, spreads) = (subtrees(government, path, roots.len()), government.spreads());
    let seconds = time.0.saturating_sub(began.0).max(0) as f64 / 1e9;
    let unit = if *moved == 1 { "inode" } else { "inodes" };
    let mut text = format!("{moved} {unit} of {path} moved to ministry {target} in {seconds:.1} s");
    match end {
        MigrationEnd::Merged => text += "; it is merged and removed",
        MigrationEnd::Cancelled => text += "; the rest is cancelled",
        MigrationEnd::Finished(left) => {
            let counts =
                [(left.in_use, "inodes in use"), (left.large_directories, "large directories")];
            for (count, what) in counts.into_iter().filter(|(count, _)| *count > 0) {
                text += &format!("; {what} that stay: {count}");
            }
            if left.is_map_full {
                text += "; the ownership map has no room for the rest";
            }
        }
    }
    if *kind == MigrationKind::Split && *moved == 0 && !spreads.has_holder(*target) {
        text += &format!("; the empty ministry {target} is dissolved");
    }
    text
}

fn short(identity: &str) -> &str {
    identity.get(..8).unwrap_or(identity)
}

fn names<'a>(nodes: impl Iterator<Item = &'a NodeId>) -> String {
    nodes.map(NodeId::short).collect::<Vec<_>>().join(", ")
}
