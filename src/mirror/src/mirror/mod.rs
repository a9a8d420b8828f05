//! Makes a target equal to a source.
//!
//! # Invariants
//!
//! * A name in the target always has a whole version of its file, because data is synced before it gets that name.
//! * The index is only a hint. A record counts while both sides have the attributes that it names.
//! * A file of the target is the copy of one inode of the source, so two names are linked on both sides or on neither.

mod attributes;
mod case;
mod copy;
mod follow;
mod known;
mod moments;
mod mounts;
mod options;
mod other_disks;
mod pass;
mod preview;
mod removal;
mod run;
mod signed;
mod source;
mod staging;
mod target;
mod twins;

pub(crate) use attributes::settings;
pub use options::Options;
pub use preview::preview;
pub use run::Mirror;
pub use source::Source;
pub use target::create_target;
