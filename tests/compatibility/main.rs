//! This build against the fixtures that each release has written.
//!
//! | module | what stays |
//! |---|---|
//! | `folders` | data folders of stopped and of killed nodes open with equal contents, also if one node never returns |
//! | `volumes` | their volumes, quotas, trash, change feed and grants |
//! | `snapshots`, `suspension` | their snapshots with shadows, and what is kept for a silent mount |
//! | `retention` | their bounded trash, temporary snapshot and recorded backup |
//! | `register` | their register of certificates and their rotated authority |
//! | `tiers` | cold files in an erasure code and in a bucket |
//! | `local_files` | a stash, an audit log, a signed manifest and its mirror, and exported settings |
//! | `growth` | their contents, while the cluster grows and its placement groups split |
//! | `declarations` | stored types, messages and the state that a mount hands over only gain variants and methods at their end; JSON only gains fields |
//! | `encodings` | the bytes of each variant of the public stored types, and of all messages |
//! | `frames` | the bytes around the messages: handshake, envelope, data frames |
//! | `logs` | replies, records and snapshots that long command logs produce |
//! | `chunk_store` | the files of the chunk store |
//! | `legacy` | the stores and log entries of 880a9c3 are converted, also across crashes |
//! | `api` | a program for the promised Rust API |
//! | `interfaces` | the last release's commands, flags, mount options, settings, JSON, metrics, routes |
//! | `old_programs` | a node with an old data folder changes nothing until a majority has this release |
//! | `rolling`, `silent_mounts`, `rotation_of_releases` | the programs of the last release work together with these |
//!
//! A failure means that this build breaks a release: change the build, never a fixture.
//! `tests/compatibility/write` creates the fixtures of a new release with the ignored tests
//! `write_fixture`.

mod api;
mod arbitrary;
mod certificates;
mod chunk_store;
mod declarations;
mod encodings;
mod folders;
mod frames;
mod growth;
mod interfaces;
mod legacy;
mod local_files;
mod logs;
mod old_programs;
mod register;
mod release;
mod retention;
mod rolling;
mod rotation_of_releases;
mod script;
mod silent_mounts;
mod snapshots;
mod source;
mod suspension;
mod tiers;
mod volumes;
