//! The roles of a node: president, minister, clerk, storage node, or idle.
//!
//! `ministryd` starts one [`Node`] per process, a simulation several in one process.
//!
//! | role | standard name | where |
//! |---|---|---|
//! | president | leader of the control plane's log | [`president`] |
//! | minister, clerk | leader and follower of a metadata group | [`ministry`] |
//! | master, slave of a placement group | primary and secondary replica | [`storekeeper`] |
//!
//! A node without any of them is idle (a spare).
//!
//! # Invariants
//!
//! The government changes only through orders in the cluster log ([`government`]). Decisions are
//! pure functions. Clock, randomness, disk and network are passed in ([`node::Parts`]).

pub mod activity;
pub mod capabilities;
mod client_reports;
pub mod clock;
mod clock_exchange;
mod cluster_log;
mod disconnect;
mod discovery;
mod disk_space;
mod folder_level;
pub mod government;
pub mod legacy;
pub mod load;
pub mod ministry;
mod network;
pub mod node;
mod node_calls;
pub mod president;
mod registration;
mod replicas;
mod reporter;
mod revival;
mod services;
mod snapshot;
mod state_sizes;
mod status;
pub mod stored_state;
pub mod storekeeper;
mod twins;

pub use node::{Node, Parts};
pub use president::Founding;
