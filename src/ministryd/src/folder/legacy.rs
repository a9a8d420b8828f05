//! Converts a data folder of release 880a9c3, in place.
//!
//! # Invariants
//!
//! A folder that is refused stays usable by the old release. The marker keeps that release out before the first store
//! changes. The file `converting` exists from before that until all is durable, and each step can be repeated.

use std::fs::{self, File};
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, ensure};
use ministry_raft::{Fatal, FileSpool, RocksLog, SnapshotSpool};
use ministry_roles_node::legacy as states;
use ministry_storage::chunk_store::legacy as chunks;
use ministry_storage::{Marker, RealDisk, RocksKv};
use ministry_types::format::DATA_FOLDER_FORMAT_LEGACY;
use ministry_types::kv::Kv;
use ministry_types::small_file;
use ministry_types::text::PathText;
use ministry_types::{GroupId, StoresId};

use super::{STORES_MADE_FILE, write_file};
use crate::failure::Failure;

const CONVERTING_FILE: &str = "converting";

/// Returns whether stores of a folder may have the old format.
pub fn is_unconverted(folder: &Path, marker: &Marker) -> bool {
    marker.format == DATA_FOLDER_FORMAT_LEGACY || folder.join(CONVERTING_FILE).exists()
}

/// Converts a folder if it needs that. The caller holds its lock.
pub fn convert(folder: &Path) -> Result<(), Failure> {
    let marker = Marker::read(folder).map_err(Failure::folder)?;
    if !is_unconverted(folder, &marker) {
        return Ok(());
    }
    let name = folder.text();
    tracing::info!("converting the data folder of release 880a9c3");
    if marker.format == DATA_FOLDER_FORMAT_LEGACY {
        check(folder)
            .with_context(|| format!("{name} cannot be converted, and keeps its old format"))
            .map_err(Failure::folder)?;
        let text = "The conversion of this folder is not finished. Do not remove this file.\n";
        write_file(&folder.join(CONVERTING_FILE), text)?;
    }
    Marker::upgrade(folder).map_err(Failure::folder)?;
    convert_stores(folder)
        .with_context(|| format!("cannot convert {name}; the next start continues"))?;
    tracing::info!("the data folder is converted");
    Ok(())
}

fn check(folder: &Path) -> anyhow::Result<()> {
    if !folder.join(STORES_MADE_FILE).exists() {
        return Ok(());
    }
    // The old records take space until RocksDB compacts them.
    let mut needed = chunks::CHUNK_BYTES;
    for file in fs::read_dir(folder.join("state"))? {
        needed += file?.metadata()?.len();
    }
    let free = ministry_storage::disk::usage_of(folder)?.available;
    ensure!(
        free >= needed,
        "that needs {} MiB of free space, and there are {} MiB",
        needed.div_ceil(1 << 20),
        free >> 20
    );
    let log = RocksLog::open(&folder.join("log"), Fatal::new())?;
    let state = RocksKv::open(&folder.join("state"))?;
    Ok(states::check(&state, &log, &FileSpool::open(&folder.join("snapshots"))?)?)
}

fn convert_stores(folder: &Path) -> anyhow::Result<()> {
    let stores_made = folder.join(STORES_MADE_FILE);
    if stores_made.try_exists()? {
        convert_metadata(folder)?;
        let text = File::open(&stores_made).and_then(small_file::text)?;
        if !text.contains("\nid ") {
            let id = StoresId(rand::random());
            write_file(&stores_made, &format!("{}\nid {id}\n", text.trim_end()))?;
        }
    }
    if folder.join("chunks").try_exists()? {
        chunks::convert(&RealDisk::new(&folder.join("chunks")))?;
    }
    fs::remove_file(folder.join(CONVERTING_FILE))?;
    Ok(File::open(folder)?.sync_all()?)
}

/// Converts `state` in a folder, and installs the marked snapshots.
pub fn convert_metadata(folder: &Path) -> anyhow::Result<()> {
    let state: Arc<dyn Kv> = Arc::new(RocksKv::open(&folder.join("state"))?);
    states::convert_state(&*state)?;
    let spool = FileSpool::open(&folder.join("snapshots"))?;
    for file in fs::read_dir(folder.join("snapshots"))? {
        if let Some(group) = file?.file_name().to_str().and_then(group_of_snapshot) {
            states::install_snapshot(&state, &spool, group)?;
            spool.clear(group)?;
        }
    }
    Ok(())
}

fn group_of_snapshot(name: &str) -> Option<GroupId> {
    name.strip_prefix("group-")?.strip_suffix(".installing")?.parse().ok()
}
