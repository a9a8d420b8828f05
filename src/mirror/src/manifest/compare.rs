//! Compares a manifest with another one, or with a tree.

use std::collections::BTreeMap;
use std::path::Path;

use super::reader::{Manifest, Reader};
use super::scan::{Found, Scan};
use crate::entry::{Entry, Id};
use crate::error::Result;
use crate::tally::Tally;
use crate::trees::Tree;

/// How one path differs. Inode numbers, `ctime` and holes are not compared, so a copy equals its original.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference<'a> {
    /// The path.
    pub path: &'a Path,
    /// `added`, `removed` or `changed`.
    pub change: &'static str,
    /// What has changed: `kind`, `content`, `mode`, `owner`, `mtime`, `xattrs` or `links`.
    pub fields: &'a [&'static str],
}

type Report<'a> = &'a mut (dyn FnMut(Difference<'_>) + Send);

/// Reports what has changed from `old` to `new`. Blocks.
pub fn diff(old: &Manifest, new: &Manifest, report: Report<'_>) -> Result<()> {
    let (mut comparison, mut new) = (Comparison::new(old, report)?, new.read()?);
    while let Some(entry) = new.next_entry()? {
        comparison.compare(&entry)?;
    }
    comparison.removed_before(None)
}

/// Reads all of a tree, and reports how it differs from a manifest. `tally` gets the paths that cannot be read.
pub async fn verify(
    manifest: &Manifest,
    tree: &dyn Tree,
    tally: &Tally,
    report: Report<'_>,
) -> Result<()> {
    let (mut comparison, mut scan) = (Comparison::new(manifest, report)?, Scan::new(tree, tally));
    tally.with(|summary| summary.expected = manifest.entries);
    while let Some(found) = scan.next().await? {
        match found {
            Found::Entry(entry) => comparison.compare(&entry)?,
            Found::Unreadable(path) => {
                comparison.removed_before(Some(&path))?;
                while comparison.take_if(&|old| old.starts_with(&path))?.is_some() {}
            }
        }
    }
    comparison.removed_before(None)
}

struct Comparison<'a> {
    old: Reader<'a>,
    next: Option<Entry>,
    links: [Links; 2],
    report: Report<'a>,
}

impl<'a> Comparison<'a> {
    fn new(old: &'a Manifest, report: Report<'a>) -> Result<Comparison<'a>> {
        let mut old = old.read()?;
        Ok(Comparison { next: old.next_entry()?, old, links: Default::default(), report })
    }

    fn take_if(&mut self, is_wanted: &dyn Fn(&Path) -> bool) -> Result<Option<Entry>> {
        let Some(old) = self.next.take_if(|old| is_wanted(&old.path)) else { return Ok(None) };
        self.next = self.old.next_entry()?;
        Ok(Some(old))
    }

    fn removed_before(&mut self, path: Option<&Path>) -> Result<()> {
        while let Some(old) = self.take_if(&|old| path.is_none_or(|path| old < path))? {
            (self.report)(Difference { path: &old.path, change: "removed", fields: &[] });
        }
        Ok(())
    }

    fn compare(&mut self, new: &Entry) -> Result<()> {
        let path = &*new.path;
        self.removed_before(Some(path))?;
        let Some(old) = self.take_if(&|old| old == path)? else {
            (self.report)(Difference { path, change: "added", fields: &[] });
            return Ok(());
        };
        let (was, is) = (&old.stat, &new.stat);
        let content = [&old, new].map(|of| (of.stat.size, of.stat.rdev, &of.target, &of.blocks));
        let all = [
            ("kind", was.kind != is.kind),
            ("content", content[0] != content[1]),
            ("mode", was.mode != is.mode),
            ("owner", (was.uid, was.gid) != (is.uid, is.gid)),
            ("mtime", was.mtime != is.mtime),
            ("xattrs", old.xattrs != new.xattrs),
            ("links", self.links[0].first_name(&old) != self.links[1].first_name(new)),
        ];
        let fields = Vec::from_iter(all.iter().filter(|field| field.1).map(|field| field.0));
        if !fields.is_empty() {
            (self.report)(Difference { path, change: "changed", fields: &fields });
        }
        Ok(())
    }
}

/// The hard links among the paths that both sides have.
#[derive(Default)]
struct Links {
    position: u64,
    first: BTreeMap<Id, u64>,
}

impl Links {
    /// Returns the position of the first name of this object.
    fn first_name(&mut self, entry: &Entry) -> u64 {
        self.position += 1;
        match entry.stat.links > 1 && !entry.stat.is_directory() {
            true => *self.first.entry(entry.stat.id).or_insert(self.position),
            false => self.position,
        }
    }
}
