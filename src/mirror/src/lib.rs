//! Manifests and mirrors. Both are ordinary clients, so nodes keep nothing for them.
//!
//! A [`Tree`] is a local folder or a directory of a cluster. [`manifest`] describes a tree in a file, and compares such
//! descriptions. A [`Mirror`] makes one tree equal to another. `docs/design/mirror.md` gives the reasons.
//!
//! # Invariants
//!
//! Paths are relative to the top of their tree, which has the empty path. Entries come in the order of
//! [`std::path::Path`], so a directory is directly followed by its content.

mod content;
mod entry;
mod error;
pub mod manifest;
mod mirror;
mod path_list;
mod restore;
mod tally;
#[cfg(test)]
mod tests;
pub mod trees;
mod walk;

pub use entry::{Entry, Id, STATE_FOLDER, Stat};
pub use error::{Error, Result};
pub use mirror::{Mirror, Options, Source, create_target, preview};
pub use path_list::PathList;
pub use restore::Restore;
pub use tally::{Summary, Tally};
pub use trees::{ClusterTree, LocalTree, SnapshotTree, Tree};
