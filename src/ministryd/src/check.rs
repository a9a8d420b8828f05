//! `ministryd check`: checks whether a node can start, without starting it.

use std::path::Path;

use anyhow::{Context, anyhow};
use ministry_storage::{FolderLock, chunk_store};
use ministry_types::text::PathText;

use crate::cli::{CheckArgs, SettingFlags};
use crate::failure::Failure;
use crate::{damage, folder, settings};

/// Checks the settings, the data folder, the identity, the log and the state, and prints a summary.
pub fn check(args: &CheckArgs) -> Result<(), Failure> {
    let settings = settings::load(&args.data, args.config.as_deref(), &SettingFlags::default())?;
    settings::check_cache(settings.state_cache_mib).map_err(Failure::usage)?;
    let folder = folder::inspect(&args.data)?;
    let usage = ministry_storage::disk::usage_of(&args.data)
        .with_context(|| format!("cannot read the disk usage of {}", args.data.text()))?;
    println!("node      {}", folder.node);
    println!("cluster   {}", folder.identity.peer().cluster);
    println!("address   {}", settings.address().map_err(Failure::usage)?);
    println!("disk      {} MiB free of {} MiB", usage.available >> 20, usage.total >> 20);
    match folder.identity.validity().1.checked_sub(folder::now_seconds()) {
        Some(left) => println!("identity  its certificate expires in {} days", left / (24 * 3600)),
        None => println!("identity  its certificate has expired; the next start renews it"),
    }
    if folder.is_new {
        println!("founding  this node creates the cluster at its first start");
    }
    if folder::has_readable_stores(&args.data) {
        check_stores(&args.data)?;
    }
    println!("the data folder is valid");
    Ok(())
}

fn check_stores(data: &Path) -> Result<(), Failure> {
    if let Some(why) = chunk_store::find_damage(&data.join("chunks")) {
        return Err(Failure::folder(anyhow!(
            "the store 'chunks' is damaged ({why}): if the other nodes work, let this machine join \
             with an empty folder, and replace the old id"
        )));
    }
    // The files of a running node change while they are read. It may also start meanwhile.
    let found = (!FolderLock::is_held(data)).then(|| damage::find(data));
    match found.filter(|_| !FolderLock::is_held(data)) {
        None => println!("stores    not read, because the node is running"),
        Some(None) => println!("stores    the log and the state are intact"),
        Some(Some(damage)) => {
            return Err(Failure::folder(anyhow!(
                "{damage}: start the node while the other nodes work, and it is refilled under a \
                 new id, unless recovery.rejoin_when_damaged is off"
            )));
        }
    }
    Ok(())
}
