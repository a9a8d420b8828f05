//! `ministryctl umount`.

use std::path::Path;
use std::time::Duration;

use anyhow::anyhow;
use ministry_admin::Failure;
use ministry_fuse::mount_table::instance_id;
use ministry_fuse::{Unmount, mount_users, unmount_path};
use ministry_types::text::PathText;

use crate::presence::Watch;
use crate::{place, usage};

/// Unmounts and waits until the process that served the mount has exited. Fails unless every write is
/// durable. Blocks.
pub fn take_away(
    directory: &Path,
    lazy: bool,
    force: bool,
    timeout: Duration,
) -> Result<(), Failure> {
    let shown = directory.text();
    let place =
        place::resolve(directory).map_err(|error| usage(format!("cannot use {shown}: {error}")))?;
    let Some(entry) = place::mounted_at(&place)? else {
        return Err(usage(format!("nothing is mounted on {}", place.text())));
    };
    if !entry.is_ministry() {
        return Err(usage(format!(
            "{} is not a Ministry mount but one of type {}: use 'umount'",
            place.text(),
            entry.file_system_type
        )));
    }
    // If the working directory is inside the mount, this process itself would keep it busy.
    std::env::set_current_dir("/")?;
    let device = entry.device();
    let watch = Watch::begin(&device, entry.owner());
    let instance = instance_id(&device);
    let how = match (force, lazy) {
        (true, _) => Unmount::ByForce,
        (false, true) => Unmount::Lazily,
        (false, false) => Unmount::IfIdle,
    };
    unmount_path(&place, how).map_err(|error| explain(&place, error))?;
    let is_mounted_elsewhere = instance.is_some() && instance_id(&device) == instance;
    if how != Unmount::IfIdle || is_mounted_elsewhere {
        // Do not wait: the process may be waiting for programs, may not answer, or continues
        // because the file system is mounted elsewhere too.
        return Ok(());
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
    runtime.block_on(watch.outcome(timeout)).check(&place)
}

fn explain(place: &Path, error: std::io::Error) -> Failure {
    let shown = place.text();
    if error.kind() != std::io::ErrorKind::ResourceBusy {
        return Failure::from(anyhow!("cannot unmount {shown}: {error}"));
    }
    Failure::from(anyhow!("cannot unmount {shown}: {}", mount_users::users(place)))
}
