//! The disk of this node. Uses no other layer.
//!
//! [`local`] calls the chunk store, within the limits of [`permits`] and watched by
//! [`disk_health`]. With [`group_commit`], many callers share one sync. No copy is destroyed without a [`proof`].

pub mod damage;
mod disk_health;
pub mod group_commit;
pub mod local;
mod permits;
pub mod proof;
pub mod task_calls;
