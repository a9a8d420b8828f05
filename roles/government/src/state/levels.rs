//! The feature level of the cluster, and the two orders that raise it.

use ministry_types::NodeId;
use ministry_types::Timestamp;
use ministry_types::format::FeatureLevel;
use ministry_types::government::{NodeCondition, NodeProfile};
use ministry_types::upgrade::Upgrade;

use super::Government;

impl Government {
    /// Returns the way to the next level.
    pub fn upgrade(&self) -> Upgrade {
        self.upgrade
    }

    /// Returns the level that data folders must demand.
    pub fn folder_level(&self) -> FeatureLevel {
        self.upgrade.prepared.unwrap_or(self.level)
    }

    /// Returns the highest level of each node that can still take part.
    pub fn node_levels(&self) -> impl Iterator<Item = (NodeId, FeatureLevel)> {
        let nodes = self.nodes().filter(|(.., condition)| *condition != NodeCondition::Revoked);
        nodes.map(|(node, profile, _)| (node, FeatureLevel(profile.feature_level)))
    }

    /// Fails unless all nodes support a level.
    pub fn check_support(&self, level: FeatureLevel) -> Result<(), String> {
        let Some((node, max)) = self.node_levels().find(|(_, max)| *max < level) else {
            return Ok(());
        };
        Err(format!(
            "node {} supports feature level {max}, not {level}: upgrade it, or remove its \
             MINISTRY_MAX_LEVEL",
            node.short()
        ))
    }

    /// Fails if a node lacks the level of the cluster. The oldest profiles name no level.
    pub(super) fn check_profile(&self, profile: &NodeProfile) -> Result<(), String> {
        let max = FeatureLevel(profile.feature_level).max(FeatureLevel::UNRECORDED);
        self.level.check(max).map_err(|error| error.to_string())
    }

    pub(super) fn prepare_level(&mut self, level: FeatureLevel) -> Result<(), String> {
        if level > self.folder_level() {
            self.check_support(level)?;
            self.upgrade.prepared = Some(level);
        }
        Ok(())
    }

    pub(super) fn set_level(&mut self, level: FeatureLevel) -> Result<(), String> {
        if level <= self.level {
            return Err("the cluster already has this feature level or a higher one".to_owned());
        }
        if level > FeatureLevel::UNRECORDED {
            self.check_support(level)?;
        }
        if !self.can_migrate() {
            self.ownership.restamp(self.map_version.0);
        }
        if !self.can_spread() && level >= FeatureLevel::ADAPTIVE_BALANCING {
            self.balance.settings = self.balance.settings.clone().upgraded();
        }
        if !self.has_register() && level >= FeatureLevel::REGISTER {
            self.open_register();
        }
        self.level = level;
        self.upgrade.prepared.take_if(|prepared| *prepared <= level);
        Ok(())
    }

    /// Notes since when all nodes support a higher level.
    pub(super) fn follow_profiles(&mut self, time: Timestamp) {
        let common = self.node_levels().map(|(_, max)| max).min();
        let higher = common.filter(|max| (FeatureLevel::UNRECORDED..*max).contains(&self.level));
        if higher != self.upgrade.available.map(|(level, _)| level) {
            self.upgrade.available = higher.map(|level| (level, time));
        }
    }
}
