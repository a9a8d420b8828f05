//! Reads and changes chunks on storage nodes. Knows neither sessions nor leases.

pub mod data_path;
pub mod file_data;
pub(crate) mod unsynced;
