//! The audit log: JSON lines in a chain of SHA-256 hashes. `docs/design/audit.md` has the format.
//!
//! # Invariants
//!
//! The file only grows. It grows by batches, and each ends with a checkpoint, which says where to go on.

mod chain;
#[cfg(test)]
mod tests;
mod writer;

pub use chain::{Chain, Flaw, Header, Position, Record};
pub use writer::Writer;
