//! Holds the work of a mount or of the nodes at a named point. `tests/README.md` lists the points, and `holds.py` does the same for scripts.

use std::fs::{DirBuilder, File};
use std::io::ErrorKind;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::process::Command;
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

/// Returns the folder with the armed points, beside a mount point or beside the folder of all nodes.
fn folder_of(place: &Path) -> PathBuf {
    place.with_added_extension("holds")
}

/// Lets a test hold the work of the program that this command starts.
pub(crate) fn enable(command: &mut Command, place: &Path) {
    let made = DirBuilder::new().recursive(true).mode(0o700).create(folder_of(place));
    made.expect("the folder of the hold points can be made");
    command.env("MINISTRY_TEST_HOLD_POINTS", folder_of(place));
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
        let listener = UnixListener::bind(&socket).expect("the program has hold points");
        listener.set_nonblocking(true).expect("a socket has this mode");
        Hold { socket, listener, first: None }
    }

    /// Arms a point of all nodes of a cluster that has [`crate::Plan::hold_points`].
    pub fn at_nodes(cluster_top: &Path, point: &str) -> Hold {
        Hold::at(&cluster_top.join("nodes"), point)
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
        let what = format!("work comes to {:?}", self.socket);
        wait::until_true(PATIENCE, &what, || self.is_reached());
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(&self.socket);
    }
}
