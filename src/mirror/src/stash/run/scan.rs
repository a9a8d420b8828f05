//! Walks both sides and the base in step, and finds the paths that have changed. What it sees is only a hint.

use std::mem::take;
use std::path::{Path, PathBuf};

use super::files::Stage;
use super::{BATCH_BYTES, BATCH_ENTRIES, Run};
use crate::entry::top;
use crate::error::{Locate, Result};
use crate::index::Record;
use crate::path_list::PathList;
use crate::scope::Scope;
use crate::stash::decide::Side;
use crate::stash::names::{conflict_origin, is_temporary_of};
use crate::stash::sides::{Stats, largest, unsupported};

const STATS_AT_ONCE: usize = 256;

/// A path, and the sides that may have it.
type Name = (PathBuf, [bool; 2]);

/// What a scan has found and not handled yet.
#[derive(Default)]
struct Found {
    files: Vec<PathBuf>,
    bytes: u64,
    /// The next one is the last.
    directories: Vec<PathBuf>,
    /// Directories that one side no longer has, or that were replaced in the folder. They come last, because they may have been renamed.
    vanished: Vec<PathBuf>,
}

/// Merges the sorted entries of a directory: those of both sides, and those of the base.
fn merged(directory: &Path, mut lists: [PathList; 3]) -> impl Iterator<Item = Name> {
    std::iter::from_fn(move || {
        let name = lists.iter().filter_map(|list| list.get(0)?.file_name()).min()?.to_owned();
        let [local, cluster, _] = lists.each_mut().map(|list| {
            list.get(0).and_then(Path::file_name) == Some(&name) && list.pop().is_some()
        });
        Some((directory.join(name), [local, cluster]))
    })
}

impl Run<'_> {
    pub(super) async fn scan(&mut self, scope: Scope) -> Result<()> {
        let (mut found, mut covered) = (Found::default(), None);
        for (path, is_deep) in scope.into_paths() {
            if covered.as_ref().is_some_and(|above| path.starts_with(above))
                || (!is_deep && self.is_settled_directory(&path).await?)
            {
                continue;
            }
            self.sort_out(vec![(path.clone(), [true; 2])], &mut found).await?;
            while let Some(directory) = found.directories.pop() {
                self.scan_directory(&directory, &mut found).await?;
            }
            covered = Some(path);
        }
        while let Some(directory) = found.directories.pop().or_else(|| found.vanished.pop()) {
            self.scan_directory(&directory, &mut found).await?;
        }
        self.sync_files(found.files, Stage::Scan).await
    }

    async fn is_settled_directory(&self, path: &Path) -> Result<bool> {
        let Some(record) = self.sides.base.get(path)? else { return Ok(false) };
        let stats = self.tolerate(path, self.sides.stat(path).await)?;
        Ok(record.copy.is_directory() && stats.is_some_and(|stats| record.matches(stats)))
    }

    async fn scan_directory(&mut self, directory: &Path, found: &mut Found) -> Result<()> {
        let renamed = self.agenda.get_mut().report.renamed;
        let lists = async {
            let Some(sides) = Box::pin(self.enter(directory)).await? else { return Ok(None) };
            let list = async |side: Side| match [Some(self.sides.local), self.sides.cluster][side] {
                _ if !sides[side] => Ok(PathList::default()),
                Some(tree) => tree.list(directory).await.at_live(tree.name(), directory),
                None => self.sides.base.children(directory),
            };
            let (local, cluster) = futures::try_join!(list(Side::Local), list(Side::Cluster))?;
            Ok(Some([local, cluster, self.sides.base.children(directory)?]))
        };
        let Some(lists) = self.tolerate(directory, lists.await)?.flatten() else { return Ok(()) };
        if self.agenda.get_mut().report.renamed > renamed {
            // Without its records, all below this directory would be merged after an interruption.
            self.sides.save().await?;
        }
        let (mut names, known) = (merged(directory, lists).peekable(), found.directories.len());
        while names.peek().is_some() {
            self.sort_out(names.by_ref().take(STATS_AT_ONCE).collect(), found).await?;
        }
        found.directories[known..].reverse();
        if self.sides.base.unsynced() >= 4 * BATCH_ENTRIES {
            self.sides.save().await
        } else {
            Ok(())
        }
    }

    async fn sort_out(&mut self, mut names: Vec<Name>, found: &mut Found) -> Result<()> {
        let options = self.sides.options;
        for (path, _) in
            names.extract_if(.., |(path, _)| path != top() && options.excludes.ignores_all(path))
        {
            self.sides.base.set(&path, None)?;
            if is_temporary_of(options.id, &path) && self.preview.is_none() {
                let _or_by_the_next_sync = self.sides.tree(Side::Cluster).remove(&path).await;
            }
        }
        self.sides.tally.with(|summary| summary.entries += names.len() as u64);
        let stat_all = async |side: Side| {
            let paths = Vec::from_iter(
                names.iter().filter(|(_, has)| has[side]).map(|(path, _)| path.clone()),
            );
            self.sides.stat_all(side, &paths).await.map(Vec::into_iter)
        };
        let mut stats: [_; 2] =
            futures::try_join!(stat_all(Side::Local), stat_all(Side::Cluster))?.into();
        for (path, has) in names {
            let [local, cluster] = Side::BOTH
                .map(|side| has[side].then(|| stats[side].next()).flatten().unwrap_or(Ok(None)));
            if let Some(stats) =
                self.tolerate(&path, local.and_then(|local| Ok([local, cluster?])))?
            {
                self.classify(path, stats, found)?;
            }
            if found.files.len() >= BATCH_ENTRIES || found.bytes >= BATCH_BYTES {
                found.bytes = 0;
                self.sync_files(take(&mut found.files), Stage::Scan).await?;
            }
        }
        Ok(())
    }

    fn classify(&mut self, path: PathBuf, stats: Stats, found: &mut Found) -> Result<()> {
        let excludes = &self.sides.options.excludes;
        if path != top()
            && stats.iter().flatten().any(|of| excludes.ignores(&path, of.is_directory()))
        {
            return self.sides.base.set(&path, None);
        }
        let report = &mut self.agenda.get_mut().report;
        if conflict_origin(&path).is_some() {
            report.conflicts.add(&path, "");
        }
        if let Some(why) = unsupported(stats) {
            report.skipped.add(&path, why);
        } else if stats.iter().flatten().any(|stat| stat.is_directory()) {
            let is_gone = |was: Record| {
                stats[Side::Cluster].is_none()
                    || stats[Side::Local].is_none_or(|is| is.id != was.copy.id)
            };
            match self.sides.base.get(&path)?.is_some_and(is_gone) {
                true => found.vanished.push(path),
                false => found.directories.push(path),
            }
        } else if self.sides.suspects.covers(&path)
            || !self.sides.base.get(&path)?.is_some_and(|record| record.matches(stats))
        {
            match &self.backlog {
                // That is neither a removal nor a rename, and a look at it could read both files.
                Some(backlog) if stats.iter().all(Option::is_some) => {
                    backlog.lock().add(&path, largest(stats));
                }
                _ => {
                    found.bytes += largest(stats);
                    found.files.push(path);
                }
            }
        }
        Ok(())
    }
}
