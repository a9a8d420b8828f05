//! Runs a measure in a thread of an ordinary user. The calling thread stays root: it replaces mounts, and ends a hang.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};

use crate::figures::{Line, Side};
use crate::place::Place;
use crate::sizes::Sizes;
use crate::timing::Limit;

/// User and group `nobody`.
const USER: libc::c_long = 65_534;

/// What a measure gets besides the mounts.
#[derive(Clone, Copy)]
pub struct Setting<'a> {
    pub sizes: Sizes,
    pub limit: Limit,
    /// Longest time for a line with its set-up.
    pub patience: Duration,
    /// The folder of [`crate::inputs::Inputs`].
    pub inputs: &'a Path,
    /// An unused name for the folder of the measure.
    pub folder: &'a str,
}

/// One run of a measure on one system.
pub struct Work<'a> {
    /// An empty folder, through the first mount.
    pub here: PathBuf,
    /// The same through the second mount.
    pub there: PathBuf,
    pub sizes: Sizes,
    pub limit: Limit,
    pub inputs: &'a Path,
    requests: Sender<Request>,
}

enum Request {
    Record(Line),
    Remount(usize, Sender<PathBuf>),
    DropCaches,
}

impl Work<'_> {
    /// Records a result, and returns its count.
    pub fn line(&self, name: &'static str, unit: &'static str, side: Side) -> usize {
        let count = side.count;
        let _ = self.requests.send(Request::Record(Line { name, unit, side }));
        count
    }

    /// Returns the folder through the first mount for even numbers, else through the second.
    pub fn mount(&self, number: usize) -> &Path {
        [&self.here, &self.there][number % 2]
    }

    /// Replaces the second mount. No file may be open.
    pub fn remount_there(&mut self) -> Result<()> {
        self.there = self.remount(1)?;
        Ok(())
    }

    /// Replaces both mounts, and clears the kernel's caches of the disk.
    pub fn forget(&mut self) -> Result<()> {
        self.here = self.remount(0)?;
        let _ = self.requests.send(Request::DropCaches);
        self.remount_there()
    }

    fn remount(&self, mount: usize) -> Result<PathBuf> {
        let (reply, folder) = mpsc::channel();
        let _ = self.requests.send(Request::Remount(mount, reply));
        let folder = folder.recv()?;
        // The start of its session is not measured.
        fs::metadata(&folder)?;
        Ok(folder)
    }
}

/// Runs a measure, and passes each line on at once. After an error, the place cannot be used again.
pub fn run(
    measure: fn(&mut Work<'_>) -> Result<()>,
    place: &mut dyn Place,
    setting: Setting<'_>,
    record: &mut dyn FnMut(Line),
) -> Result<()> {
    let Setting { sizes, limit, patience, inputs, folder } = setting;
    let [here, there] = place.tops().map(|top| top.join(folder));
    std::thread::scope(|scope| {
        let (requests, inbox) = mpsc::channel();
        let worker = scope.spawn(move || {
            become_user()?;
            fs::create_dir(&here)?;
            measure(&mut Work { here, there, sizes, limit, inputs, requests })
        });
        loop {
            match inbox.recv_timeout(patience) {
                Ok(Request::Record(line)) => record(line),
                Ok(Request::Remount(mount, reply)) => {
                    place.remount(mount)?;
                    reply.send(place.tops()[mount].join(folder))?;
                }
                Ok(Request::DropCaches) => {
                    rustix::fs::sync();
                    fs::write("/proc/sys/vm/drop_caches", "3").context("dropping the caches")?;
                }
                Err(RecvTimeoutError::Disconnected) => {
                    return worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
                }
                Err(RecvTimeoutError::Timeout) => {
                    place.abort();
                    drop(inbox);
                    let _ = worker.join();
                    bail!("no result within {patience:.0?}");
                }
            }
        }
    })
}

/// Changes only this thread and its children. The functions of libc would change all threads.
fn become_user() -> Result<()> {
    // SAFETY: the only pointer is that of an empty list.
    let changed = unsafe {
        libc::syscall(libc::SYS_setgroups, 0, std::ptr::null::<libc::gid_t>()) == 0
            && libc::syscall(libc::SYS_setresgid, USER, USER, USER) == 0
            && libc::syscall(libc::SYS_setresuid, USER, USER, USER) == 0
    };
    ensure!(changed, "becoming an ordinary user: {}", std::io::Error::last_os_error());
    Ok(())
}
