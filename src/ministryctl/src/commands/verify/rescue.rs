//! `ministryctl rescue`: passes the work to `ministryd`, which can read data folders.

use std::os::unix::process::CommandExt;
use std::process::Command;

use anyhow::anyhow;
use ministry_admin::{Failure, Kind};

use crate::cli::RescueArgs;

/// Replaces this process by `ministryd rescue`. Returns only if that fails.
pub fn run(args: &RescueArgs) -> Result<(), Failure> {
    let beside = std::env::current_exe().map(|program| program.with_file_name("ministryd"));
    let program = beside.ok().filter(|program| program.exists());
    let mut command = Command::new(program.unwrap_or_else(|| "ministryd".into()));
    let snapshot = args.snapshot.as_ref().map(|name| format!("--snapshot={name}"));
    let error = command
        .arg("rescue")
        .arg("--from")
        .args(&args.from)
        .arg("--to")
        .arg(&args.to)
        .args(snapshot)
        .arg("--tier-keys")
        .arg(&args.tier_keys)
        .exec();
    Err(Failure::new(
        Kind::Failed,
        anyhow!("cannot run ministryd: {error}; install it beside ministryctl or into PATH"),
    ))
}
