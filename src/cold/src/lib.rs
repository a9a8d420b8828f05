//! The pieces of cold data, and the buckets and nodes that keep them. See `docs/design/cold-data.md`.
//!
//! # Invariants
//!
//! A shelf or holder is not trusted. It sees no plain bytes, and whatever it returns gives the right bytes or an error.

mod coding;
mod holders;
mod memory;
mod piece;
mod pieces;
mod shelf;
mod striping;
#[cfg(test)]
mod tests;

pub use bytes::Bytes;
pub use futures::future::BoxFuture;

pub use coding::{FRAGMENT_BLOCK_BYTES, is_intact};
pub use holders::{Candidate, Holders, NoHolders};
pub use memory::MemoryShelf;
pub use piece::{Forged, Piece, UNIT_BLOCKS, describe};
pub use pieces::{PIECE_TIMEOUT, Pieces, Verdict, stored_bytes};
pub use shelf::{
    Compute, Entropy, Item, Shelf, ShelfCall, ShelfError, Shelves, in_place, no_shelves,
    system_entropy,
};
