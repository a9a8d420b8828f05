//! Client library. All access to a Ministry file system goes through it.
//!
//! The FUSE mount uses it, and any other program can do so:
//!
//! ```no_run
//! # async fn example(config: ministry_client::ClientConfig) -> Result<(), Box<dyn std::error::Error>> {
//! use ministry_client::{Client, OpenFlags};
//! use ministry_types::{Caller, InodeId};
//!
//! let client = Client::connect(config).await?;
//! let caller = Caller { uid: 1000, gid: 1000, groups: vec![] };
//! let (_, file) = client
//!     .create_and_open(&caller, InodeId::ROOT, b"hello", 0o644, OpenFlags::READ_WRITE, false)
//!     .await?;
//! client.write(&file, 0, b"world".as_slice().into()).await?;
//! client.fsync(&file, false).await?;
//! client.close(file).await;
//! client.shutdown().await;
//! # Ok(())
//! # }
//! ```
//!
//! | module | contents |
//! |---|---|
//! | [`client`] | connecting, the cluster map, shutdown |
//! | [`names`] | operations on names and attributes |
//! | [`open`], [`read`], [`write`], [`space`] | operations on open files |
//! | [`locks`] | advisory locks, and their release at close |
//! | [`whole_file`] | reading or writing a whole file in one call |
//! | [`open_files`] | open inodes and their cached attributes |
//! | `calls` | one change or query, with its retries |
//! | `sessions`, `slots` | exactly-once execution of changes |
//! | [`session_lease`] | how long the client can rely on a session |
//! | `routing`, `map_cache` | from an inode to the minister that serves it |
//! | `unlogged` | acknowledged writes that the minister has not logged yet |
//! | `write_lock` | which writes to one file may run concurrently |
//! | `record_cache` | answers under leases, without a message |
//! | `data_cache`, `read_ahead` | file data under leases |
//! | `write_rights` | the right to change file data at storage |
//! | `write_behind` | written data that storage does not have yet |
//! | `verifiers` | unsynced data that storage may have lost |
//! | `leases` | who has leases on an object, for operators |
//! | `held_leases` | the leases that this client relies on |
//! | `reports` | batches of write reports to the minister |
//! | `retry` | outcomes of an attempt, and backoff |
//! | [`data_path`], [`file_data`] | the chunks of files, on storage nodes |
//! | [`regions`] | leases on parts of a file that several clients write |
//! | [`progress`] | longer deadlines for syncs that make progress |
//!
//! # Invariants
//!
//! Every call returns a result or an [`ministry_types::FsError`] within
//! [`ministry_types::limits::OPERATION_TIMEOUT`]. There are two exceptions: `fsync` continues while
//! the disks make progress, and a wait for a lock has no deadline. A change takes effect once, even
//! if messages are lost. When a minister or a storage node fails, calls wait for its successor.
//! Dropping the future of a call is always safe; its change may or may not take effect.

pub mod client;
pub mod data_path;
pub mod file_data;
pub mod journal;
mod locks;
pub mod names;
pub mod open;
pub mod open_files;
pub mod progress;
pub mod read;
pub mod regions;
pub mod session_lease;
pub mod space;
pub mod whole_file;
pub mod write;

mod calls;
mod data_cache;
mod held_leases;
mod leases;
mod map_cache;
mod reachability;
mod read_ahead;
mod read_pacing;
mod read_regions;
mod record_cache;
mod reports;
mod retry;
mod routing;
mod sessions;
mod slots;
mod unlogged;
mod verifiers;
mod write_behind;
mod write_lock;
mod write_pattern;
mod write_rights;

pub use client::{Caching, Client, ClientConfig, ConnectError, DataSetup};
pub use file_data::FileData;
pub use held_leases::{HeldLease, HeldLeases, LeaseCounts};
pub use locks::{LockRequest, WaitFor};
pub use ministry_transport::trace;
pub use names::{Listing, NewMode, NewObject};
pub use open::Hold;
pub use open_files::{AccessRules, FileHandle, OpenFlags};
pub use regions::Region;
pub use session_lease::{BootClock, LeaseClock};
