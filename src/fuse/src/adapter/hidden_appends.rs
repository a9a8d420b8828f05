//! Keeps the appends of other mounts where the kernel acts on its own, outdated size of a file.
//!
//! The kernel sends a `pwritev2` with `RWF_APPEND` as a plain write at that size. And it undoes a failed asynchronous write
//! by a truncation to that size. Only the call of the thread tells these from requests that mean what they say.

use std::sync::atomic::Ordering;

use tokio::task::spawn_blocking;

use super::Adapter;
use crate::callers::caller_thread;
use crate::callers::requester::Requester;
use crate::state::handles::OpenFile;

impl Adapter {
    /// Returns whether a write at an offset is an append. Writes to a file that this mount has for itself cost nothing here.
    pub(super) async fn is_hidden_append(
        &self,
        open: &OpenFile,
        (offset, is_direct): (u64, bool),
        who: Requester,
    ) -> bool {
        let thread = who.thread();
        if !self.pages.may_end_at(open.file.inode(), offset)
            || self.client.surely_ends_at(&open.file, offset)
        {
            return false;
        }
        match caller_thread::is_appending_now(thread) {
            Some(is_appending) => is_appending,
            // The pieces of an asynchronous write come at once, and keep their order only if none yields before its turn.
            None if is_direct => caller_thread::is_appending(thread, false),
            None => spawn_blocking(move || caller_thread::is_appending(thread, true))
                .await
                .unwrap_or(false),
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
