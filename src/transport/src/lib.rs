//! Connections: mutual TLS, identities, joining, timeouts.
//!
//! A node runs one [`server::Server`] on its port and one [`peers::Peers`] for calls to other
//! nodes. A client has only the latter. Every connection begins with TLS and a hello
//! ([`ministry_wire::hello`]) and then carries one [`Service`].
//!
//! | part | what it does |
//! |---|---|
//! | [`stream`] | creates byte streams; a simulation replaces it with its own network |
//! | [`name`], [`authority`], [`identity`], [`token`] | certificates, keys and join tokens |
//! | [`resolve`], [`address_book`] | host names, and nodes that have moved |
//! | [`security`] | TLS settings, replaceable while connections are open |
//! | [`server`], [`dial`] | the two ends of a handshake |
//! | [`serve`](mod@serve), [`peers`] | tarpc over connections: server and client |
//! | [`flow`] | extends timeouts while a slow message keeps moving |
//! | [`TimeSlices`] | gives the requests of clients a low priority |
//! | [`join`] | exchanges a join token for an identity |
//! | [`renewal`] | replaces the certificate of this process before it expires |
//! | [`revocations`] | closes the connections of revoked peers |
//! | [`hold_points`] | lets a test stop the work of this process at a named point |
//!
//! # Invariants
//!
//! No identity is trusted without proof, except in a simulation. Every wait has a timeout. Queues,
//! frames and the number of connections are bounded. Both ends report errors with what to do.

pub mod address_book;
pub mod authority;
mod connection_limits;
pub mod data_stream;
pub mod dial;
pub mod flow;
pub mod hold_points;
pub mod identity;
pub mod join;
pub mod name;
pub mod panics;
pub mod peers;
mod pem;
mod refusals;
pub mod renewal;
pub mod resolve;
pub mod revocations;
pub mod security;
pub mod serve;
pub mod server;
pub mod stream;
mod suspects;
mod time_slices;
pub mod token;
pub mod trace;
mod trust;

pub use authority::Authority;
pub use dial::{ConnectError, Dialer};
pub use identity::{Identity, PrivateKey};
pub use ministry_wire::hello::{PeerIdentity, Role, Service, Subject};
pub use peers::{CallError, Peers, Target};
pub use renewal::Renewal;
pub use revocations::{Admission, Revocations, RevokedIds};
pub use security::Security;
pub use serve::{serve, serve_in_slices};
pub use server::{Handler, Incoming, Server};
pub use stream::{BoxedStream, Connector, Listener, TcpAccept, TcpConnector};
pub use suspects::Suspects;
pub use time_slices::TimeSlices;
pub use token::JoinToken;

/// Name of this program in a hello.
pub(crate) const SOFTWARE: &str = concat!("ministry ", env!("CARGO_PKG_VERSION"));

#[cfg(test)]
mod tests;
