//! Keeps FIFOs and device nodes for as long as the kernel knows them.
//!
//! The kernel opens them without a request, so the client would take them for closed. After their removal, `fstat` of
//! an open one would then fail. Shell scripts do that: `mkfifo p; exec 3<>p; rm p`.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use ministry_client::{Client, Hold};
use ministry_types::{Attributes, FileKind, InodeId};
use parking_lot::Mutex;

/// Maximum number of kept objects. Each counts as an open file of the client.
const KEPT_MAX: usize = 1024;

/// The kept objects, each with the kernel's count of lookups.
#[derive(Debug, Default)]
pub(crate) struct SpecialFiles {
    kept: Mutex<HashMap<InodeId, (u64, Hold)>>,
}

impl SpecialFiles {
    /// Records that the kernel gets an object with the reply to a lookup.
    pub(crate) fn replied(&self, client: &Client, of: &Attributes) {
        if !matches!(of.kind, FileKind::Fifo | FileKind::CharDevice | FileKind::BlockDevice) {
            return;
        }
        let mut kept = self.kept.lock();
        if let Some((lookups, _)) = kept.get_mut(&of.inode) {
            *lookups += 1;
        } else if kept.len() < KEPT_MAX {
            kept.extend(client.hold(of.inode).map(|hold| (of.inode, (1, hold))));
        }
    }

    /// Records that the kernel has dropped so many lookups of an object.
    pub(crate) fn forget(&self, inode: InodeId, lookups: u64) {
        if let Entry::Occupied(mut kept) = self.kept.lock().entry(inode) {
            let (left, _) = kept.get_mut();
            *left = left.saturating_sub(lookups);
            if *left == 0 {
                kept.remove();
            }
        }
    }
}
