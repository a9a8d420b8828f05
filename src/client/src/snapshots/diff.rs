//! The changes since a snapshot, and the space that it keeps because of them.
//!
//! Pages go by inode number, so a migration between two of them hides nothing.

use std::collections::BTreeMap;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use ministry_types::snapshots::{InodeChange, NamePlace, NamedInode, SnapshotId};
use ministry_types::{Attributes, Caller, FileKind, FsError, InodeId};
use ministry_wire::snapshots::{SnapshotAnswer, SnapshotQuery};
use parking_lot::Mutex;

use super::{SnapshotFile, SnapshotView};
use crate::metadata::unexpected;

const INODES_AT_ONCE: usize = 32;
/// Number of names above which all are forgotten.
const NAMES_MAX: usize = 1 << 14;
/// No system call takes a deeper path.
const DEPTH_MAX: usize = 2048;

/// An object that has changed. Paths begin below the top of the snapshot, whose own is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotChange {
    /// Its earlier attributes, if it existed.
    pub before: Option<Attributes>,
    /// Its later ones, if it exists.
    pub after: Option<Attributes>,
    /// The earlier paths of the names that it has lost.
    pub removed: Vec<Vec<u8>>,
    /// The later paths of those that it has got.
    pub added: Vec<Vec<u8>>,
    /// The later paths of the others.
    pub kept: Vec<Vec<u8>>,
    /// The number of its paths that are left out, because the caller may not list a directory.
    pub hidden: u64,
}

/// A name, and the place of its directory.
type Step = (Vec<u8>, NamePlace);

/// A comparison in progress, see [`SnapshotView::diff`].
#[derive(Debug)]
pub struct SnapshotDiff {
    old: SnapshotView,
    new: Option<SnapshotId>,
    next: Option<InodeId>,
    names: Mutex<BTreeMap<(Option<SnapshotId>, NamePlace), Step>>,
}

impl SnapshotView {
    /// Compares it with a later snapshot of the same volume, or else with the live files. The cost grows with the changes.
    pub fn diff(&self, later: Option<SnapshotId>) -> SnapshotDiff {
        SnapshotDiff {
            old: self.clone(),
            new: later,
            next: Some(InodeId::ROOT),
            names: Mutex::default(),
        }
    }
}

impl SnapshotDiff {
    /// Returns some changes, perhaps none. `None`: all were returned. What only lies below a renamed directory is no change.
    pub async fn next_changes(
        &mut self,
        caller: &Caller,
    ) -> Result<Option<Vec<SnapshotChange>>, FsError> {
        let Some((mut page, next)) = self.page().await? else { return Ok(None) };
        // A mere right to write adds a mark.
        let time = |of: &Option<NamedInode>| of.as_ref().map(|of| of.attributes.ctime);
        page.retain(|[before, after]| time(before) != time(after));
        let caller = &self.old.source().ministries.grant().ids.caller(caller).into_owned();
        let changes =
            gather(page.into_iter().map(|change| self.describe(caller, change).boxed()).collect())
                .await?;
        self.next = next;
        Ok(Some(changes))
    }

    /// Instead of the next changes, returns the bytes of file data on one replica that only their earlier side needs.
    pub async fn next_bytes(&mut self) -> Result<Option<u64>, FsError> {
        let Some((page, next)) = self.page().await? else { return Ok(None) };
        let sizes =
            gather(page.into_iter().map(|change| self.measure(change).boxed()).collect()).await?;
        self.next = next;
        Ok(Some(sizes.iter().sum()))
    }

    async fn page(&self) -> Result<Option<(Vec<InodeChange>, Option<InodeId>)>, FsError> {
        let Some(from) = self.next else { return Ok(None) };
        match self
            .old
            .source()
            .ask(SnapshotQuery::Changes(self.old.snapshot().id, self.new, from))
            .await?
        {
            SnapshotAnswer::Changes(page, next) => Ok(Some((page, next))),
            other => Err(unexpected("diff", &other)),
        }
    }

    async fn measure(&self, change: InodeChange) -> Result<u64, FsError> {
        let [before, after] = change.map(|side| side.map(|of| of.attributes));
        let Some(before) = before.filter(|of| of.kind == FileKind::Regular) else { return Ok(0) };
        match after.as_ref().map(|of| of.layout.truncate_sequence()) {
            _ if !before.layout.is_chunked() => {
                Ok(before.size * u64::from(after.is_none_or(|of| of.mtime != before.mtime)))
            }
            Some(until) if until == before.layout.truncate_sequence() => Ok(0),
            until => {
                SnapshotFile::new(self.old.source(), self.old.snapshot().id, before, None)
                    .measure(until)
                    .await
            }
        }
    }

    async fn describe(
        &self,
        caller: &Caller,
        sides: InodeChange,
    ) -> Result<SnapshotChange, FsError> {
        let [before, after] = sides
            .each_ref()
            .map(|side| side.as_ref().map(|of| self.old.shown(of.attributes.clone())));
        let [earlier, later] = sides.map(|side| side.map_or(Vec::new(), |of| of.places));
        let mut change = SnapshotChange { before, after, ..SnapshotChange::default() };
        if change.before.as_ref().is_some_and(|of| of.inode == self.old.root()) {
            if change.after.is_some() { &mut change.kept } else { &mut change.removed }
                .push(Vec::new());
            return Ok(change);
        }
        let mut places = [&earlier[..], &later].concat();
        places.sort_unstable();
        places.dedup();
        for place in places {
            let (side, paths) = match (earlier.binary_search(&place), later.binary_search(&place)) {
                (_, Err(_)) => (Some(self.old.snapshot().id), &mut change.removed),
                (Err(_), _) => (self.new, &mut change.added),
                _ => (self.new, &mut change.kept),
            };
            match self.path(caller, side, place).await {
                Err(FsError::PermissionDenied) => change.hidden += 1,
                // Its tree is being removed.
                Err(FsError::NotFound) => {}
                path => paths.push(path?),
            }
        }
        Ok(change)
    }

    async fn path(
        &self,
        caller: &Caller,
        side: Option<SnapshotId>,
        mut place: NamePlace,
    ) -> Result<Vec<u8>, FsError> {
        let mut names = Vec::new();
        while names.len() < DEPTH_MAX {
            let (name, above) = self.step(caller, side, place).await?;
            names.insert(0, name);
            if std::mem::replace(&mut place, above).0 == self.old.root() {
                return Ok(names.join(&b'/'));
            }
        }
        Err(FsError::NameTooLong)
    }

    async fn step(
        &self,
        caller: &Caller,
        side: Option<SnapshotId>,
        place: NamePlace,
    ) -> Result<Step, FsError> {
        if let Some(known) = self.names.lock().get(&(side, place)) {
            return Ok(known.clone());
        }
        let (id, is_live) = (side.unwrap_or(self.old.snapshot().id), side.is_none());
        let step = match self
            .old
            .source()
            .ask(SnapshotQuery::Name { id, is_live, caller: caller.clone(), place })
            .await?
        {
            SnapshotAnswer::Name(name, above) => (name, above),
            other => return Err(unexpected("diff", &other)),
        };
        let mut names = self.names.lock();
        if names.len() == NAMES_MAX {
            names.clear();
        }
        names.insert((side, place), step.clone());
        Ok(step)
    }
}

fn gather<'a, T: Send + 'a>(
    calls: Vec<BoxFuture<'a, Result<T, FsError>>>,
) -> BoxFuture<'a, Result<Vec<T>, FsError>> {
    stream::iter(calls).buffered(INODES_AT_ONCE).try_collect().boxed()
}
