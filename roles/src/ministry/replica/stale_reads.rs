//! Reads without a session, for statistics and for other nodes. They are not linearizable.

use std::sync::Arc;

use ministry_types::limits::LISTING_ENTRIES_MAX;
use ministry_types::operations::{AccessTimes, Answer, Query};
use ministry_types::{Caller, InodeId};
use ministry_wire::node::DirectoryPage;

use super::Replica;

impl Replica {
    /// Returns the paths of these directories, and of the directories of these files, if this node is their
    /// minister. For statistics: the read is not linearizable, and leaves out what it cannot find.
    pub async fn directories(&self, inodes: &[InodeId]) -> Vec<(InodeId, String)> {
        let map = Arc::clone(&self.member.context.map.borrow());
        let entry = map.ministries.get(&self.member.ministry).filter(|_| self.serves().is_some());
        let Some(top) = entry.map(|entry| entry.path.clone()) else { return Vec::new() };
        let is_ours = |inode: &InodeId| map.ownership.owner(*inode) == Some(self.member.ministry);
        let inodes: Vec<InodeId> = inodes.iter().copied().filter(is_ours).collect();
        let machine = Arc::clone(&self.member.machine);
        let find = move |inode| {
            let below = machine.namespace().directory_path(machine.reader(), inode).ok()??;
            Some((
                inode,
                format!("{}/{}", top.trim_end_matches('/'), String::from_utf8_lossy(&below)),
            ))
        };
        let found =
            self.member.context.threads.call(|| inodes.into_iter().filter_map(find).collect());
        found.await.unwrap_or_default()
    }

    /// Lists a directory as far as this member has applied the log. The read is not linearizable.
    pub async fn list(&self, inode: InodeId, after: u64) -> Option<DirectoryPage> {
        let (entries_max, access) = (LISTING_ENTRIES_MAX as u32, AccessTimes::Never);
        let query = Query::List { inode, after, entries_max, attributes: true, access };
        let machine = Arc::clone(&self.member.machine);
        let list =
            move || machine.read(|view| machine.namespace().query(view, &Caller::root(), &query));
        match self.member.context.threads.call(list).await? {
            Ok(Ok(Answer::Listing { entries, end, .. })) => Some(DirectoryPage { entries, end }),
            _ => None,
        }
    }
}
