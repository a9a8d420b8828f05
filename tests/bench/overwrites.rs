//! Overwrites single pages of existing files with a sync each, as a database does.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;

use anyhow::Result;
use ministry_tests::tree;

use crate::figures::Side;
use crate::sizes::{MIB, PAGE};
use crate::timing::shuffled;
use crate::work::Work;

const CALLERS: usize = 8;

pub fn by_one(work: &mut Work<'_>) -> Result<()> {
    let files = filled(work, 1)?;
    work.line("overwrite 4 KiB, fsync", "call", overwrite(work, &files, 1, File::sync_all)?);
    work.line("overwrite 4 KiB, fdatasync", "call", overwrite(work, &files, 1, File::sync_data)?);
    Ok(())
}

/// Measures eight callers on one file, and with separate files.
pub fn by_eight(work: &mut Work<'_>) -> Result<()> {
    let files = filled(work, CALLERS)?;
    let side = |files| overwrite(work, files, CALLERS, File::sync_all);
    work.line("overwrite 4 KiB, fsync, 8 on a file", "call", side(&files[..1])?);
    work.line("overwrite 4 KiB, fsync, 8 files", "call", side(&files)?);
    Ok(())
}

/// Creates files and syncs them.
fn filled(work: &Work<'_>, count: usize) -> Result<Vec<File>> {
    let content = tree::bytes(9, MIB);
    let fill = |number: usize| {
        let mut file = File::create_new(work.here.join(number.to_string()))?;
        (0..work.sizes.overwritten_mib).try_for_each(|_| file.write_all(&content))?;
        file.sync_all()?;
        Ok(file)
    };
    (0..count).map(fill).collect()
}

fn overwrite(
    work: &Work<'_>,
    files: &[File],
    callers: usize,
    sync: fn(&File) -> io::Result<()>,
) -> Result<Side> {
    let pages = shuffled(work.sizes.overwritten_mib * MIB / PAGE);
    work.limit.at_once(&mut vec![pages.len() / callers; callers], |caller, at| {
        let file = &files[caller % files.len()];
        file.write_all_at(&[b'o'; PAGE], (pages[at * callers + caller] * PAGE) as u64)?;
        Ok(sync(file)?)
    })
}
