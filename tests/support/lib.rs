//! Shared code of the test suites: a cluster of real processes, programs with a deadline, waiting
//! for conditions.
//!
//! All functions block and panic on failure: they are for tests only.
//!
//! # Invariants
//!
//! When a test ends for any reason, it leaves no process, mount or folder behind.

pub mod bucket;
pub mod cluster;
mod fake_clock;
pub mod hold;
pub mod library;
pub mod load;
pub mod loop_disk;
pub mod migrator;
pub mod mount;
pub mod needs;
pub mod network;
pub mod pages;
pub mod ports;
pub mod process;
pub mod program;
pub mod sandbox;
pub mod sizes;
pub mod stalls;
pub mod threads;
pub mod tiers;
pub mod tree;
pub mod upheaval;
pub mod wait;
mod worker;

pub use cluster::{Cluster, Plan};
pub use program::{Ended, Program};

/// Returns the top of the checkout. `tests/run` names it, because it compiles a copy.
pub fn root() -> &'static std::path::Path {
    static ROOT: std::sync::LazyLock<std::path::PathBuf> = std::sync::LazyLock::new(|| {
        let compiled = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the top");
        std::env::var_os("MINISTRY_ROOT").map_or_else(|| compiled.to_owned(), Into::into)
    });
    &ROOT
}
