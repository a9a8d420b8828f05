//! The kernel's side of a mount: its connection, options, types and errors.

pub mod abort_guard;
pub(crate) mod arrivals;
pub(crate) mod background_limit;
pub(crate) mod capabilities;
pub mod connection;
mod control;
pub(crate) mod convert;
pub(crate) mod delays;
pub(crate) mod failure;
pub mod mount_table;
pub mod mount_users;
pub mod options;
pub mod profile;
pub(crate) mod view;
