//! Records which changes a crash of this process would lose, before the kernel gets their replies.

use std::sync::Arc;

use ministry_types::InodeId;

use super::Adapter;

/// A change of an inode under way. It must be dropped before its reply.
pub(crate) struct Change(Arc<Adapter>, InodeId);

impl Drop for Change {
    fn drop(&mut self) {
        let Change(adapter, inode) = self;
        // In this order, because kept data becomes a step.
        if adapter.client.is_at_risk(*inode) || adapter.client.has_steps_at_risk() {
            adapter.shared.put_at_risk(*inode);
        }
    }
}

impl Adapter {
    pub(crate) fn change(self: &Arc<Self>, inode: InodeId) -> Change {
        Change(Arc::clone(self), inode)
    }

    /// Ends the risk of a file after its close, unless a change of it is still only in this process.
    pub(crate) fn note_closed(&self, inode: InodeId) {
        let (client, since) = (&self.client, self.shared.now());
        if self.shared.is_at_risk(inode) && !client.is_at_risk(inode) && !client.has_steps_at_risk()
        {
            self.shared.secured(inode, since);
        }
    }
}
