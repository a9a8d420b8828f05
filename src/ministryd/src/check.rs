//! `ministryd check`: checks whether a node can start, without starting it.

use anyhow::Context;
use ministry_types::text::PathText;

use crate::cli::{CheckArgs, SettingFlags};
use crate::failure::Failure;
use crate::{folder, settings};

/// Checks the settings, the data folder and the identity, and prints a summary.
pub fn check(args: &CheckArgs) -> Result<(), Failure> {
    let settings = settings::load(&args.data, args.config.as_deref(), &SettingFlags::default())?;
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
    println!("the data folder is valid");
    Ok(())
}
