//! Background processes of a cluster: nodes and mounts.
//!
//! The kernel kills them when the thread that started them exits. A thread of the cluster starts
//! them, so that a test can restart a node from any thread, and nothing is left when the test
//! process is killed.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use crate::worker::Worker;

type Order = (Command, mpsc::Sender<std::io::Result<Child>>);

/// Starts processes that are killed when it is dropped.
#[derive(Debug)]
pub struct Spawner {
    orders: mpsc::Sender<Order>,
}

impl Spawner {
    /// Creates a spawner. The processes run in the mount namespace of the caller.
    pub fn new() -> Spawner {
        let (orders, inbox) = mpsc::channel::<Order>();
        std::thread::Builder::new()
            .name("spawner".into())
            .spawn(move || {
                for (mut command, answer) in inbox {
                    let _ = answer.send(command.spawn());
                }
            })
            .expect("a thread can be started");
        Spawner { orders }
    }

    /// Starts a process with its output appended to `log`.
    pub fn start(&self, mut command: Command, log: &Path) -> Process {
        let out = File::options().create(true).append(true).open(log).expect("the log opens");
        let err = out.try_clone().expect("a descriptor can be copied");
        let program = command.get_program().to_string_lossy().into_owned();
        command.stdin(Stdio::null()).stdout(out).stderr(err);
        end_with_parent(&mut command);
        let (answer, started) = mpsc::channel();
        self.orders.send((command, answer)).expect("the spawner lives");
        let child = started.recv().expect("the spawner answers");
        let child = child.unwrap_or_else(|error| panic!("cannot start {program}: {error}"));
        Process { child, log: log.to_owned(), paused: false, worker: None }
    }
}

impl Default for Spawner {
    fn default() -> Spawner {
        Spawner::new()
    }
}

/// Makes the kernel kill the process when its parent thread exits, and puts it into a new group.
pub fn end_with_parent(command: &mut Command) {
    command.process_group(0);
    // SAFETY: prctl is safe to call between fork and exec, and touches no memory of ours.
    unsafe {
        command.pre_exec(|| {
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
            Ok(())
        });
    }
}

/// A background process. Killed when dropped.
#[derive(Debug)]
pub struct Process {
    child: Child,
    log: PathBuf,
    paused: bool,
    /// Set for a mount.
    pub(crate) worker: Option<Worker>,
}

impl Process {
    /// Returns the id of the process that was started.
    pub fn top_id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the id of the process that does the work: for a mount, that of its worker, if one serves.
    pub fn id(&self) -> u32 {
        self.worker.as_ref().and_then(|worker| worker.id(self.top_id())).unwrap_or(self.top_id())
    }

    /// Returns the path of the log.
    pub fn log(&self) -> &Path {
        &self.log
    }

    /// Sends a signal. The process id is not reused before the process is reaped.
    pub fn signal(&mut self, signal: libc::c_int) {
        if self.child.try_wait().ok().flatten().is_some() {
            return;
        }
        if signal == libc::SIGKILL && self.id() != self.top_id() {
            // A worker outlives its holder by a moment, in which it could end its sessions in order.
            self.signal(libc::SIGSTOP);
        }
        let id =
            if matches!(signal, libc::SIGSTOP | libc::SIGCONT) { self.id() } else { self.top_id() };
        // SAFETY: no memory is involved, and the number belongs to our child or its worker.
        unsafe { libc::kill(id as libc::pid_t, signal) };
        match signal {
            libc::SIGSTOP => {
                self.paused = true;
                self.await_stop();
            }
            libc::SIGCONT => self.paused = false,
            _ => {}
        }
    }

    /// All threads go on until the one that got the signal is scheduled. One that waits for a disk may not stop at all.
    fn await_stop(&self) {
        let (began, stat) = (Instant::now(), format!("/proc/{}/stat", self.id()));
        let runs = || std::fs::read_to_string(&stat).is_ok_and(|line| !line.contains(") T "));
        while runs() && began.elapsed() < Duration::from_secs(1) {
            // Sleep: the interval of a poll.
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// Returns the exit status if the process has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("our child can be asked")
    }

    /// Waits until the process exits.
    pub fn wait(&mut self, within: Duration) -> Option<ExitStatus> {
        let began = Instant::now();
        while began.elapsed() < within {
            if let Some(status) = self.ended() {
                return Some(status);
            }
            // Sleep: the interval of a poll.
            std::thread::sleep(Duration::from_millis(2));
        }
        self.ended()
    }

    /// Kills the process with SIGKILL and reaps it.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends SIGTERM and waits; kills the process after the timeout.
    pub fn stop(&mut self, within: Duration) -> Option<ExitStatus> {
        if self.paused {
            self.signal(libc::SIGCONT);
        }
        self.signal(libc::SIGTERM);
        let status = self.wait(within);
        if status.is_none() {
            self.kill();
        }
        status
    }

    /// Returns the resident memory in bytes, or 0 if the process has exited.
    pub fn memory(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.id()));
        let status = status.unwrap_or_default();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap_or("0 kB");
        let kib: u64 = line.trim().trim_end_matches(" kB").trim().parse().unwrap_or(0);
        kib * 1024
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
