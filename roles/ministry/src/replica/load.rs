//! The load of a replica.

use ministry_roles_common::load::{MinistryMeter, NodeMeter};
use ministry_types::load::MinisterLoad;

use super::Replica;

impl Replica {
    /// Returns the meter of the ministry's work on this node.
    pub fn meter(&self) -> &MinistryMeter {
        &self.member.meter
    }

    /// Returns the meter of the whole node.
    pub fn node_meter(&self) -> &NodeMeter {
        &self.member.context.load
    }

    /// Returns the minister's part of a load report, if this node serves.
    pub fn minister_load(&self) -> Option<MinisterLoad> {
        self.minister().map(|minister| minister.load())
    }
}
