//! Two mounts make calls that hold kernel locks, while each takes the other's leases back.
//!
//! A deadlock between them would last until a session expires. The test fails if a round takes a second.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use ministry_tests::sizes::size;
use ministry_tests::stalls::Stalls;

use crate::own_directories::cluster;

/// Size of the shared file, which is in chunks.
const BYTES: usize = 16 << 10;
/// Longest time of a round, without the time in which the machine stood still.
const ROUND_MAX: Duration = Duration::from_secs(1);
/// Rounds in one directory. In the first one, a mount has the directory for itself.
const ROUNDS_PER_DIRECTORY: u64 = 10;

/// The shared directory and file as one mount sees them, and a name that only this mount uses.
struct Side {
    directory: PathBuf,
    file: PathBuf,
    own: PathBuf,
}

impl Side {
    fn open(&self) -> io::Result<File> {
        File::options().read(true).write(true).open(&self.file)
    }
}

type Call = fn(&Side) -> io::Result<()>;

/// Calls by the locks that the kernel holds during them.
const CALLS: [(&str, Call); 7] = [
    ("directory, exclusive", |side| fs::create_dir(&side.own).and(fs::remove_dir(&side.own))),
    ("directory, shared", |side| {
        fs::read_dir(&side.directory)?.try_for_each(|entry| entry.map(drop))
    }),
    ("two directories and the inode", |side| {
        let above = side.directory.with_file_name(side.own.file_name().expect("a name"));
        fs::hard_link(&side.file, &side.own)?;
        fs::rename(&side.own, &above)?;
        fs::remove_file(above)
    }),
    ("inode", |side| fs::set_permissions(&side.file, Permissions::from_mode(0o600))),
    ("inode, with kept data", |side| {
        let file = side.open()?;
        (0..3).try_for_each(|block| file.write_all_at(&[1; 100], block * 4096))
    }),
    ("inode and all pages", |side| side.open()?.set_len(BYTES as u64)),
    ("one page", store_in_mapping),
];

fn store_in_mapping(side: &Side) -> io::Result<()> {
    let (file, access) = (side.open()?, libc::PROT_READ | libc::PROT_WRITE);
    // SAFETY: only this call uses the mapping, and the file never gets shorter.
    unsafe {
        let at =
            libc::mmap(std::ptr::null_mut(), BYTES, access, libc::MAP_SHARED, file.as_raw_fd(), 0);
        assert_ne!(at, libc::MAP_FAILED);
        at.cast::<u8>().write_volatile(2);
        assert_eq!(libc::munmap(at, BYTES), 0);
    }
    file.sync_data()
}

/// Makes a call repeatedly. Returns the longest time.
fn repeat(call: Call, directory: &Path, own: &str) -> Duration {
    let side = Side {
        directory: directory.to_owned(),
        file: directory.join("file"),
        own: directory.join(own),
    };
    let round = |_| {
        let began = Instant::now();
        // Takes leases on the directory, the inode and its data.
        fs::read(&side.file).unwrap();
        call(&side).unwrap();
        began.elapsed()
    };
    (0..ROUNDS_PER_DIRECTORY).map(round).max().expect("some rounds")
}

#[test]
fn no_pair_of_calls_deadlocks_with_recalls() {
    let (_cluster, [here, there]) = cluster();
    let mut longest = Duration::ZERO;
    for (one, other) in (0..CALLS.len()).flat_map(|one| (0..=one).map(move |other| (one, other))) {
        for turn in 0..size("MINISTRY_ROUNDS", 20, 1000).div_ceil(ROUNDS_PER_DIRECTORY) {
            let name = format!("{one}-{other}-{turn}");
            let new = [&here, &there][turn as usize % 2].join(&name);
            fs::create_dir(&new).unwrap();
            fs::write(new.join("file"), [0; BYTES]).unwrap();
            let stalls = Stalls::watch();
            let took = std::thread::scope(|scope| {
                let theirs = scope.spawn(|| repeat(CALLS[other].1, &there.join(&name), "theirs"));
                repeat(CALLS[one].1, &here.join(&name), "ours").max(theirs.join().unwrap())
            });
            let calls = format!("{} and {}", CALLS[one].0, CALLS[other].0);
            stalls.assert_below(took, ROUND_MAX, &calls);
            longest = longest.max(took);
        }
    }
    println!("longest round: {longest:.2?}");
}
