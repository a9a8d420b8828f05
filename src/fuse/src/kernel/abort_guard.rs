//! Aborts the connection to the kernel when the processes of a mount are killed.
//!
//! The kernel does that itself when the device is closed. But a thread that sends a notification can wait, unkillably,
//! for a reply of its own process, and keeps the device open. Only another process can end that.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use rustix::process::{Signal, set_parent_process_death_signal};

use super::control;

/// Its output is the connection's `abort` file. It needs the signal, because the stuck thread keeps its input open too.
const SCRIPT: &str = "trap '' HUP INT TERM; trap 'echo 1; exit' USR1; read -r line; echo 1";

/// A shell that aborts the connection when this is dropped, or when the thread that has started it dies.
#[derive(Debug)]
pub struct AbortGuard(Child);

impl AbortGuard {
    /// `device`: that of the mount, as `major:minor`.
    pub fn start(device: &str) -> io::Result<AbortGuard> {
        let mut shell = Command::new("/bin/sh");
        shell
            .args(["-c", SCRIPT, "fuse-abort-guard"])
            .env_clear()
            .current_dir("/")
            .process_group(0);
        shell.stdin(Stdio::piped()).stdout(control::open(device, "abort")?).stderr(Stdio::null());
        // SAFETY: the closure makes one system call, and does not allocate.
        unsafe { shell.pre_exec(|| Ok(set_parent_process_death_signal(Some(Signal::USR1))?)) };
        shell.spawn().map(AbortGuard)
    }
}

impl Drop for AbortGuard {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.0.wait();
    }
}
