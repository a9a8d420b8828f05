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
//! A node without any of them is idle (a spare). Each role is a crate of its own, so that a change of one does not compile the others.
//!
//! # Invariants
//!
//! The government changes only through orders in the cluster log ([`government`]). Decisions are
//! pure functions. Clock, randomness, disk and network are passed in ([`node::Parts`]).

mod black_holes;
mod client_reports;
mod clock_exchange;
mod cold_status;
mod cold_watch;
mod contacts;
mod cut_links;
mod discovery;
mod folder_level;
mod inventory;
pub mod legacy;
mod network;
pub mod node;
mod node_calls;
mod outdated;
mod registration;
pub mod registry;
mod replicas;
mod reporter;
mod revival;
mod rotation;
mod services;
mod snapshot_space;
mod state_compaction;
mod state_sizes;
mod status;
pub mod stored_state;
mod tiering;
mod twins;
mod view;

pub use ministry_cold as cold;
pub use ministry_roles_common::{activity, capabilities, clock, load};
use ministry_roles_common::{disconnect, disk_room, disk_space, snapshot};
pub use ministry_roles_government as government;
use ministry_roles_government::cluster_log;
pub use ministry_roles_ministry as ministry;
pub use ministry_roles_president as president;
pub use ministry_roles_storekeeper as storekeeper;
pub use node::{Node, Parts};
pub use president::Founding;
