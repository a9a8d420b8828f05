//! Large directories, which one mount fills and another reads.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};

use crate::figures::{Side, median};
use crate::names::{create, stat};
use crate::timing::{Limit, once, shuffled};
use crate::work::Work;

/// A listing takes only milliseconds, so the median of so many counts.
const LISTINGS: usize = 3;

fn path(folder: &Path, number: usize) -> PathBuf {
    folder.join(format!("file-{number}"))
}

/// Measures the creates, listings and `stat` by the other mount, and changes of names that it has seen.
pub fn large(work: &mut Work<'_>) -> Result<()> {
    let (count, limit) = (work.sizes.listed, work.limit);
    work.line("create 10,000 in a directory, fsync", "file", fill(work, count)?);
    let listings: Result<Vec<_>> = (0..LISTINGS).map(|_| list(work, count, false)).collect();
    work.line("list 10,000, other mount", "entry", median(listings?));
    let side = list(work, count, true)?;
    work.line("list 10,000 with attributes", "entry", side);

    work.remount_there()?;
    let (order, part) = (shuffled(count), count / 5);
    let look = |at: usize| stat(path(&work.there, order[at]));
    work.line("first stat, other mount", "file", Limit::NONE.each(2 * part, look)?);
    // The kernel's timeouts can be shorter than a pass over many names.
    for (name, names) in
        [("stat again, 4,000 names", 2 * part), ("stat again, 500 names", part / 4)]
    {
        work.line(name, "file", limit.each(3 * work.sizes.calls, |at| look(at % names))?);
    }
    let old = |at: usize| path(&work.here, order[at]);
    let rename = |at| Ok(fs::rename(old(at), path(&work.here, count + at))?);
    work.line("rename after the other's stat", "file", limit.each(part, rename)?);
    (part..2 * part).try_for_each(look)?;
    let unlink = |at| Ok(fs::remove_file(old(part + at))?);
    work.line("unlink after the other's stat", "file", limit.each(part, unlink)?);
    Ok(())
}

/// Measures listings of ten times as many names.
pub fn huge(work: &mut Work<'_>) -> Result<()> {
    let count = 10 * work.sizes.listed;
    work.line("create 100,000 in a directory, fsync", "file", fill(work, count)?);
    for (name, attributes) in [("list 100,000", false), ("list 100,000 with attributes", true)] {
        let side = list(work, count, attributes)?;
        work.line(name, "entry", side);
    }
    Ok(())
}

fn fill(work: &Work<'_>, count: usize) -> Result<Side> {
    let side = Limit::NONE.each(count, |at| create(path(&work.here, at)))?;
    File::open(&work.here)?.sync_all()?;
    Ok(side.until_now())
}

/// Lists the folder through a new mount; with `attributes` as `ls -l` does.
fn list(work: &mut Work<'_>, expected: usize, attributes: bool) -> Result<Side> {
    work.remount_there()?;
    once(expected, || {
        let mut count = 0;
        for entry in fs::read_dir(&work.there)? {
            let entry = entry?;
            if attributes {
                entry.metadata()?;
            }
            count += 1;
        }
        ensure!(count == expected, "{count} of {expected} names are listed");
        Ok(())
    })
}
