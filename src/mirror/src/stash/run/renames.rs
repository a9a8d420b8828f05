//! Repeats a rename of one side on the other. That saves the transfer, and keeps the attributes that do not sync.

use std::path::{Path, PathBuf};

use super::Run;
use crate::entry::Stat;
use crate::error::{Locate, Result};
use crate::index::Record;
use crate::stash::decide::{Side, synced_mode};
use crate::stash::names::conflict_origin;
use crate::stash::sides::View;
use crate::trees::Guard;

/// Number of earlier names, and of entries of a directory, that are looked at.
const TRIES: usize = 64;

impl Run<'_> {
    /// Returns whether the object that `to` lacks had another name, and has now been renamed there too.
    pub(super) async fn follow_rename(&self, path: &Path, view: &View, to: Side) -> Result<bool> {
        let (base, from) = (&self.sides.base, to.other());
        let Some(new) = view.stats[from].filter(|_| view.base.is_none()) else { return Ok(false) };
        for old in base.paths_of(from, new.id)?.iter().take(TRIES) {
            let (Some(record), now) = (base.get(old)?, self.sides.stat(old).await?) else {
                continue;
            };
            let was = record.sides();
            if now[from].is_some()
                || (to == Side::Local && self.sides.options.excludes.would_uncover(old, path))
                || !record.matches(from.pair(Some(was[from]), now[to]))
                || (new.kind, synced_mode(&new)) != (was[from].kind, synced_mode(&was[from]))
                || !self.is_same(from, [old, path], &record, new).await?
            {
                continue;
            }
            let tree = self.sides.tree(to);
            match tree.rename_if(old, path, Guard::Vacant).await.at(tree.name(), path) {
                Ok(true) => {}
                Err(error) if error.is_outage() => return Err(error),
                // A copy may still work, as between volumes.
                _ => return Ok(false),
            }
            base.rename(old, path)?;
            self.agenda.lock().done().renamed += 1;
            let moved = self.sides.restat(to, path, was[to]).await?;
            if moved == was[to] && !moved.is_directory() {
                self.agenda.lock().revisit(path);
            }
            return base
                .set(path, Some(Record::of(to.pair(moved, new), record.blocks)))
                .map(|()| true);
        }
        Ok(false)
    }

    /// Returns the records that have the inode number and the kind of an object.
    pub(super) fn former_names(&self, side: Side, new: Stat) -> Result<Vec<(PathBuf, Record)>> {
        let (base, mut all) = (&self.sides.base, Vec::new());
        for old in base.paths_of(side, new.id)?.iter().take(TRIES) {
            let record = base.get(old)?.filter(|record| record.copy.kind == new.kind);
            all.extend(record.map(|record| (old.to_owned(), record)));
        }
        Ok(all)
    }

    /// Returns whether the object at a path is known to be the one that had its inode number in a record.
    pub(super) async fn is_born_before(&self, side: Side, path: &Path, record: &Record) -> bool {
        side == Side::Cluster
            || self
                .sides
                .local
                .birth(path)
                .await
                .ok()
                .flatten()
                .is_some_and(|at| at <= record.copy.ctime)
    }

    /// Returns the object of the cluster that a new upload stands for, although no rename could be repeated. Without its
    /// group and ACL, the upload could be open to other users.
    pub(super) async fn model(&self, to: Side, path: &Path, new: Stat) -> Result<Option<Stat>> {
        if to == Side::Local {
            return Ok(None);
        }
        let (mut origin, mut record) = (conflict_origin(path), self.sides.base.get(path)?);
        for (old, former) in self.former_names(Side::Local, new)? {
            if self.is_born_before(Side::Local, path, &former).await {
                (origin, record) = (Some(old), Some(former));
                break;
            }
        }
        let present = match origin {
            Some(origin) => self.sides.tree(to).stat(&origin).await,
            None => Ok(None),
        };
        let present =
            present.or_else(|error| if error.is_outage() { Err(error) } else { Ok(None) })?;
        Ok(present.into_iter().chain(record.map(|of| of.source)).find(|of| of.kind == new.kind))
    }

    /// Local inode numbers are reused. So a file must have its old content, and a directory one of its old names.
    async fn is_same(
        &self,
        side: Side,
        [old, path]: [&Path; 2],
        record: &Record,
        new: Stat,
    ) -> Result<bool> {
        if !new.is_directory() {
            let was = record.sides()[side];
            return Ok(new == was
                || (new.is_unwritten_since(&was)
                    && self.sides.read(side, path, new).await?.blocks == record.blocks));
        }
        for child in self.sides.base.children(old)?.iter().take(TRIES).filter_map(Path::file_name) {
            if self.sides.tree(side).stat(&path.join(child)).await?.is_some() {
                return Ok(true);
            }
        }
        Ok(side == Side::Cluster)
    }
}
