//! A load with readers: two files of 4 KiB and 64 MiB are overwritten through one mount and read through another.
//!
//! Each block is filled with its number and its version. A read must return one whole version, and none that is older than
//! the last write that had returned.

use std::fs::File;
use std::io::Write;
use std::mem::DropGuard;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

use ministry_tests::load::Operation;

const BLOCK_BYTES: usize = 4096;
/// Names of the files, and their sizes in blocks.
const FILES: [(&str, usize); 2] = [("small-file", 1), ("large-file", 16_384)];
const READERS_PER_FILE: usize = 2;
/// Pause between two calls of a thread, so that two cores are enough.
const PAUSE: Duration = Duration::from_millis(10);

fn content(block: usize, version: u32) -> Vec<u8> {
    ((block as u64) << 32 | u64::from(version)).to_be_bytes().repeat(BLOCK_BYTES / 8)
}

/// The files, and the version of each of their blocks.
pub struct Files {
    mounts: [PathBuf; 2],
    versions: Vec<Vec<AtomicU32>>,
}

impl Files {
    /// Creates the files.
    pub fn new(writer: &Path, reader: &Path) -> Files {
        let versions = FILES.map(|(name, blocks)| {
            let mut file = File::create_new(writer.join(name)).unwrap();
            let all: Vec<Vec<u8>> = (0..blocks).map(|block| content(block, 0)).collect();
            file.write_all(&all.concat()).and_then(|()| file.sync_all()).unwrap();
            (0..blocks).map(|_| AtomicU32::new(0)).collect()
        });
        Files { mounts: [writer.to_owned(), reader.to_owned()], versions: versions.into() }
    }

    /// Writes and reads while `during` runs. Returns the longest call of each thread.
    pub fn use_during(&self, during: impl FnOnce()) -> Vec<(&'static str, Operation)> {
        let stops = &AtomicBool::new(false);
        std::thread::scope(|scope| {
            let mut threads = Vec::new();
            for ((name, _), versions) in FILES.into_iter().zip(&self.versions) {
                let [here, there] = self.mounts.each_ref().map(|mount| mount.join(name));
                let file = File::options().write(true).open(here).unwrap();
                let writer = scope.spawn(move || longest(stops, || write(&file, versions)));
                threads.push((name, writer));
                for _ in 0..READERS_PER_FILE {
                    let file = File::open(&there).unwrap();
                    let reader = scope.spawn(move || longest(stops, || read(&file, versions)));
                    threads.push((name, reader));
                }
            }
            // Ends the threads, also after a panic.
            let stop = DropGuard::new(stops, |stops| stops.store(true, Ordering::Relaxed));
            during();
            drop(stop);
            threads.into_iter().map(|(name, thread)| (name, thread.join().unwrap())).collect()
        })
    }
}

/// Repeats a call. Returns the longest one.
fn longest(stops: &AtomicBool, call: impl Fn()) -> Operation {
    let mut calls = Vec::new();
    while calls.is_empty() || !stops.load(Ordering::Relaxed) {
        let began = Instant::now();
        call();
        calls.push(Operation { began, ended: Instant::now() });
        // Sleep: this paces the load.
        sleep(PAUSE);
    }
    calls.into_iter().max_by_key(Operation::took).expect("there was a call")
}

/// Returns one of 64 blocks that are spread over the file, so that reads often meet new versions.
fn draw(versions: &[AtomicU32]) -> usize {
    rand::random_range(0..64) * versions.len() / 64
}

fn write(file: &File, versions: &[AtomicU32]) {
    let block = draw(versions);
    let version = versions[block].load(Ordering::Acquire) + 1;
    file.write_all_at(&content(block, version), (block * BLOCK_BYTES) as u64).unwrap();
    versions[block].store(version, Ordering::Release);
}

fn read(file: &File, versions: &[AtomicU32]) {
    let (block, mut found) = (draw(versions), [0; BLOCK_BYTES]);
    let oldest = versions[block].load(Ordering::Acquire);
    file.read_exact_at(&mut found, (block * BLOCK_BYTES) as u64).unwrap();
    let mut possible = oldest..=versions[block].load(Ordering::Acquire) + 1;
    let is_right = possible.any(|version| content(block, version) == found);
    assert!(is_right, "block {block} had version {oldest}, and begins with {:?}", &found[..8]);
}
