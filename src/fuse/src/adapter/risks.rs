//! Records which changes a crash of this process would lose, before the kernel gets their replies.

use std::sync::Arc;

use ministry_types::InodeId;

use super::Adapter;
use crate::state::shared_state::NAMES;

/// A change of an inode under way. It must be dropped before its reply.
pub(crate) struct Change(Arc<Adapter>, InodeId);

impl Drop for Change {
    fn drop(&mut self) {
        let Change(adapter, inode) = self;
        // In this order, because kept data becomes a step.
        let is_at_risk = adapter.client.is_at_risk(*inode);
        let has_steps_at_risk = adapter.client.has_steps_at_risk();
        if is_at_risk || has_steps_at_risk {
            adapter.shared.put_at_risk(*inode);
        }
        if has_steps_at_risk {
            adapter.shared.put_at_risk(NAMES);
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
