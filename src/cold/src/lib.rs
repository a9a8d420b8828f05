//! The pieces of cold data, and the shelves that keep them. See `docs/design/cold-data.md`.
//!
//! # Invariants
//!
//! A shelf is not trusted. It sees no plain bytes, and whatever it returns gives the right bytes or an error.

mod memory;
mod piece;
mod shelf;

pub use memory::MemoryShelf;
pub use piece::{Forged, Piece, UNIT_BLOCKS, describe};
pub use shelf::{Entropy, Item, Shelf, ShelfCall, ShelfError, Shelves, no_shelves, system_entropy};
