//! `stress-ng`: its file-system stressors, one at a time, with `--verify`.
//!
//! These stressors of the class `filesystem` are excluded:
//!
//! | left out | since |
//! |---|---|
//! | `bind-mount`, `binderfs` | they mount file systems of their own |
//! | `chattr`, `inode-flags`, `verity` | flags of ext4 and its kin, which FUSE does not bring to us |
//! | `fiemap`, `file-ioctl` | ioctls that tell where blocks lie on a local disk |
//! | `eventfd`, `ioprio`, `procfs` | no file of ours is touched |
//! | `fanotify` | it marks the whole machine's mounts, others' tests too |

use std::path::Path;
use std::time::{Duration, Instant};

use ministry_tests::sizes::{is_long, size};
use ministry_tests::{Cluster, Ended, Program};

use crate::{MINUTE, healthy, text};

/// Stressors for names and attributes.
const NAMES: [&str; 19] = [
    "access", "chdir", "chmod", "chown", "dentry", "dir", "dirdeep", "dirmany", "filename",
    "fstat", "getdent", "handle", "link", "mknod", "rename", "symlink", "touch", "utime", "xattr",
];
/// Stressors for content, locks and watches.
const CONTENT: [&str; 22] = [
    "aio",
    "copy-file",
    "dnotify",
    "dup",
    "fallocate",
    "fcntl",
    "flock",
    "fpunch",
    "fsize",
    "hdd",
    "inotify",
    "io",
    "iomix",
    "lease",
    "locka",
    "lockf",
    "lockofd",
    "open",
    "readahead",
    "seek",
    "sendfile",
    "sync-file",
];
/// Limits for stressors that would take too long or need too much space.
const BOUNDS: [(&str, &str); 9] = [
    ("copy-file", "--copy-file-bytes=128m"),
    ("dentry", "--dentries=256"),
    ("dirdeep", "--dirdeep-inodes=500"),
    ("fallocate", "--fallocate-bytes=16m"),
    ("hdd", "--hdd-bytes=16m"),
    ("iomix", "--iomix-bytes=16m"),
    ("readahead", "--readahead-bytes=16m"),
    ("seek", "--seek-size=16m"),
    ("sync-file", "--sync-file-bytes=16m"),
];

/// Times for the first operation of a stressor, in seconds, if it did none in the requested time: on a slow
/// machine the preparation alone can take longer. Some stressors count their operations only at the end.
const FIRST_OPERATION: [u64; 4] = [5, 20, 60, 300];

/// Stressors that need 20 s or more for one operation run only in long runs.
const SLOW: [&str; 5] = ["fpunch", "link", "readahead", "symlink", "xattr"];

/// Runs a stressor for the requested time, and until it has done an operation. Returns its output if it
/// failed.
fn stress(folder: &Path, name: &str) -> Option<String> {
    let mut ended = run(folder, name, size("MINISTRY_STRESS_SECONDS", 1, 20), None);
    for seconds in FIRST_OPERATION {
        if !ended.status.success() || done(&ended, name) > 0 {
            break;
        }
        ended = run(folder, name, seconds, Some(1));
    }
    // A stressor that cannot run here reports this, or exits successfully without operations.
    let skipped = [&ended.out, &ended.err].iter().any(|text| text.contains("skipp"));
    let left = std::fs::read_dir(folder).expect("the folder reads").count();
    let well = ended.status.success() && done(&ended, name) > 0 && !skipped && left == 0;
    (!well).then(|| format!("{left} left; {ended}"))
}

/// Runs two instances of a stressor until the time is over or each has done so many operations.
fn run(folder: &Path, name: &str, seconds: u64, operations: Option<u64>) -> Ended {
    let began = Instant::now();
    let bounds = BOUNDS.iter().filter(|(of, _)| *of == name).map(|(_, bound)| bound.to_string());
    let operations = operations.map(|count| format!("--{name}-ops={count}"));
    let ended = Program::new("stress-ng")
        .args([&format!("--{name}"), "2", "--verify", "--oomable", "--no-rand-seed", "--metrics"])
        .args(["--timeout", &format!("{seconds}s"), "--temp-path", text(folder)])
        .args(bounds.chain(operations))
        .dir(folder)
        .within(Duration::from_secs(seconds) + 5 * MINUTE)
        .run();
    println!("{name}: {} after {:.1} s", ended.status, began.elapsed().as_secs_f64());
    ended
}

/// Returns the number of operations that the stressor reports.
fn done(ended: &Ended, name: &str) -> u64 {
    let lines = ended.out.lines().chain(ended.err.lines());
    let counts = lines.filter(|line| line.contains("metrc:")).filter_map(|line| {
        let mut words = line.split_whitespace().skip_while(|word| *word != name);
        words.nth(1)?.parse::<u64>().ok()
    });
    counts.sum()
}

fn all(names: &[&str]) {
    let mut cluster = Cluster::start();
    let folder = cluster.mount(0).join("stress");
    std::fs::create_dir(&folder).unwrap();
    let wanted = std::env::var("MINISTRY_STRESSORS").unwrap_or_default();
    let wanted: Vec<&str> = wanted.split(',').filter(|word| !word.is_empty()).collect();
    let chosen = names.iter().filter(|name| match &wanted[..] {
        [] => is_long() || !SLOW.contains(name),
        wanted => wanted.contains(name),
    });
    let failures: Vec<String> = chosen.filter_map(|name| stress(&folder, name)).collect();
    assert!(failures.is_empty(), "{} failed:\n{}", failures.len(), failures.join("\n\n"));
    healthy(&mut cluster);
}

#[test]
fn stressors_of_names_and_attributes_find_nothing() {
    all(&NAMES);
}

#[test]
fn stressors_of_content_and_locks_find_nothing() {
    all(&CONTENT);
}
