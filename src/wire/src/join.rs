//! Service `Join`: exchanges a join token for a certificate, and renews certificates.
//!
//! Every node serves it at [`crate::hello::Service::Join`]. The president signs; other nodes return
//! the president's address. `ministryctl` calls it, and so does a `ministryd` that starts without a
//! certificate. Callers have no certificate yet, so every field is bounded and the token is checked
//! first.
//!
//! # Invariants
//!
//! The caller compares the authority's hash with its token *before* it sends the secret. The
//! private key never leaves the caller. A token is valid for one key. A repeated request with the
//! same token and key gets the same reply, so a lost reply does no harm.
//!
//! # Failure modes
//!
//! [`JoinError`] says what to do.

use std::fmt;

use ministry_types::format::FeatureLevel;
use ministry_types::government::NodeProfile;
use ministry_types::{Address, ClusterId, NodeId};
use serde::{Deserialize, Serialize};

use crate::hello::{Role, Subject};

/// Maximum size of a certificate signing request, PEM. A normal one has about 500 bytes.
pub const SIGNING_REQUEST_BYTES_MAX: usize = 8192;

/// Id of a token: the key under which the cluster log stores the hash of its secret.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct TokenId(pub [u8; 8]);

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "TokenId({self})")
    }
}

/// The secret of a token. Its `Debug` output hides it, so that no log shows it.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinSecret(pub [u8; 16]);

impl fmt::Debug for JoinSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JoinSecret(..)")
    }
}

/// A request for a certificate.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct EnrollRequest {
    /// Id of the token.
    pub token: TokenId,
    /// Secret of the token.
    pub secret: JoinSecret,
    /// Certificate signing request, PEM; at most [`SIGNING_REQUEST_BYTES_MAX`]. Only its public key
    /// is used, and its signature, which proves that the caller has the private key.
    pub signing_request: String,
    /// The requested role, which must match the token.
    pub role: Role,
    /// Profile of a node; `None` for clients and operators.
    pub profile: Option<NodeProfile>,
}

/// A node and its address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeAddress {
    /// Id of the node.
    pub node: NodeId,
    /// Its address.
    pub address: Address,
}

/// The reply to a successful request for a certificate.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Enrolled {
    /// Certificate of the caller, PEM.
    pub certificate: String,
    /// Certificate of the authority, PEM; more than one while the authority is replaced.
    pub authority: String,
    /// Id of the cluster.
    pub cluster: ClusterId,
    /// The caller's new identity.
    pub subject: Subject,
    /// Nodes of the cluster.
    pub nodes: Vec<NodeAddress>,
    /// The feature level that a node's data folder must demand.
    pub level: FeatureLevel,
}

/// The reason why a request for a certificate fails.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum JoinError {
    /// The token does not exist, or the secret is wrong. The reply deliberately does not say which.
    #[error(
        "the cluster knows no such token: check that it was copied whole and is of this cluster, \
         or make a new one with `ministryctl invite`"
    )]
    UnknownToken,
    /// The token has expired.
    #[error(
        "the token ended at {ended_at} (seconds since 1970): make a new one with \
         `ministryctl invite`"
    )]
    Expired {
        /// End of its validity, in seconds since 1970.
        ended_at: u64,
    },
    /// The token was used with another key.
    #[error(
        "the token was used already, by {by}: each token serves once; make a new one with \
         `ministryctl invite`"
    )]
    AlreadyUsed {
        /// The subject that used it.
        by: Subject,
    },
    /// The token is for another role.
    #[error(
        "the token is for a {granted}, not for a {asked}: make one with \
         `ministryctl invite --{asked}`"
    )]
    WrongRole {
        /// The role of the token.
        granted: Role,
        /// The requested role.
        asked: Role,
    },
    /// The key belongs to a subject whose certificate was revoked.
    #[error("{subject} is revoked and cannot come back: remove its key and join with a new one")]
    Revoked {
        /// The revoked subject.
        subject: Subject,
    },
    /// The request is invalid.
    #[error("the request cannot be granted: {reason}")]
    BadRequest {
        /// The reason.
        reason: String,
    },
    /// This node is not the president.
    #[error("this node is not the president; ask {}", address_text(.address))]
    NotPresident {
        /// Address of the president, if this node knows it.
        address: Option<Address>,
    },
    /// There is no president or no majority. The caller can safely repeat the request with the same
    /// token and key.
    #[error("the cluster cannot decide now ({reason}): try again")]
    Unavailable {
        /// The reason.
        reason: String,
    },
}

fn address_text(address: &Option<Address>) -> String {
    match address {
        Some(address) => format!("the node at {address}"),
        None => "again in a moment: there is no president now".to_owned(),
    }
}

/// Exchanges a join token for a certificate.
#[tarpc::service]
pub trait Join {
    /// Checks the token and signs a certificate for the key in the request.
    async fn enroll(request: EnrollRequest) -> Result<Enrolled, JoinError>;
    /// To any node, from a caller with a valid certificate: signs its key again. Both texts are PEM.
    async fn renew(signing_request: String) -> Result<String, JoinError>;
    /// To any node, from a mount: it could not apply changes that it had accepted. Returns whether the register has that.
    async fn report_loss() -> bool;
    /// As [`Join::renew`], for a caller that will trust only the present authority.
    async fn renew_with_authority(
        signing_request: String,
    ) -> Result<crate::authority::Renewed, JoinError>;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_never_prints() {
        let text = format!("{:?}", JoinSecret([0xab; 16]));
        assert!(!text.contains("ab") && !text.contains("171"), "{text}");
    }

    #[test]
    fn every_error_says_what_to_do() {
        let error = JoinError::WrongRole { granted: Role::Client, asked: Role::Node };
        assert!(error.to_string().contains("--node"));
        let error = JoinError::NotPresident { address: Some(([10, 0, 0, 1], 7400).into()) };
        assert!(error.to_string().contains("10.0.0.1:7400"));
    }
}
