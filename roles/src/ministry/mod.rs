//! A replica of a ministry: minister (leader of the ministry's Raft group) or clerk (follower).
//!
//! [`Replica`] is one ministry on one node. It stands for election when the president appoints this
//! node ([`Replica::campaign`]), and serves clients only after the first entry of its reign is
//! applied locally. A clerk only follows the log; it does not serve reads yet.
//!
//! # Invariants
//!
//! Replies are given only under the newest reign that a majority knows. Every change is logged with
//! the epoch of the reign, which `apply` checks again.
//!
//! # Failure modes
//!
//! A replica that loses leadership rejects requests with the epoch that it knows. Clients retry at
//! the next minister with the same request identity.

mod append_turns;
mod appends;
mod changes;
mod chunk_cleanup;
mod clerk_lag;
mod digests;
mod election;
mod lease_requests;
mod leases;
mod lock_waits;
mod locks;
mod maintenance;
mod own_requests;
mod queries;
mod reclaim;
mod replica;
mod sessions;
mod state_machine;
mod truncations;
mod unlogged;
mod write_rights;
mod writers;
mod writes;

pub use replica::{Replica, ReplicaContext};
pub use state_machine::NamespaceMachine;
