//! A private local copy of one file of a cluster, for programs that need a path. It is published as a stash pushes a file.

use std::io;
use std::path::{Path, PathBuf};

use ministry_types::FileKind;
use ministry_types::limits::NAME_BYTES_MAX;
use ministry_types::text::PathText;
use tempfile::TempDir;

use crate::copy::content::ATTEMPTS;
use crate::copy::draft::{Hashed, Transfer};
use crate::entry::{Stat, as_bytes, as_path, top};
use crate::error::{Error, Locate, Result};
use crate::index::scratch_folder;
use crate::tally::Tally;
use crate::trees::{LocalTree, Tree};

/// The copy, in a folder of its own. Both are removed when this is dropped.
#[derive(Debug)]
pub struct Checkout {
    folder: TempDir,
    local: LocalTree,
    name: PathBuf,
    /// `None`: the file did not exist.
    original: Option<Hashed>,
}

async fn regular(tree: &dyn Tree, name: &Path) -> Result<Option<Stat>> {
    match tree.stat(name).await? {
        Some(other) if other.kind != FileKind::Regular => {
            Err(io::Error::other(format!("it is a {}, and no regular file", other.kind)))
                .at(tree.name(), name)
        }
        found => Ok(found),
    }
}

/// Fails if a file is only a part of a database, or if a program would go on with the old one.
async fn ensure_at_rest(tree: &dyn Tree, name: &Path) -> Result<()> {
    let refuse = |why: &str| Err(io::Error::other(why)).at(tree.name(), name);
    for ending in ["-wal", "-journal"] {
        let journal = [as_bytes(name), ending.as_bytes()].concat();
        if journal.len() <= NAME_BYTES_MAX
            && tree.stat(as_path(&journal)).await?.is_some_and(|found| found.size > 0)
        {
            return refuse(&format!(
                "a part of this database is in its {ending} file: open and close it with its program first"
            ));
        }
    }
    match tree.is_in_use(name).await.at(tree.name(), name)? {
        true => refuse("a program has locked it or is writing to it"),
        false => Ok(()),
    }
}

impl Checkout {
    /// Copies one version of the file with this name at the top of a tree. If there is none, the copy is missing too.
    pub async fn begin(cluster: &dyn Tree, name: &Path, tally: &Tally) -> Result<Checkout> {
        let failed = |error| {
            Error::File(
                format!("cannot make a copy in {} (set TMPDIR)", scratch_folder().text()),
                error,
            )
        };
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o700);
        let folder = tempfile::Builder::new()
            .prefix("ministry-edit-")
            .permissions(private)
            .tempdir_in(scratch_folder())
            .map_err(failed)?;
        let local = LocalTree::new(folder.path()).map_err(failed)?;
        ensure_at_rest(cluster, name).await?;
        cluster.ensure_replaceable(name).await?;
        for _ in 0..ATTEMPTS {
            let mut original = None;
            if let Some(seen) = regular(cluster, name).await? {
                let (mode, temporary) = (Checkout::local_mode(seen), name.to_owned());
                let transfer = Transfer {
                    from: cluster,
                    to: &local,
                    origin: name,
                    path: name,
                    seen,
                    old: None,
                    model: None,
                    mode,
                    temporary,
                    tally,
                };
                match transfer.run().await {
                    Err(Error::Changed(_)) => continue,
                    draft => original = Some(draft?.original),
                }
            }
            return Ok(Checkout { folder, local, name: name.to_owned(), original });
        }
        Err(Error::Changed(name.to_owned()))
    }

    fn local_mode(original: Stat) -> u32 {
        original.mode & 0o777 | 0o600
    }

    /// Returns the path of the copy.
    pub fn path(&self) -> PathBuf {
        self.folder.path().join(&self.name)
    }

    /// Returns whether the content of the copy differs from the original. Fails if the copy was removed.
    pub async fn has_changed(&self, tally: &Tally) -> Result<bool> {
        ensure_at_rest(&self.local, &self.name).await?;
        let Some(original) = &self.original else {
            return Ok(regular(&self.local, &self.name).await?.is_some());
        };
        let seen = self.stat().await?;
        Ok(seen.size != original.stat.size
            || !Hashed::read(&self.local, &self.name, seen, tally).await?.has_content_of(original))
    }

    async fn stat(&self) -> Result<Stat> {
        let found = regular(&self.local, &self.name).await?;
        found.ok_or_else(|| Error::Gone(self.path().text()))
    }

    /// Replaces the original by the copy, durably. Returns `false` if somebody else has changed the file meanwhile.
    pub async fn publish(&self, cluster: &dyn Tree, tally: &Tally) -> Result<bool> {
        let (path, old, seen) = (&*self.name, self.original.as_ref(), self.stat().await?);
        let expected = old.map(|old| old.stat);
        if cluster.stat(path).await? != expected {
            return Ok(false);
        }
        ensure_at_rest(cluster, path).await?;
        let mode = expected.unwrap_or(seen).mode & 0o777;
        let temporary =
            format!(".{}", self.folder.path().file_name().unwrap_or_default().display()).into();
        let push = async {
            let draft = Transfer {
                from: &self.local,
                to: cluster,
                origin: path,
                path,
                seen,
                old,
                model: None,
                mode,
                temporary,
                tally,
            }
            .run()
            .await?;
            cluster.sync(&[]).await.at(cluster.name(), top())?;
            draft.publish(cluster, path, expected).await
        };
        match push.await {
            Err(Error::Changed(_)) if cluster.stat(path).await? != expected => Ok(false),
            Err(error) => Err(error),
            Ok(()) => cluster.sync(&[]).await.at(cluster.name(), top()).map(|()| true),
        }
    }

    /// Returns whether its folder has, or may have, any other name. Editors save further files and recovery data there.
    pub async fn has_company(&self) -> bool {
        let names = self.local.list(top()).await;
        names.map_or(self.folder.path().exists(), |names| names.iter().any(|of| of != self.name))
    }

    /// Leaves the copy on the disk, and returns its path.
    pub async fn keep(self) -> PathBuf {
        let _nothing_better_to_do = self.local.sync(&[self.name.clone(), top().into()]).await;
        self.folder.keep().join(self.name)
    }
}
