//! Turns decisions of the policy into orders of the cluster log.

use ministry_roles_government::{Government, NewMigration, Order, Replacement};
use ministry_types::balance::Rule;
use ministry_types::migration::{MigrationKind, MigrationOptions};

use crate::observe::view::Decision;
use crate::plan::chores::children_label;

/// Returns the order for a decision that was made with this government.
pub fn order(government: &Government, decision: &ministry_balance::Decision) -> Option<Decision> {
    let (step, ministry) = (decision.step.clone(), decision.step.ministry);
    let known = government.ministries().get(&ministry)?;
    let part = decision.subtrees.as_ref();
    let buckets = part.and_then(|it| Some((it.buckets.clone()?, it.subtrees.path.clone())));
    let migration = |kind| {
        let subtrees = part.map(|it| &it.subtrees);
        let path = subtrees.map_or(&known.path, |it| &it.path);
        Some(Order::BeginMigration(NewMigration {
            kind,
            source: ministry,
            target: step.target?,
            members: decision.members.clone(),
            roots: subtrees.map(|it| it.roots.clone()).unwrap_or_default(),
            path: if buckets.is_some() { children_label(path) } else { path.clone() },
            options: MigrationOptions::default(),
        }))
    };
    let order = match step.rule {
        Rule::Lead => Order::Appoint { ministry, minister: step.to?, succeeds: known.epoch },
        Rule::Member if known.members.contains(&step.from?) => {
            let replacement = Some(Replacement { leaving: step.from?, joining: step.to? });
            Order::ReplaceMember { ministry, replacement }
        }
        Rule::Member | Rule::Grow | Rule::Shrink => {
            let staying =
                government.learners(ministry).iter().filter(|node| Some(**node) != step.from);
            Order::SetLearners {
                ministry,
                learners: staying.chain(&decision.members).copied().chain(step.to).collect(),
            }
        }
        Rule::Split if step.creates_target => migration(MigrationKind::Split)?,
        Rule::Split => migration(MigrationKind::Move)?,
        Rule::Merge => migration(MigrationKind::Merge)?,
    };
    let order =
        Order::Relieve { order: Box::new(order), step, resource: decision.resource, buckets };
    Some(Decision { order, reason: decision.reason.clone() })
}
