//! The commands that manage directories and their backups.

pub mod backup;
pub mod quota;
pub mod settings;
pub mod snapshot;
pub mod tier;
pub mod trash;
pub mod volume;
