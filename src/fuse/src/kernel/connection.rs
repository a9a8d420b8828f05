//! The connection to the kernel, in a form that can pass from process to process. See `docs/design/restarts.md`.
//!
//! # Invariants
//!
//! Requests are read only through a clone of the device. When its last descriptor is closed, the kernel fails those that
//! have no reply. None is ever served twice.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;

use ministry_types::encoding;

/// The version of all that a process leaves to its successor, which refuses one that it does not know.
pub const STATE_VERSION: u32 = 1;

pub(crate) const FUSE_DEVICE: &str = "/dev/fuse";

/// What the holder of a mount keeps.
#[derive(Debug, Clone)]
pub struct Connection {
    /// The descriptor that keeps the mount alive.
    pub device: Arc<OwnedFd>,
    /// The memory that outlives a crash.
    pub shared: Arc<OwnedFd>,
    /// The clone through which requests are read. `None`: the process cannot make one, or must make a new one.
    pub queue: Option<Arc<OwnedFd>>,
    /// What was decided when it was mounted.
    pub setup: Vec<u8>,
}

impl Connection {
    /// Returns the descriptor from which requests are read.
    pub(crate) fn source(&self) -> &OwnedFd {
        self.queue.as_ref().unwrap_or(&self.device)
    }

    /// Returns whether it is neither unmounted nor aborted.
    pub fn is_alive(&self) -> bool {
        let mut device = libc::pollfd { fd: self.device.as_raw_fd(), events: 0, revents: 0 };
        // SAFETY: the call gets one valid entry.
        unsafe { libc::poll(&raw mut device, 1, 0) != 1 }
    }

    /// Fails the requests that a killed process has read, the newest first, until it `has_exited`. Blocks.
    ///
    /// One of its threads may wait for such a request in a notification, and so keep the clone open.
    pub fn fail_requests(&self, mut has_exited: impl FnMut() -> bool) {
        /// Ids are even and ascend. The kernel ignores replies to those that the clone does not have.
        const STEP: u64 = 1 << 14;
        const STEPS_MAX: usize = 1 << 12;
        let mut last = [0; 8];
        let (Some(queue), Ok(8)) = (&self.queue, rustix::io::pread(&self.shared, &mut last, 0))
        else {
            return;
        };
        let steps = (0..u64::from_ne_bytes(last) / STEP + 4).rev().take(STEPS_MAX);
        for step in steps.take_while(|_| !has_exited()) {
            let ids = (step * STEP).max(2)..(step + 1) * STEP;
            ids.step_by(2).for_each(|id| answer(queue, id, libc::ECONNABORTED));
        }
    }
}

/// Sends a reply without data.
fn answer(queue: &OwnedFd, request: u64, errno: i32) {
    let header =
        [&16u32.to_ne_bytes()[..], &(-errno).to_ne_bytes(), &request.to_ne_bytes()].concat();
    let _or_it_is_gone = rustix::io::write(queue, &header);
}

/// Fails if this user may not open the device, although `fusermount3` could.
pub(crate) fn clone_device(device: &OwnedFd) -> io::Result<OwnedFd> {
    const CLONE: u32 = rustix::ioctl::opcode::read::<u32>(229, 0);
    let clone = File::options().read(true).write(true).open(FUSE_DEVICE)?;
    // SAFETY: `FUSE_DEV_IOC_CLONE` reads the number of a descriptor.
    unsafe {
        rustix::ioctl::ioctl(&clone, rustix::ioctl::Setter::<CLONE, i32>::new(device.as_raw_fd()))
    }?;
    Ok(clone.into())
}

/// Encodes state with its version.
pub(crate) fn encode(state: &impl serde::Serialize) -> io::Result<Vec<u8>> {
    postcard::to_vec(&(STATE_VERSION, state)).map_err(io::Error::other)
}

pub(crate) fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    match encoding::take::<u32>(bytes).map_err(io::Error::other)? {
        (STATE_VERSION, rest) => encoding::decode_first(rest).map_err(io::Error::other),
        (other, _) => Err(io::Error::other(format!(
            "the mount's state has version {other}, and this program reads {STATE_VERSION}"
        ))),
    }
}
