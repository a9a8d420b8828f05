//! Passes the kernel's interrupts to the requests that wait.
//!
//! The kernel sends one when the waiting thread gets any signal. That ends a wait for a lock. Programs expect no `EINTR`
//! from other calls on files, so those end only if the process dies, and only if they change nothing.
//!
//! # Invariants
//!
//! A request is registered before its handler returns, when fuser repeats an early interrupt. It leaves with its reply,
//! so the kernel bounds the table.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::caller_thread;

/// How often an interrupted thread is checked: no second interrupt follows a later, fatal signal. Also the time before the
/// first check, in which a healthy cluster answers.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The requests that can be interrupted, by their numbers.
#[derive(Debug, Default, Clone)]
pub(crate) struct Interrupts {
    waiting: Arc<Mutex<HashMap<u64, CancellationToken>>>,
}

/// The registration of one request.
#[derive(Debug)]
pub(crate) struct Interruptible {
    table: Interrupts,
    request: u64,
    pub(crate) interrupted: CancellationToken,
}

/// Returns whether a request is given up when its process dies.
pub(crate) fn is_killable(operation: &str) -> bool {
    matches!(
        operation,
        "lookup"
            | "getattr"
            | "access"
            | "readlink"
            | "getxattr"
            | "listxattr"
            | "statfs"
            | "open"
            | "opendir"
            | "readdir"
            | "read"
            | "lseek"
            | "getlk"
            | "syncfs"
    )
}

impl Interrupts {
    pub(crate) fn register(&self, request: u64) -> Interruptible {
        let interrupted = CancellationToken::new();
        self.waiting.lock().insert(request, interrupted.clone());
        Interruptible { table: self.clone(), request, interrupted }
    }

    pub(crate) fn interrupt(&self, request: u64) {
        if let Some(interrupted) = self.waiting.lock().get(&request) {
            interrupted.cancel();
        }
    }
}

impl Interruptible {
    /// Waits until the thread of the request has a fatal signal. Cancel-safe.
    pub(crate) async fn killed(&self, thread: u32) {
        self.interrupted.cancelled().await;
        loop {
            sleep(CHECK_INTERVAL).await;
            if caller_thread::is_killed(thread) {
                return;
            }
        }
    }
}

impl Drop for Interruptible {
    fn drop(&mut self) {
        self.table.waiting.lock().remove(&self.request);
    }
}
