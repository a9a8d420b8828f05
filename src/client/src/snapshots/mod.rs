//! Reads snapshots. That needs no session and no lease, because nothing in them changes.

mod diff;
mod file;
mod source;
mod view;

pub use diff::{SnapshotChange, SnapshotDiff};
pub use file::SnapshotFile;
pub(crate) use source::SnapshotSource;
pub use view::SnapshotView;
