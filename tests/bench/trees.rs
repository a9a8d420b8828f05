//! A tree of small files.

use std::fs::{self, File};

use anyhow::{Result, ensure};
use ministry_tests::{Program, tree};

use crate::timing::once;
use crate::work::Work;

/// Measures unpacking with `tar`, a sync, `find -ls` through another mount, and the removal.
pub fn unpack(work: &mut Work<'_>) -> Result<()> {
    let files = work.sizes.tree;
    let source = work.inputs.join(format!("tree-{files}"));
    let archive = source.with_extension("tar");
    let tar = |action| Program::new("tar").arg(action).arg(&archive);
    if !archive.exists() {
        tree::make(&source, files, 5);
        tar("-cf").arg(".").dir(&source).ok();
        fs::remove_dir_all(&source)?;
    }
    let unpacked = once(files, || Ok(tar("-xf").dir(&work.here).ok()))?;
    work.line("unpack a tree", "file", unpacked.clone());
    let folder = File::open(&work.here)?;
    // The kernel does not pass `syncfs` on to FUSE.
    rustix::fs::syncfs(&folder)?;
    folder.sync_all()?;
    work.line("unpack a tree, sync", "file", unpacked.until_now());
    drop(folder);
    let walked = once(files, || {
        let listing = Program::new("find").arg("-ls").dir(&work.there).ok();
        let found = listing.matches("/file-").count();
        ensure!(found == files, "{found} of {files} files are found");
        Ok(())
    })?;
    work.line("find -ls by another mount", "file", walked);
    work.line("remove a tree", "file", once(files, || Ok(fs::remove_dir_all(&work.here)?))?);
    Ok(())
}
