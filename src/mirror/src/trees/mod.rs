//! The kinds of trees, behind one trait.

mod cluster;
mod inotify;
mod local;
mod local_file;
mod local_modes;
mod snapshot;
mod tree;

pub use cluster::ClusterTree;
pub use local::LocalTree;
pub use snapshot::SnapshotTree;
pub use tree::{Call, Change, Changes, File, Guard, Identity, Moment, New, Open, Setting, Tree};
