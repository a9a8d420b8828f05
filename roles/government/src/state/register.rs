//! The register of certificates. Since feature level 4.
//!
//! # Invariants
//!
//! It has at most [`REGISTER_MAX`] holders. A revoked one makes room first, and else the one that was silent longest.

use std::collections::BTreeMap;
use std::sync::Arc;

use ministry_types::format::FeatureLevel;
use ministry_types::{NodeId, Timestamp};
use ministry_wire::hello::Subject;
use ministry_wire::register::{Contact, Holder, News, REGISTER_MAX, Registered, check_name};
use serde::{Deserialize, Serialize};

use super::{Government, TokenState};
use crate::order::RegisterOrder;

/// The holders of certificates, and the names for further ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Register {
    holders: BTreeMap<Subject, Holder>,
    /// By the id of an unused token.
    invited: BTreeMap<String, String>,
}

impl Government {
    /// Returns whether the level has the register.
    pub fn has_register(&self) -> bool {
        self.level >= FeatureLevel::REGISTER
    }

    /// Returns what the register has of a certificate.
    pub fn holder(&self, subject: Subject) -> Option<&Holder> {
        self.register.holders.get(&subject)
    }

    /// Returns the names of the nodes' machines, as they give them.
    pub fn hosts(&self) -> BTreeMap<NodeId, String> {
        let host = |node| self.holder(Subject::Node(node))?.last_contact.as_ref()?.host.clone();
        self.nodes.keys().filter_map(|node| Some((*node, host(*node)?))).collect()
    }

    /// Returns the rows of the register that meet a condition.
    pub fn certificates(&self, is_wanted: impl Fn(Subject, &Holder) -> bool) -> Vec<Registered> {
        let wanted =
            self.register.holders.iter().filter(|(subject, holder)| is_wanted(**subject, holder));
        Vec::from_iter(wanted.map(|(subject, holder)| Registered {
            subject: *subject,
            holder: holder.clone(),
            is_revoked: self.refuses(*subject),
        }))
    }

    /// Returns whether the cluster refuses a certificate.
    pub fn refuses(&self, subject: Subject) -> bool {
        self.revoked.contains(&subject.id())
    }

    pub(super) fn holders(&self) -> impl Iterator<Item = (Subject, &Holder)> {
        self.register.holders.iter().map(|(subject, holder)| (*subject, holder))
    }

    /// Fails below the level that has the register. Nodes of the last release cannot even decode its orders.
    pub(super) fn check_register(&self) -> Result<(), String> {
        let refusal = || "this needs feature level 4: see 'ministryctl upgrade status'".to_owned();
        self.has_register().then_some(()).ok_or_else(refusal)
    }

    /// After a rotation has begun, a contact proves nothing: a thief may have signed its certificate.
    fn may_enter(&self, subject: Subject) -> bool {
        self.rotation.step == 0 || self.holder(subject).is_some() || self.vouches_for(subject)
    }

    /// Returns what a contact would add to the register.
    pub fn news(&self, contact: &Contact) -> News {
        let unknown = if self.may_enter(contact.subject) { News::Urgent } else { News::None };
        self.holder(contact.subject).map_or(unknown, |holder| holder.news(contact))
    }

    pub(super) fn change_register(
        &mut self,
        order: &RegisterOrder,
        time: Timestamp,
    ) -> Result<(), String> {
        self.check_register()?;
        match order {
            RegisterOrder::Name { token, name } => {
                check_name(name)?;
                let invited = &mut Arc::make_mut(&mut self.register).invited;
                invited.insert(token.clone(), name.clone());
                invited.retain(|id, _| self.tokens.contains_key(id));
            }
            RegisterOrder::Contacts(contacts) => {
                for contact in contacts {
                    if self.may_enter(contact.subject) {
                        self.enter(contact.subject).record(contact, time);
                    }
                }
            }
        }
        Ok(())
    }

    /// Enters the holder that has used a token, with the name of that.
    pub(super) fn register_enrolment(&mut self, token: &str, subject: Subject) {
        if self.has_register() {
            let name = Arc::make_mut(&mut self.register).invited.remove(token);
            let holder = self.enter(subject);
            holder.name = name.or(holder.name.take());
            holder.is_blocked = false;
        }
    }

    /// Enters the certificates that the state knows from earlier levels. The others enter at their next contact.
    pub(super) fn open_register(&mut self) {
        let nodes = self.nodes.keys().map(|node| Subject::Node(*node));
        let limited = self.grants().map(|(client, _)| Subject::Client(client));
        let enrolled = self.tokens.values().filter_map(|token| match token.state {
            TokenState::Used(subject) => Some(subject),
            TokenState::Open => None,
        });
        for subject in Vec::from_iter(nodes.chain(limited).chain(enrolled)) {
            self.enter(subject);
        }
    }

    pub(super) fn enter(&mut self, subject: Subject) -> &mut Holder {
        let holders = &self.register.holders;
        let is_full = holders.len() >= REGISTER_MAX && !holders.contains_key(&subject);
        let worth = |(subject, holder): &(&Subject, &Holder)| {
            (
                !self.refuses(**subject),
                holder.last_contact.as_ref().map(|seen| seen.time).or(holder.first_contact),
            )
        };
        let displaced =
            is_full.then(|| holders.iter().min_by_key(worth).map(|(subject, _)| *subject));
        let holders = &mut Arc::make_mut(&mut self.register).holders;
        if let Some(displaced) = displaced.flatten() {
            holders.remove(&displaced);
        }
        holders.entry(subject).or_default()
    }
}

#[cfg(test)]
mod tests {
    use ministry_types::ClientId;
    use ministry_wire::hello::Role;
    use ministry_wire::register::Sighting;

    use super::*;

    fn id(number: usize) -> ClientId {
        ClientId((number as u128).to_be_bytes())
    }

    fn join(state: &mut Government, number: usize, name: &str) -> Result<(), String> {
        let token = number.to_string();
        state.invite(&token, &[], Role::Client, Timestamp(1), Timestamp(0));
        let order = RegisterOrder::Name { token: token.clone(), name: name.to_owned() };
        let named = state.change_register(&order, Timestamp(0));
        state.enrol(&token, Subject::Client(id(number)));
        named
    }

    #[test]
    fn the_register_opens_at_level_4_with_the_used_tokens_and_is_stored() {
        let state = &mut Government { level: FeatureLevel(3), ..Government::default() };
        join(state, 1, "early").unwrap_err();
        assert_eq!(*state.register, Register::default());
        state.set_level(FeatureLevel::REGISTER).unwrap();
        join(state, 2, "laptop").unwrap();
        join(state, 3, "two\nlines").unwrap_err();
        let records = BTreeMap::from_iter(state.changed_records(&Government::default()));
        let read = |tag, number| Ok(records.get(&(tag, number)).cloned());
        let stored = Government::from_records(FeatureLevel::SUPPORTED, read).unwrap();
        let names =
            Vec::from_iter(stored.certificates(|_, _| true).into_iter().map(|of| of.holder.name));
        assert_eq!(names, [None, Some("laptop".to_owned()), None]);
        assert!(stored.register.invited.is_empty());
    }

    #[test]
    fn a_full_register_drops_a_revoked_holder_and_then_the_one_that_was_silent_longest() {
        let state = &mut Government { level: FeatureLevel::REGISTER, ..Government::default() };
        let contact = |number: usize| Contact {
            subject: Subject::Client(id(number)),
            seen: Sighting {
                time: Timestamp(number.abs_diff(7) as i64),
                address: [10, 0, 0, 1].into(),
                host: None,
            },
            expires: Timestamp(0),
            has_lost: false,
            rotations: 0,
        };
        state.revoke(&id(100).to_string());
        let all = RegisterOrder::Contacts((0..REGISTER_MAX + 2).map(contact).collect());
        state.change_register(&all, Timestamp(i64::MAX)).unwrap();
        let is_dropped = |number: &usize| state.holder(Subject::Client(id(*number))).is_none();
        assert_eq!(Vec::from_iter((0..REGISTER_MAX + 2).filter(is_dropped)), [7, 100]);
    }
}
