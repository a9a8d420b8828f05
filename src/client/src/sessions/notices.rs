//! The notice of a migration that a session has got, and how far it is carried out.

use ministry_types::InodeId;
use ministry_wire::migration::MigrationNotice;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Shared by the keeper, which receives and confirms notices, and the supervisor, which carries them out.
#[derive(Debug, Default)]
pub(super) struct Notices {
    inner: Mutex<Inner>,
    /// Asks the keeper for a keep-alive now.
    pub keep_alive: Notify,
}

#[derive(Debug, Default)]
struct Inner {
    newest: Option<MigrationNotice>,
    /// The minister has everything that was created with reserved numbers below this one.
    released_below: InodeId,
    /// The last argument of [`Notices::confirm_soon`].
    confirmed: Option<MigrationNotice>,
}

impl Notices {
    /// Records the notice of a reply. Returns whether it has changed.
    pub fn received(&self, notice: Option<MigrationNotice>) -> bool {
        std::mem::replace(&mut self.inner.lock().newest, notice) != notice
    }

    pub fn newest(&self) -> Option<MigrationNotice> {
        self.inner.lock().newest
    }

    /// Returns whether the numbers that a notice asks for are given up.
    pub fn has_released(&self, notice: &MigrationNotice) -> bool {
        notice.release_below <= self.inner.lock().released_below
    }

    pub fn released(&self, below: InodeId) {
        let mut inner = self.inner.lock();
        inner.released_below = inner.released_below.max(below);
    }

    /// Asks for a keep-alive if the notice that is carried out is another one than before.
    pub fn confirm_soon(&self, done: Option<MigrationNotice>) {
        if std::mem::replace(&mut self.inner.lock().confirmed, done) != done {
            self.keep_alive.notify_one();
        }
    }
}
