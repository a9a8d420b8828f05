//! Lists, restores and purges the trash at and below a path.
//!
//! These calls have no deadline, but each of their requests has. They can be dropped and repeated.

mod leftovers;
mod rehearsal;
mod restore;
mod walk;
mod work_files;

use futures::future::try_join_all;
use ministry_types::trash::TrashChange;
use ministry_types::{Caller, FileKind, FsError, InodeId, Timestamp};
use parking_lot::Mutex;

use super::client::Client;
use crate::cluster::deadline::timed;
use crate::cluster::retry::{Attempt, Refused};
use rehearsal::Rehearsal;
use walk::{CHANGES_AT_ONCE, Removed, Walk};

/// Selects removed names.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct TrashFilter {
    /// Those at and below this path from the root. It may lead through removed directories, but not through `..`.
    pub path: Vec<u8>,
    /// Only those that were removed at or after this time.
    pub since: Option<Timestamp>,
    /// Only those that were removed before this time.
    pub before: Option<Timestamp>,
    /// Only this one of the objects that have had the path.
    pub inode: Option<InodeId>,
    /// A restore gives each removed directory the names that it had when its removal began, and brings back no journal of
    /// SQLite or lock of git that these have removed themselves. A version that a rename has replaced is no failure then.
    pub skips_leftovers: bool,
}

impl TrashFilter {
    /// Selects everything at and below a path.
    pub fn new(path: impl Into<Vec<u8>>) -> TrashFilter {
        TrashFilter {
            path: path.into(),
            since: None,
            before: None,
            inode: None,
            skips_leftovers: false,
        }
    }
}

/// A removed name.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct TrashEntry {
    /// Its path from the root.
    pub path: Vec<u8>,
    /// Its object.
    pub inode: InodeId,
    /// Kind of the object.
    pub kind: FileKind,
    /// Size of the object in bytes.
    pub size: u64,
    /// The user who has removed it.
    pub uid: u32,
    /// When it was removed.
    pub removed: Timestamp,
    /// When it leaves the trash.
    pub expires: Timestamp,
}

/// What a call on the trash reports while it runs.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum TrashEvent {
    /// A name is listed, restored or purged.
    Done(TrashEntry),
    /// This path is left out, with all below it. [`FsError::Exists`]: another object has the name.
    /// [`FsError::Invalid`]: it is a journal of SQLite that an existing database may need.
    Failed(Vec<u8>, FsError),
    /// So many directories are searched, of so many that are known by now.
    Progress(u64, u64),
    /// A restore leaves this name in the trash, with all below it, because it belongs to an earlier state.
    Skipped(TrashEntry),
}

impl Client {
    /// Reports the removed names that a filter selects, with all versions of each. Fails with [`FsError::NotFound`] if the
    /// path neither exists nor is in the trash.
    pub async fn list_trash(
        &self,
        caller: &Caller,
        filter: &TrashFilter,
        report: &mut (dyn FnMut(TrashEvent) + Send),
    ) -> Result<(), FsError> {
        let walk = Walk::new(self, caller, filter, report);
        walk.each_page(&|page| {
            page.iter().for_each(|name| walk.report_done(name));
            Box::pin(async { Ok(()) })
        })
        .await
    }

    /// Restores the newest version of each selected name, and the removed directories above. Replaces nothing.
    /// With `to`, the path itself must be in the trash, and comes back into the directory with that path.
    pub async fn restore_trash(
        &self,
        caller: &Caller,
        filter: &TrashFilter,
        to: Option<&[u8]>,
        report: &mut (dyn FnMut(TrashEvent) + Send),
    ) -> Result<(), FsError> {
        Walk::new(self, caller, filter, report).restore_all(to).await
    }

    /// Reports what [`Client::restore_trash`] would do, and changes nothing. It does not foresee a full quota.
    pub async fn preview_trash_restore(
        &self,
        caller: &Caller,
        filter: &TrashFilter,
        to: Option<&[u8]>,
        report: &mut (dyn FnMut(TrashEvent) + Send),
    ) -> Result<(), FsError> {
        let mut walk = Walk::new(self, caller, filter, report);
        walk.rehearsal = Some(Rehearsal::default());
        walk.restore_all(to).await
    }

    /// Returns the bytes that the trash of a directory may hold. `None`: it has no bound, or there is no trash.
    pub async fn trash_bound(&self, directory: InodeId) -> Result<Option<u64>, FsError> {
        let ministries = &self.core.metadata.sessions.ministries;
        let attempt = || async move {
            let Some(owner) = ministries.owner(directory) else {
                return Attempt::NotDone(Refused::Denied(FsError::Stale));
            };
            ministries
                .attempt(owner, |client, context| async move {
                    client.trash_bound(context, owner, directory).await
                })
                .await
        };
        Box::pin(timed("quota", |_| ministries.until_answered(attempt))).await
    }

    /// Removes the selected names for good. Needs root and an operator's certificate.
    pub async fn purge_trash(
        &self,
        caller: &Caller,
        filter: &TrashFilter,
        report: &mut (dyn FnMut(TrashEvent) + Send),
    ) -> Result<(), FsError> {
        let (walk, last) = (Walk::new(self, caller, filter, report), Mutex::new(Vec::new()));
        walk.each_page(&|mut page| {
            last.lock().extend(page.extract_if(.., |name| name.directory().is_some()));
            Box::pin(purge(&walk, page))
        })
        .await?;
        // Children first, so that a path leads to all that stays.
        let mut directories = last.into_inner();
        while let Some(level) = directories.iter().map(Removed::depth).max() {
            let mut emptied = Vec::new();
            for name in Vec::from_iter(directories.extract_if(.., |name| name.depth() == level)) {
                if filter.since.or(filter.before).is_none()
                    || !walk.has_trash(name.id.inode).await?
                {
                    emptied.push(name);
                }
            }
            purge(&walk, emptied).await?;
        }
        Ok(())
    }
}

async fn purge(walk: &Walk<'_>, names: Vec<Removed>) -> Result<(), FsError> {
    for names in names.chunks(CHANGES_AT_ONCE) {
        let purges = names.iter().map(|name| async move {
            match walk.change(TrashChange::Purge(name.id)).await {
                // It has expired meanwhile.
                Err(FsError::NotFound) => Ok(true),
                result => walk.report_result(name, result),
            }
        });
        try_join_all(purges).await?;
    }
    Ok(())
}
