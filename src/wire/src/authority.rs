//! The messages about the rotation of the certificate authority. See `docs/design/authority.md`.

use std::collections::BTreeSet;
use std::time::Duration;

use ministry_types::{NodeId, Timestamp};
use serde::{Deserialize, Serialize};

/// Earlier authorities that nodes still trust. TLS passes at most six bridges.
pub const EARLIER_MAX: u32 = 5;

/// How far a rotation is. The cluster log stores it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The old authority admits only registered certificates. There is no new one yet.
    Closed,
    /// The cluster log has the new authority, and the nodes change to it.
    Switched,
}

/// The loss of a node's data folder.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Theft {
    /// The node.
    pub node: NodeId,
    /// For how long others may have had the folder.
    pub since: Duration,
    /// Ids that the register has got in that time, and that are known to be genuine.
    pub kept: BTreeSet<String>,
}

/// A request to replace the authority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RotationRequest {
    /// The rotations that the caller knows of. After a further one, the request is refused.
    pub rotations: u32,
    /// Set if the key was stolen.
    pub theft: Option<Theft>,
}

/// The state of the authority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuthorityStatus {
    /// SHA-256 of its certificate.
    pub hash: [u8; 32],
    /// When that expires.
    pub expires: Timestamp,
    /// How many authorities came before it.
    pub rotations: u32,
    /// Set while a rotation is under way.
    pub phase: Option<Phase>,
}

/// A new certificate with the present authority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Renewed {
    /// The certificate and the bridges, PEM.
    pub certificate: String,
    /// The certificate of the authority, PEM.
    pub authority: String,
}
