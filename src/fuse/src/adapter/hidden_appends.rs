//! Keeps the appends of other mounts where the kernel acts on its own, outdated size of a file.
//!
//! The kernel sends a `pwritev2` with `RWF_APPEND` as a plain write at that size. And it undoes a failed asynchronous write
//! by a truncation to that size. Only the call of the thread tells these from requests that mean what they say.

use std::sync::atomic::Ordering;

use fuser::WriteFlags;
use tokio::task::spawn_blocking;

use super::{Adapter, WriteRequest};
use crate::callers::caller_thread;
use crate::callers::requester::Requester;
use crate::state::handles::OpenFile;

/// Where a write goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WritePlace {
    Offset,
    End,
    /// Both are the same, because this mount has the file for itself. If that ends first, nothing is written.
    OwnEnd,
}

/// Returns whether a thread that waits for a write has passed `RWF_APPEND`.
async fn is_appending(thread: u32, is_direct: bool) -> bool {
    match caller_thread::is_appending_now(thread) {
        Some(is_appending) => is_appending,
        // The pieces of an asynchronous write come at once, and keep their order only if none yields before its turn.
        None if is_direct => caller_thread::is_appending(thread, false),
        None => {
            spawn_blocking(move || caller_thread::is_appending(thread, true)).await.unwrap_or(false)
        }
    }
}

impl Adapter {
    /// Returns where a write goes. With `may_be_own`, a file that this mount has for itself needs no look into `/proc`.
    pub(super) async fn place_of(
        &self,
        open: &OpenFile,
        &WriteRequest { offset, flags, status, .. }: &WriteRequest,
        who: Requester,
        may_be_own: bool,
    ) -> WritePlace {
        if flags.contains(WriteFlags::FUSE_WRITE_CACHE) {
            WritePlace::Offset
        } else if status.append {
            WritePlace::End
        } else if !self.pages.may_end_at(open.file.inode(), offset) {
            WritePlace::Offset
        } else if may_be_own && self.client.surely_ends_at(&open.file, offset) {
            WritePlace::OwnEnd
        } else if is_appending(who.thread(), status.direct).await {
            WritePlace::End
        } else {
            WritePlace::Offset
        }
    }

    /// Returns whether a truncation comes from the kernel itself, after a failed asynchronous write.
    pub(super) async fn undoes_write(&self, open: &OpenFile, size: u64, who: Requester) -> bool {
        // A write that fails with `EFAULT` sends no request.
        let is_undoing = match open.has_failed_write.swap(false, Ordering::Relaxed) {
            true => caller_thread::is_not_truncating,
            false if self.pages.may_end_at(open.file.inode(), size) => caller_thread::is_submitting,
            false => return false,
        };
        spawn_blocking(move || is_undoing(who.thread())).await.unwrap_or(false)
    }
}
