//! The master's work for snapshots. See `docs/design/snapshots.md`.
//!
//! To the lower layers, a shadow is an object like any other, and saving is a change of it.
//!
//! # Invariants
//!
//! A live block changes only when its old bytes are durable at all in-sync members. A saved block never changes. Locks are
//! taken on the live object first, then on its cuts, and then on one shadow.

mod blocks;
mod cuts;
mod pruning;
mod reading;
mod saved;
mod saving;

pub(super) use blocks::Blocks;
pub(super) use saved::Saved;
pub(super) use saving::Saver;
