//! The public calls. Each checks its arguments, and passes them to the owner of the state.

pub mod client;
pub(crate) mod conditional;
pub(crate) mod credentials;
mod data_cache;
pub(crate) mod edit_session;
pub(crate) mod ephemeral;
mod flags;
mod grant;
pub(crate) mod held_leases;
mod leases;
mod locks;
pub mod names;
pub mod open;
pub(crate) mod outages;
pub(crate) mod outer_cache;
pub mod read;
pub(crate) mod region_lock;
pub mod regions;
mod snapshots;
pub mod space;
pub(crate) mod succession;
pub(crate) mod trash;
mod usage;
mod virtual_attributes;
pub(crate) mod watch;
pub mod whole_file;
pub mod write;
