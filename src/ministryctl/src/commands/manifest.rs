//! `manifest`: describes a tree in a file, and compares such files.

use std::fs::File;
use std::io::{self, Seek};
use std::path::Path;

use anyhow::{Context, anyhow};
use ministry_mirror::manifest::{self, Difference, Manifest};
use ministry_mirror::{Tally, Tree};
use ministry_report::text::{bytes, counted};
use ministry_types::text::PathText;
use tempfile::NamedTempFile;

use super::trees::{Trees, attend, interrupted, require_all, show, summarize};
use super::{print, print_text};
use crate::cli::Global;
use crate::cli::mirror::ManifestCommand;
use crate::failure::Failure;

/// `manifest`.
pub async fn run(global: &Global, command: &ManifestCommand) -> Result<(), Failure> {
    let mut trees = Trees::new(global);
    let result = dispatch(global, command, &mut trees).await;
    trees.close().await;
    result
}

async fn dispatch(
    global: &Global,
    command: &ManifestCommand,
    trees: &mut Trees<'_>,
) -> Result<(), Failure> {
    let (mut differences, mut printed) = (0, Ok(()));
    let mut report = |difference: Difference<'_>| {
        differences += 1;
        if printed.is_ok() {
            printed = show(global, difference);
        }
    };
    let (entries, omitted) = match command {
        ManifestCommand::Create { tree, output, previous } => {
            let previous = previous.as_deref().map(Manifest::open).transpose()?;
            let tree = trees.source(&tree.tree, tree.identity.as_deref()).await?;
            return create(global, &*tree, previous.as_ref(), output).await;
        }
        ManifestCommand::Diff { old, new } => {
            let (old, new) = (Manifest::open(old)?, Manifest::open(new)?);
            manifest::diff(&old, &new, &mut report)?;
            (new.entries, old.omitted.max(new.omitted))
        }
        ManifestCommand::Verify { manifest, tree } => {
            let (manifest, tally) = (Manifest::open(manifest)?, Tally::default());
            let tree = trees.source(&tree.tree, tree.identity.as_deref()).await?;
            let work = manifest::verify(&manifest, &*tree, &tally, &mut report);
            attend(&tally, Box::pin(work)).await?.ok_or_else(interrupted)?;
            require_all(summarize(&tally.take()).failed, " of the comparison")?;
            (manifest.entries, manifest.omitted)
        }
    };
    printed?;
    require_all(omitted, " of a manifest, so the comparison is not complete")?;
    match differences {
        0 if global.json => Ok(()),
        0 => print_text(&format!("no difference in {}\n", counted(entries, "entry", "entries"))),
        _ => Err(anyhow!(counted(differences, "path differs", "paths differ")).into()),
    }
}

async fn create(
    global: &Global,
    tree: &dyn Tree,
    previous: Option<&Manifest>,
    output: &Path,
) -> Result<(), Failure> {
    let failed = || format!("cannot write {}", output.text());
    if output.symlink_metadata().is_ok_and(|found| !found.is_file()) {
        return Err(anyhow!("{}: it is not a regular file", failed()).into());
    }
    let absolute = std::path::absolute(output)?;
    let folder = absolute.parent().unwrap_or(&absolute);
    // Without a name, it neither appears in the tree nor outlasts a kill.
    let (mut draft, tally) =
        (tempfile::tempfile_in(folder).with_context(failed)?, Tally::default());
    let work = manifest::create(tree, previous, &mut draft, &tally);
    attend(&tally, Box::pin(work)).await?.ok_or_else(interrupted)?;
    publish(draft, folder, output).with_context(failed)?;
    let out = summarize(&tally.take());
    print(global, &out, |out| {
        format!("{}; read {}\n", counted(out.entries, "entry", "entries"), bytes(out.read_bytes))
    })?;
    require_all(out.failed, " of the manifest")
}

fn publish(mut draft: File, folder: &Path, output: &Path) -> io::Result<()> {
    let mut named = NamedTempFile::new_in(folder)?;
    draft.rewind()?;
    io::copy(&mut draft, named.as_file_mut())?;
    named.as_file().sync_all()?;
    named.persist(output)?;
    File::open(folder)?.sync_all()
}
