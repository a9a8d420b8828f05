//! Finds out whether a data folder is on dm-crypt, from the kernel's stack of block devices in `/sys`.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use ministry_types::text::PathText;

/// How `cryptsetup` begins the UUIDs of devices that encrypt. Those for integrity alone begin with `CRYPT-` too.
const ENCRYPTING: [&str; 3] = ["CRYPT-LUKS1-", "CRYPT-LUKS2-", "CRYPT-PLAIN-"];

/// A data folder, or a part of it, that is not known to be encrypted.
#[derive(Debug, thiserror::Error)]
#[error(
    "encryption is required, but {} {reason}: unlock and mount a LUKS device there \
     (docs/operations/encryption.md)",
    path.text()
)]
pub struct NotEncrypted {
    path: PathBuf,
    reason: String,
}

/// Checks a folder and its entries, which may be links to other disks. For a new folder, checks where it would be.
///
/// # Errors
///
/// Fails unless all ways to a disk lead through dm-crypt.
pub fn require(folder: &Path) -> Result<(), NotEncrypted> {
    let existing = folder.ancestors().find(|path| path.exists()).unwrap_or(Path::new("."));
    let entries = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    for path in [existing.to_owned()].into_iter().chain(entries.filter(|path| path.exists())) {
        if let Some(reason) =
            objection(&path).unwrap_or_else(|error| Some(format!("cannot be checked ({error})")))
        {
            return Err(NotEncrypted { path, reason });
        }
    }
    Ok(())
}

fn objection(path: &Path) -> io::Result<Option<String>> {
    let device = fs::metadata(path)?.dev();
    let (major, minor) = (libc::major(device), libc::minor(device));
    if major == 0 {
        return Ok(Some("is on a file system that names no block device".to_owned()));
    }
    let plain = plain_disk(Path::new(&format!("/sys/dev/block/{major}:{minor}")))?;
    Ok(plain.map(|disk| format!("is on {disk} without dm-crypt")))
}

/// Returns the name of a disk that gets unencrypted data from this device.
fn plain_disk(device: &Path) -> io::Result<Option<String>> {
    let mut device = device.canonicalize()?;
    if device.join("partition").exists() {
        device.pop();
    }
    let uuid = fs::read_to_string(device.join("dm/uuid")).unwrap_or_default();
    if ENCRYPTING.iter().any(|start| uuid.starts_with(start)) {
        return Ok(None);
    }
    let below: Vec<_> = fs::read_dir(device.join("slaves"))?.collect::<io::Result<_>>()?;
    if below.is_empty() {
        return Ok(Some(device.file_name().unwrap_or_default().to_string_lossy().into_owned()));
    }
    below.iter().find_map(|lower| plain_disk(&lower.path()).transpose()).transpose()
}
