//! The feature level of a session: the lower of the client's and the ministry's.
//!
//! # Invariants
//!
//! All waiting changes were made by the rules of one level, and each request names it.

use ministry_namespace::{Namespace, Overlay};
use ministry_types::format::FeatureLevel;

use super::{Inner, Journal};

#[derive(Debug)]
pub(super) struct SessionLevel {
    /// That of the waiting changes.
    pub present: FeatureLevel,
    /// That of the next change that finds none waiting.
    allowed: FeatureLevel,
}

impl Default for SessionLevel {
    fn default() -> SessionLevel {
        SessionLevel { present: FeatureLevel::SERVED_MIN, allowed: FeatureLevel::SERVED_MIN }
    }
}

impl SessionLevel {
    pub fn write(&self, rules: &Namespace, copy: &mut Overlay<'_>) {
        rules.put_level(copy, self.present);
    }
}

impl Journal {
    /// Records a level that both the client and the ministry have.
    pub fn allow_level(&self, level: FeatureLevel) {
        let allowed = &mut self.inner.write().level.allowed;
        *allowed = level.max(*allowed);
    }
}

impl Inner {
    /// Raises the level if no change waits.
    pub(super) fn follow_level(&mut self, rules: &Namespace) {
        if self.level.present < self.level.allowed && self.steps.is_empty() {
            self.level.present = self.level.allowed;
            let mut copy = Overlay::new(&self.copy);
            self.level.write(rules, &mut copy);
            let raised = copy.into_batch().steps;
            self.write(raised);
        }
    }
}
