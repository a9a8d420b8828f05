//! Runs the programs at another date, with libfaketime.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use crate::{Program, sandbox};

/// Creates a folder with scripts that stand in for the programs.
pub(crate) fn wrap(binaries: &Path, folder: &Path) {
    // The library leaves files there when a process is killed.
    sandbox::small_disk(Path::new("/dev/shm"), 16 << 20);
    let library = Program::new("faketime").args(["-m", "now", "printenv", "LD_PRELOAD"]).ok();
    fs::create_dir(folder).expect("a folder");
    for name in ["ministryd", "ministryctl"] {
        let script = format!(
            "#!/bin/sh\nLD_PRELOAD='{}' FAKETIME_TIMESTAMP_FILE={:?} FAKETIME_CACHE_DURATION=1 \
             DONT_FAKE_MONOTONIC=1 NO_FAKE_STAT=1 exec {:?} \"$@\"\n",
            library.trim(),
            folder.join("offset"),
            binaries.join(name)
        );
        fs::write(folder.join(name), script).expect("our folder");
        fs::set_permissions(folder.join(name), PermissionsExt::from_mode(0o755)).expect("our file");
    }
}

/// Sets their wall clocks to so many days from today.
pub(crate) fn set(folder: &Path, days: i64) {
    fs::write(folder.join("offset.new"), format!("{days:+}d\n")).expect("our folder");
    fs::rename(folder.join("offset.new"), folder.join("offset")).expect("our folder");
}
