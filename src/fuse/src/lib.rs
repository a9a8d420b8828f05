//! FUSE mount: the adapter between the kernel and the client library.
//!
//! Most requests of the kernel become one call of [`ministry_client::Client`], and its error
//! becomes an errno. `ministryctl mount` starts a [`Mount`]. Each layer uses only those before it.
//!
//! | layer | job |
//! |---|---|
//! | `kernel/` | the connection, its options, and the kernel's types and errors |
//! | `callers/` | who makes a request, and whether that process lives |
//! | `state/` | open handles, and what the kernel has cached |
//! | `adapter/` | turns requests into calls, with the workarounds for the kernel |
//! | `requests/` | receives each request, runs it with its limits, and answers it |
//! | `mount/` | one mount, from start to end |
//!
//! # Invariants
//!
//! * **The minister checks permissions**, with the user, groups and capabilities of the process. Where
//!   `/proc` cannot show these, the kernel checks them, and the minister only the grant (`requester`).
//! * **Mounts are coherent.** The kernel caches names and attributes only on request, and within
//!   a lease (`kernel_cache`). Reads and writes bypass the page cache, except on old kernels.
//!   `pages` keeps that cache coherent. Inode numbers are Ministry's
//!   own and never reused, so the generation is always 0.
//! * **A removed inode keeps its attributes** for as long as the kernel refers to it (`removed`).
//! * **A mount never hangs for ever.** Each request has a deadline and ends with an errno. A
//!   handler that panics answers `EIO`, and the mount continues. Only a wait for a lock has no
//!   deadline: a signal ends it. Requests that change nothing end when their process dies
//!   (`interrupts`).
//! * **Locks hold across all mounts** (`locks`). They are released at close, and when a process, a
//!   mount or the session of a failed machine ends.
//! * **Requests have no order**, unless the kernel waits for the reply to one before it sends the other. Reads, writes
//!   and releases can come long after their call (`Call::may_be_late`). What needs an earlier request waits for it (`arrivals`).
//! * **The process that serves a mount never accesses it** ([`mount_table`], [`mount`]).
//!
//! Known limits: locks on directories hold within one machine only, because the kernel keeps them.
//! `fallocate` does not move bytes (`COLLAPSE_RANGE`, `INSERT_RANGE`: `EOPNOTSUPP`) and keeps no
//! space beyond the end of a file. `SEEK_DATA` and `SEEK_HOLE` ignore pages of a mapping that were
//! not written back.

mod adapter;
mod callers;
mod kernel;
pub mod mount;
mod requests;
mod state;

pub use adapter::ioctl::sync_mount;
pub use kernel::options::{IoMode, KernelCache, MountOptions, Permissions};
pub use kernel::{abort_guard, connection, mount_table, mount_users, options, profile};
pub use mount::{Mount, MountError, Standby, Unmount, remount, unmount_path};
pub use requests::handover::{Carried, Parked};
