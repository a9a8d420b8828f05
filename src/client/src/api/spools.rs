//! Gives a client its spool, and sends the steps in the spools of others. It is for the mount, and not part of the promised API.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use super::client::Client;
use crate::pending::spool::OpenedSpool;
use crate::sessions::replay::Origin;

#[doc(hidden)]
impl Client {
    /// Copies all steps to a spool, and begins to send those that are in it. Without a spool, each `close` sends the
    /// journal. It must precede all calls, or be a part of [`Client::succeed`].
    pub fn use_spool(&self, opened: Option<OpenedSpool>) {
        let pending = &self.core.sessions.pending;
        pending.spool.get_or_init(|| opened.as_ref().map(|opened| Arc::clone(&opened.spool)));
        opened.into_iter().for_each(|opened| _ = self.replay(opened, Origin::Predecessor));
    }

    /// Calls [`Spool::show_use_in`](crate::spool::Spool::show_use_in), if it has a spool.
    pub fn show_spool_use_in(&self, word: &'static AtomicU64) {
        self.core.sessions.pending.spool().inspect(|spool| spool.show_use_in(word));
    }

    /// Begins to send the steps in the spool of a mount that has ended. [`Client::save_unsent`] gets those that cannot be
    /// applied. Returns the number of steps that stay in the spool, because the cluster was revived since.
    pub fn send_spool(&self, opened: OpenedSpool) -> usize {
        self.replay(opened, Origin::EarlierMount)
    }

    fn replay(&self, opened: OpenedSpool, origin: Origin) -> usize {
        self.core.sessions.pending.unsent.switch(true);
        self.core.sessions.replay(opened, origin)
    }
}
