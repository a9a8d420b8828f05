//! Local storage of one node.
//!
//! * [`marker`]: identifies the data folder. It is written once and checked at each start. A lock
//!   keeps other processes out.
//! * [`meta_store`]: the state of the ministries, in RocksDB.
//! * [`chunk_store`]: file data, in sparse files with a checksum for each block.
//! * [`fragments`]: the fragments of cold data, beside those files.
//! * [`disk`]: the disk interface below the chunk store. [`memory_disk`] simulates loss of power.
//!
//! All calls block, so callers need threads that may block. This crate does no networking and knows
//! neither Raft nor the file-system rules.
//!
//! # Invariants
//!
//! Synced data survives a loss of power. Data that does not match its checksum is never returned. A
//! failed sync is final ([`chunk_store::ChunkError::Fatal`]) and never retried, because the kernel
//! may have dropped the dirty pages.

pub mod chunk_store;
pub mod disk;
pub mod fragments;
pub mod marker;
pub mod memory_disk;
pub mod meta_store;

pub use chunk_store::{
    BlockTrust, ChunkError, ChunkStore, ChunkStoreOptions, DAMAGED_DIGEST, Described, Digest,
    FOLDER_INODES, HOLE_DIGEST, Listed, ReadOut, SalvagedObject, Searched, Written, folder_number,
};
pub use disk::{Disk, DiskFile, RealDisk, SpaceReservation, Usage};
pub use fragments::FragmentStore;
pub use marker::{FolderError, FolderLock, LOCK_FILE, Marker};
pub use memory_disk::MemoryDisk;
pub use meta_store::RocksKv;
