//! A manifest describes each object of a tree, with hashes of its content. It is written and read as a stream.

mod compare;
mod format;
mod reader;
mod scan;
#[cfg(test)]
mod tests;
mod writer;

pub use compare::{Difference, diff, verify};
pub(crate) use format::Seal;
pub use reader::{Manifest, Reader};
pub use scan::{create, create_signed};
