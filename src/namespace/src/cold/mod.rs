//! The records of cold segments, and of the pieces that nobody needs. See `docs/design/cold-data.md`.
//!
//! # Invariants
//!
//! No operation of a client reads or writes these records, so the journals of older mounts keep their digests. A stored record
//! therefore lacks the newest cuts. Each read adds them from the layout, which keeps a mark until all records have it.
//!
//! A step that removes a record writes a row of garbage.

mod garbage;
mod records;
mod steps;
mod work;

pub use garbage::{Garbage, GarbageRow};
pub use work::{HotSegment, QuietFile, SegmentRow};
