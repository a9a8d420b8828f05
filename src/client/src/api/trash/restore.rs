//! Restores a tree, parents first.
//!
//! In each directory, the name that was removed first comes back last, together with the `mtime` from before it. So an
//! interrupted restore never loses that time.

use std::collections::BTreeMap;

use futures::future::try_join_all;
use ministry_namespace::hash_of_cookie;
use ministry_types::quota::Usage;
use ministry_types::trash::TrashChange;
use ministry_types::{FsError, InodeId};

use super::walk::{CHANGES_AT_ONCE, Directory, Removed, Version, Walk};
use crate::cluster::deadline::timed;

impl Walk<'_> {
    /// Restores the path of the filter itself. Returns the directories in which to go on.
    pub async fn restore_path(&self, to: Option<Directory>) -> Result<Vec<Directory>, FsError> {
        let (mut tops, mut candidates) = (Vec::new(), Vec::new());
        for Version { directory, mut removed, .. } in self.versions().await? {
            match removed.pop() {
                None => tops.extend(directory.filter(|_| to.is_none())),
                Some(name) if self.selects(&name) => candidates.push((removed, name)),
                Some(_) => {}
            }
        }
        let newest = candidates.into_iter().max_by_key(|(_, name)| name.record.removed);
        let Some((mut above, mut name)) = newest else {
            return if tops.is_empty() { Err(FsError::NotFound) } else { Ok(tops) };
        };
        let mut parent = name.id.directory;
        if let Some(to) = to {
            (parent, name.path) = (to.inode, to.path_of(&name.record.name));
            above.clear();
        }
        for directory in &above {
            if !self.restore(directory, directory.id.directory, false).await? {
                return Ok(tops);
            }
        }
        if self.restore(&name, parent, false).await? {
            tops.extend(name.directory());
        }
        Ok(tops)
    }

    /// Restores the names of an existing directory. Returns its subdirectories.
    pub async fn restore_entries(&self, directory: Directory) -> Result<Vec<Directory>, FsError> {
        let (mut newest, mut cursor) = (BTreeMap::<Vec<u8>, Removed>::new(), None);
        let (mut earliest, mut is_complete) = (None, true);
        loop {
            for name in self.page(&directory, None, &mut cursor).await? {
                let rival = newest.get(&name.record.name).map(|rival| rival.record.removed);
                if self.selects(&name) && rival < Some(name.record.removed) {
                    newest.insert(name.record.name.clone(), name);
                }
            }
            // The next page can have further versions of these names.
            let open = cursor.map(|next| hash_of_cookie(next.cookie));
            let is_open = |name: &Removed| Some(hash_of_cookie(name.id.cookie)) == open;
            let mut due = Vec::from_iter(newest.values().filter(|name| !is_open(name)).cloned());
            newest.retain(|_, name| is_open(name));
            due.extend(earliest);
            due.sort_by_key(|name| std::cmp::Reverse(name.record.removed));
            earliest = due.pop();
            for names in due.chunks(CHANGES_AT_ONCE) {
                let restores = names.iter().map(|name| self.restore(name, directory.inode, false));
                is_complete &= !try_join_all(restores).await?.contains(&false);
            }
            if cursor.is_none() {
                break;
            }
        }
        if let Some(name) = earliest {
            self.restore(&name, directory.inode, is_complete).await?;
        }
        self.subdirectories(&directory).await
    }

    /// Returns whether the name is restored.
    async fn restore(
        &self,
        removed: &Removed,
        parent: InodeId,
        rewinds_mtime: bool,
    ) -> Result<bool, FsError> {
        let (id, name) = (removed.id, removed.record.name.clone());
        let restored = async {
            let charge = |_| self.client.core.metadata.charge(parent, Usage::new(removed.size, 1));
            let _charge = match removed.links {
                0 => Some(Box::pin(timed("quota", charge)).await?),
                _ => None,
            };
            self.change(TrashChange::Restore { id, parent, name, rewinds_mtime }).await
        };
        self.report_result(removed, restored.await)
    }
}
