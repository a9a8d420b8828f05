//! Holds a mount's work at a named point. `tests/README.md` lists the points, and `holds.py` does the same for scripts.

use std::fs::File;
use std::io::ErrorKind;
use std::os::unix::fs::FileExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::wait;

const PATIENCE: Duration = Duration::from_secs(60);

/// An armed point. All work that comes there waits until this is dropped.
#[derive(Debug)]
pub struct Hold {
    socket: PathBuf,
    listener: UnixListener,
    first: Option<UnixStream>,
}

/// Returns the folder with the armed points of a mount.
pub(crate) fn folder_of(mount: &Path) -> PathBuf {
    mount.with_added_extension("holds")
}

/// Writes a dot at the start of a file until its mount keeps that. It then keeps all further writes, until the result is dropped.
/// Each `close` of the file waits for that too, also the one of a child process that has inherited it.
pub fn keep_writes(mount: &Path, file: &File) -> Hold {
    let (mut hold, began) = (Hold::at(mount, "kept-data"), Instant::now());
    // Without a pause, because only frequent writes are kept.
    while !hold.is_reached() {
        assert!(began.elapsed() < PATIENCE, "the mount keeps no write");
        file.write_all_at(b".", 0).unwrap();
    }
    hold
}

impl Hold {
    /// Arms a point of a mount that has the option [`crate::mount::HOLD_POINTS`].
    pub fn at(mount: &Path, point: &str) -> Hold {
        let socket = folder_of(mount).join(point);
        let listener = UnixListener::bind(&socket).expect("the mount has hold points");
        listener.set_nonblocking(true).expect("a socket has this mode");
        Hold { socket, listener, first: None }
    }

    /// Returns whether work waits at the point.
    pub fn is_reached(&mut self) -> bool {
        if self.first.is_none() {
            match self.listener.accept() {
                Ok((stream, _)) => self.first = Some(stream),
                Err(error) => assert_eq!(error.kind(), ErrorKind::WouldBlock),
            }
        }
        self.first.is_some()
    }

    /// Waits until work waits at the point.
    pub fn await_arrival(&mut self) {
        let what = format!("the mount comes to {:?}", self.socket);
        wait::until_true(PATIENCE, &what, || self.is_reached());
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.socket);
    }
}
