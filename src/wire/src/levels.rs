//! What a node tells an operator about feature levels.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ministry_types::format::FeatureLevel;
use ministry_types::upgrade::Upgrade;
use ministry_types::{ClientId, MinistryId};
use serde::{Deserialize, Serialize};

/// The levels that one node knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LevelReport {
    /// That of the cluster.
    pub cluster: FeatureLevel,
    /// The way to the next one.
    pub upgrade: Upgrade,
    /// The level that its data folder demands of a program.
    pub folder: FeatureLevel,
    /// The ministries that it serves.
    pub ministries: BTreeMap<MinistryId, FeatureLevel>,
    /// The clients that are connected to it.
    pub clients: Vec<ClientVersion>,
}

/// What a client has announced. Mounts with one certificate, machine and version count as one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ClientVersion {
    /// The client.
    pub client: ClientId,
    /// Address of its machine.
    pub address: IpAddr,
    /// Its program.
    pub software: String,
    /// Its highest level.
    pub level: FeatureLevel,
}
