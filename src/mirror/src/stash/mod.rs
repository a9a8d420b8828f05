//! A stash is a local folder that syncs both ways with a directory of a cluster. `docs/design/stash.md` gives the reasons.
//!
//! | file | job |
//! |---|---|
//! | `folder` | pairs and locks a folder |
//! | `base` | remembers both sides as they were when they were last equal |
//! | `sides`, `decide` | look at one path, and choose what to do |
//! | `run` | carries that out |
//! | `kept` | keeps the local versions that a sync has displaced |
//! | `follow`, `pacing` | sync the paths that events name, and a busy file less often |
//! | `excludes` | says which paths do not sync |
//!
//! # Invariants
//!
//! * A sync replaces or removes only a version that both sides had.
//! * A record is stored only when both sides are durable, and describes the versions that were hashed.

mod base;
mod decide;
mod excludes;
mod folder;
mod follow;
mod kept;
mod names;
mod options;
mod pacing;
mod report;
mod run;
mod sides;
#[cfg(test)]
mod tests;

pub use excludes::Excludes;
pub use folder::{Folder, LastSync, Pairing};
pub use options::Options;
pub use report::{Listing, Report};
pub use run::Stash;
