//! Keeps the state of balancing: settings, pins, and the recent orders of the policy.

use std::collections::{BTreeMap, BTreeSet};

use ministry_types::balance::{BalanceOrder, BalanceState, Buckets, Resource, Step};
use ministry_types::{LogIndex, Timestamp};

use super::{Government, refused};
use crate::order::{Order, OrderReply};

impl Government {
    /// Returns the state of balancing.
    pub fn balance(&self) -> &BalanceState {
        &self.balance
    }

    pub(super) fn set_balance(&mut self, order: &BalanceOrder) -> Result<(), String> {
        self.balance.apply(order, |id| self.ministries.contains_key(&id))
    }

    /// Carries out an order of the policy and records its step, or does neither.
    pub(super) fn take_step(&mut self, order: &Order, step: &Step, time: Timestamp) -> OrderReply {
        if let Err(why) = self.balance.admits(step, time, self.level) {
            return OrderReply::Refused(why);
        }
        let reply = match order {
            Order::Appoint { .. }
            | Order::ReplaceMember { .. }
            | Order::SetLearners { .. }
            | Order::BeginMigration(_) => self.carry_out(order, time),
            _ => refused("this is no order of the balancing policy"),
        };
        if !matches!(reply, OrderReply::Refused(_)) {
            self.balance.begin(self.order_index(), step.clone());
        }
        reply
    }

    /// As [`Government::take_step`], with what the released step has no place for.
    pub(super) fn relieve(
        &mut self,
        order: &Order,
        step: &Step,
        resource: Resource,
        buckets: Option<&(Buckets, String)>,
        time: Timestamp,
    ) -> OrderReply {
        if let Some(Err(why)) = buckets.map(|(of, _)| self.spreads().check_room(of.directory)) {
            return OrderReply::Refused(why);
        }
        let reply = self.take_step(order, step, time);
        if !matches!(reply, OrderReply::Refused(_)) {
            self.step_resources.insert(self.order_index(), resource);
            if let Some(((buckets, path), target)) = buckets.zip(step.target) {
                self.spreading.table().assign(buckets, path, target);
            }
        }
        reply
    }

    /// Returns the resources that the steps in the ledger relieve.
    pub fn step_resources(&self) -> &BTreeMap<LogIndex, Resource> {
        &self.step_resources
    }

    /// Notes the steps that the last order has ended.
    pub(super) fn follow_steps(&mut self, time: Timestamp) {
        let migrating = self
            .migrations
            .values()
            .filter(|one| !self.is_chore(one))
            .flat_map(|one| [one.source, one.target]);
        let replacing = self.ministries.iter().filter_map(|(id, one)| one.replacement.map(|_| *id));
        let changing: BTreeSet<_> = migrating.chain(replacing).collect();
        self.balance.update(
            time,
            self.level,
            |id| self.ministries.contains_key(&id),
            |id| changing.contains(&id),
        );
        self.step_resources.retain(|index, _| self.balance.ledger.contains_key(index));
    }
}
