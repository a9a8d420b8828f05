//! A stash is a local folder that syncs both ways with a directory of a cluster. `docs/design/stash.md` gives the reasons.
//!
//! | file | job |
//! |---|---|
//! | `folder` | pairs and locks a folder |
//! | `base` | remembers both sides as they were when they were last equal |
//! | `sides`, `decide` | look at one path, and choose what to do |
//! | `run` | carries that out |
//! | `kept` | keeps the local versions that a sync has displaced |
//! | `follow` | syncs the paths that events name |
//!
//! # Invariants
//!
//! * A sync replaces or removes only a version that both sides had.
//! * A record is stored only when both sides are durable, and describes the versions that were hashed.

mod base;
mod decide;
mod folder;
mod follow;
mod kept;
mod names;
mod options;
mod report;
mod run;
mod sides;
#[cfg(test)]
mod tests;

pub use folder::{Folder, LastSync, Pairing};
pub use names::Excludes;
pub use options::Options;
pub use report::{Listing, Report};
pub use run::Stash;
