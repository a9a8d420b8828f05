//! Manifests, mirrors and stashes. All are ordinary clients, so nodes keep nothing for them.
//!
//! A [`Tree`] is a local folder or a directory of a cluster. [`manifest`] describes a tree in a file, and compares such
//! descriptions. A [`Mirror`] makes one tree equal to another. `docs/design/mirror.md` gives the reasons. A [`stash`] syncs
//! two trees both ways.
//!
//! # Invariants
//!
//! Paths are relative to the top of their tree, which has the empty path. Entries come in the order of
//! [`std::path::Path`], so a directory is directly followed by its content.

mod acl;
mod copier;
mod copy;
pub mod edit;
mod entry;
mod error;
mod index;
pub mod manifest;
mod mirror;
mod path_list;
mod restore;
mod scope;
pub mod signing;
pub mod stash;
mod state_files;
mod tally;
#[cfg(test)]
mod tests;
pub mod trees;
mod walk;

pub use copier::Copier;
pub use entry::{Entry, Id, STATE_FOLDER, Stat};
pub use error::{Error, Result};
pub use mirror::{Mirror, Options, Source, create_target, preview};
pub use path_list::PathList;
pub use restore::Restore;
pub use tally::{Summary, Tally};
pub use trees::{ClusterTree, LocalTree, SnapshotTree, Tree};
