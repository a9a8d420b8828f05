//! What a test needs of the machine. Without it, the test is skipped, and `tests/run` says why.
//!
//! A skip is a panic, so that the test cleans up, and so that it fails if nobody records the reason.

use std::fs::{self, File};

use crate::Program;

/// The variable in which `tests/runner` names the file for the reason.
const REASON_FILE: &str = "MINISTRY_SKIP_FILE";

/// Skips the test unless a condition holds. `what` completes "it needs".
pub fn that(holds: bool, what: &str) {
    if !holds {
        if let Some(file) = std::env::var_os(REASON_FILE) {
            fs::write(file, what).expect("the reason can be written");
        }
        panic!("skipped: it needs {what}");
    }
}

/// Returns whether this process is root, with the right to mount. In most containers it lacks that.
pub fn is_root() -> bool {
    rustix::process::geteuid().is_root() && may_mount("CapEff:")
}

fn may_mount(capability_set: &str) -> bool {
    const CAP_SYS_ADMIN: u32 = 21;
    let status = fs::read_to_string("/proc/thread-self/status").expect("/proc is there");
    let bits = status.lines().find_map(|line| line.strip_prefix(capability_set)).expect("a set");
    u64::from_str_radix(bits.trim(), 16).expect("hexadecimal") >> CAP_SYS_ADMIN & 1 == 1
}

/// Root, with the right to mount.
pub fn root() {
    that(is_root(), "root");
}

/// The right to mount through FUSE.
pub fn fuse() {
    let opens = File::options().read(true).write(true).open("/dev/fuse").is_ok();
    that(opens && may_mount("CapBnd:"), "FUSE");
}

/// Loop devices, and a kernel with this file system.
pub fn loop_devices(file_system: &str) {
    root();
    that(File::open("/dev/loop-control").is_ok(), "loop devices");
    let script = format!("grep -qw {file_system} /proc/filesystems || modprobe {file_system}");
    that(Program::script(&script).run().status.success(), &format!("a kernel with {file_system}"));
}

/// At least this version of the kernel. CI accepts no other reason for a skip.
pub fn linux(major: u32, minor: u32) {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").expect("/proc is there");
    let numbers = release.split(|c: char| !c.is_ascii_digit()).flat_map(str::parse::<u32>);
    that(numbers.ge([major, minor]), &format!("Linux {major}.{minor}"));
}

/// Mounts without the options of `MINISTRY_MOUNT_OPTIONS`.
pub fn default_options() {
    that(std::env::var_os("MINISTRY_MOUNT_OPTIONS").is_none(), "mounts with default options");
}
