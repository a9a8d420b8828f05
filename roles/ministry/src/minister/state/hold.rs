//! The hold on a volume while its snapshot is taken.
//!
//! A change first takes a [`Pass`], and then looks at the hold. The minister first sets the hold, and then looks at the
//! passes. So one of them sees the other. Each phase ends by itself, so a president that fails stops nobody.

use std::collections::BTreeMap;

use ministry_types::InodeId;
use ministry_types::snapshots::SnapshotId;
use ministry_types::volumes::VolumeId;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

/// How far an attempt has come. Each phase includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Files that are being written are not leased.
    Draining,
    /// New changes wait.
    Holding,
    /// Replies wait too. With a new mark, a client could let an effect into the snapshot without its cause.
    Taking,
}

/// An attempt to take a snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Attempt {
    pub id: SnapshotId,
    pub volume: VolumeId,
    pub phase: Phase,
    pub until: Instant,
}

/// See the module.
#[derive(Debug, Default)]
pub struct Hold {
    attempt: watch::Sender<Option<Attempt>>,
    /// The number of changes under way, by their inodes.
    passes: Mutex<BTreeMap<InodeId, usize>>,
}

/// A change under way.
pub struct Pass<'a>(&'a Hold, InodeId);

impl Hold {
    /// Returns the present attempt, if it has reached a phase.
    pub fn in_phase(&self, phase: Phase) -> Option<Attempt> {
        self.attempt.borrow().filter(|of| of.phase >= phase && Instant::now() < of.until)
    }

    /// Replaces the attempt if `next` returns another one, and returns that.
    pub fn advance(
        &self,
        next: impl FnOnce(Option<Attempt>) -> Option<Attempt>,
    ) -> Option<Attempt> {
        let mut new = None;
        self.attempt.send_if_modified(|attempt| {
            new = next(*attempt);
            *attempt = new.or(*attempt);
            new.is_some()
        });
        new
    }

    /// Waits until an attempt has changed or ended.
    pub async fn changed(&self, seen: Attempt) {
        let mut attempts = self.attempt.subscribe();
        drop(timeout_at(seen.until, attempts.wait_for(|now| *now != Some(seen))).await);
    }

    pub fn pass(&self, inode: InodeId) -> Pass<'_> {
        *self.passes.lock().entry(inode).or_default() += 1;
        Pass(self, inode)
    }

    /// Returns the inodes of the changes under way.
    pub fn passing(&self) -> Vec<InodeId> {
        self.passes.lock().keys().copied().collect()
    }
}

impl Drop for Pass<'_> {
    fn drop(&mut self) {
        let mut passes = self.0.passes.lock();
        match passes.get_mut(&self.1) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(passes.remove(&self.1)),
        }
    }
}
