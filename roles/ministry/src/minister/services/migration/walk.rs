//! Finds the inodes that a migration must still move. A walk takes no lease back, so it can be outdated.

use std::collections::BTreeMap;
use std::sync::Arc;

use ministry_namespace::Namespace;
use ministry_types::kv::{KvError, KvRead};
use ministry_types::{FileKind, InodeId, MinistryId};
use ministry_wire::migration::Children;
use ministry_wire::minister::Refusal;

use super::Migrations;

/// Directories and entries that one step reads.
const STEP_DIRECTORIES: usize = 1024;
const STEP_ENTRIES: usize = 1 << 14;
/// Inodes after which a walk stops, at eight bytes each. The next one finds the rest.
const FOUND_MAX: usize = 1 << 22;

/// A walk through subtrees, or through all inodes of the source.
pub(super) struct Walk {
    /// Directories to list, each after a cookie.
    pending: Vec<(InodeId, u64)>,
    /// Where the scan of all inodes goes on.
    cursor: Option<InodeId>,
    /// Whether it enters subdirectories.
    pub descends: bool,
    /// The inodes of the source.
    pub found: Vec<InodeId>,
}

impl Walk {
    /// Without roots, it finds all inodes.
    pub fn new(roots: &[InodeId]) -> Walk {
        Walk {
            pending: roots.iter().map(|root| (*root, 0)).collect(),
            cursor: roots.is_empty().then_some(InodeId(0)),
            descends: true,
            found: Vec::new(),
        }
    }

    /// Returns whether it has seen everything.
    pub fn is_complete(&self) -> bool {
        self.pending.is_empty() && self.cursor.is_none()
    }

    pub fn has_ended(&self) -> bool {
        self.is_complete() || self.found.len() >= FOUND_MAX
    }

    /// Takes the found inodes, sorted.
    pub fn take_found(&mut self) -> Vec<InodeId> {
        self.found.sort_unstable();
        self.found.dedup();
        std::mem::take(&mut self.found)
    }

    /// Returns the directories that it has entered. It can be repeated after an error.
    pub async fn step(&mut self, migrations: &Migrations) -> Result<Vec<InodeId>, Refusal> {
        if let Some(from) = self.cursor {
            return self.scan(migrations, from).await.map(|()| Vec::new());
        }
        let map = Arc::clone(&migrations.member.context.map.borrow());
        let (source, rest) =
            (migrations.member.ministry, self.pending.len().saturating_sub(STEP_DIRECTORIES));
        let mut by_owner = BTreeMap::<MinistryId, Vec<(InodeId, u64)>>::new();
        for next in &self.pending[rest..] {
            by_owner.entry(map.ownership.owner(next.0).unwrap_or(source)).or_default().push(*next);
        }
        let here = by_owner.remove(&source).unwrap_or_default();
        // The source can have inodes below the directories of any ministry of its pool.
        let pool = |id: &MinistryId| map.ministries.get(id).map(|entry| entry.pool);
        by_owner.retain(|owner, _| pool(owner) == pool(&source));
        let mut remote = Vec::new();
        for (owner, directories) in by_owner {
            remote.push(migrations.children_at(owner, directories).await?);
        }
        let listed = migrations.reign.scan(move |namespace, state| list(namespace, state, &here));
        let Listed { children, begun } = listed.await?;
        let entered = self.pending.drain(rest..).map(|(directory, _)| directory).collect();
        self.found.extend(begun);
        for Children { directories, mut files, unfinished } in [children].into_iter().chain(remote)
        {
            files.retain(|file| map.ownership.owner(*file) == Some(source));
            self.found.append(&mut files);
            self.pending.extend(unfinished);
            self.pending
                .extend(directories.into_iter().filter(|_| self.descends).map(|of| (of, 0)));
        }
        Ok(entered)
    }

    async fn scan(&mut self, migrations: &Migrations, from: InodeId) -> Result<(), Refusal> {
        let page = migrations
            .reign
            .scan(move |namespace, state| namespace.inode_page(state, from, STEP_ENTRIES));
        let page = page.await?;
        self.cursor = page.get(STEP_ENTRIES - 1).map(|(last, _)| InodeId(last.0 + 1));
        self.found.extend(page.into_iter().map(|(inode, _)| inode));
        Ok(())
    }
}

#[derive(Default)]
struct Listed {
    children: Children,
    /// The directories whose listing has begun.
    begun: Vec<InodeId>,
}

fn list(
    namespace: &Namespace,
    state: &dyn KvRead,
    directories: &[(InodeId, u64)],
) -> Result<Listed, KvError> {
    let (mut listed, mut room) = (Listed::default(), STEP_ENTRIES);
    for &(directory, after) in directories {
        if room == 0 {
            listed.children.unfinished.push((directory, after));
            continue;
        }
        if namespace.entry_count(state, directory)?.is_none() {
            continue;
        }
        if after == 0 {
            listed.begun.push(directory);
        }
        let (entries, end) = namespace.entries(state, directory, after, room)?;
        room -= entries.len();
        let last = entries.last().filter(|_| !end);
        listed.children.unfinished.extend(last.map(|last| (directory, last.cookie)));
        for entry in entries {
            match entry.kind {
                FileKind::Directory => listed.children.directories.push(entry.inode),
                _ => listed.children.files.push(entry.inode),
            }
        }
    }
    Ok(listed)
}

impl Migrations {
    /// Lists directories of any ministry, each after a cookie.
    pub(crate) async fn children_at(
        &self,
        owner: MinistryId,
        directories: Vec<(InodeId, u64)>,
    ) -> Result<Children, Refusal> {
        if owner == self.member.ministry {
            return self.children(directories).await;
        }
        self.reign
            .call_minister(owner, |node, context| async move {
                node.children(context, owner, directories).await
            })
            .await
    }

    /// Lists directories of this ministry.
    pub(crate) async fn children(
        &self,
        directories: Vec<(InodeId, u64)>,
    ) -> Result<Children, Refusal> {
        let listed = self.reign.scan(move |namespace, state| list(namespace, state, &directories));
        Ok(listed.await?.children)
    }
}
