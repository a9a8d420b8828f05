//! The files in which a mirror or a stash keeps its state.

use std::io;
use std::path::Path;

use bytes::Bytes;

use crate::entry::{BLOCK_BYTES, parent};
use crate::error::{Locate, Result, is_absent};
use crate::index::{Index, Keys};
use crate::trees::{File, New, Open, Tree};

pub async fn ensure_directory(tree: &dyn Tree, path: &Path) -> Result<()> {
    match tree.create(path, New::Directory).await {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
        other => other.at(tree.name(), path),
    }
}

/// Removes the files of a directory.
pub async fn empty_directory(tree: &dyn Tree, directory: &Path) -> Result<()> {
    let mut names = tree.list(directory).await.at(tree.name(), directory)?;
    while let Some(path) = names.pop().map(|name| directory.join(name)) {
        tree.remove(&path).await.at(tree.name(), &path)?;
    }
    Ok(())
}

pub async fn open_or_create(tree: &dyn Tree, path: &str) -> io::Result<Box<dyn File>> {
    match tree.open(path.as_ref(), Open::Create).await {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            tree.open(path.as_ref(), Open::Write).await
        }
        other => other,
    }
}

pub async fn recreate(tree: &dyn Tree, path: &str) -> io::Result<Box<dyn File>> {
    match tree.remove(path.as_ref()).await {
        Err(error) if !is_absent(&error) => Err(error),
        _ => tree.open(path.as_ref(), Open::Create).await,
    }
}

/// Returns the content of a small file, or `None` if there is none.
pub async fn read(tree: &dyn Tree, path: &str) -> io::Result<Option<Bytes>> {
    let file = match tree.open(path.as_ref(), Open::Read).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    file.read(0..file.stat().await?.size.min(BLOCK_BYTES)).await.map(Some)
}

/// Replaces a small file, so that a crash leaves the old content or the new one.
pub async fn replace(tree: &dyn Tree, path: &str, content: Vec<u8>) -> io::Result<()> {
    let new = format!("{path}.new");
    let file = recreate(tree, &new).await?;
    file.write(0, content.into()).await?;
    file.flush().await?;
    tree.sync(&[new.clone().into()]).await?;
    tree.rename(new.as_ref(), path.as_ref()).await?;
    tree.sync(&[parent(path.as_ref()).into()]).await
}

/// The copy of an index that a tree stores.
pub struct StoredIndex<'a> {
    tree: &'a dyn Tree,
    path: &'static str,
    file: Box<dyn File>,
    bytes: u64,
    /// Whether it had no other damage than an incomplete end.
    pub was_sound: bool,
}

impl<'a> StoredIndex<'a> {
    /// Reads the index in `file`, which is open at `path`.
    pub async fn load(
        tree: &'a dyn Tree,
        path: &'static str,
        file: Box<dyn File>,
        keys: Keys,
    ) -> Result<(StoredIndex<'a>, Index)> {
        let (name, at, mut index) = (tree.name(), path.as_ref(), Index::new(keys)?);
        let size = file.stat().await.at(name, at)?.size;
        while index.end() < size {
            let part = index.end()..size.min(index.end() + BLOCK_BYTES);
            index.append(&file.read(part).await.at(name, at)?)?;
        }
        let was_sound = index.replay().await?;
        Ok((StoredIndex { tree, path, file, bytes: size, was_sound }, index))
    }

    /// Removes what a newly loaded or empty index lacks.
    pub async fn trim(&mut self, index: &Index) -> Result<()> {
        if std::mem::replace(&mut self.bytes, index.end()) > index.end() {
            self.file.resize(self.bytes).await.at(self.tree.name(), self.path.as_ref())?;
        }
        Ok(())
    }

    pub fn has_all_of(&self, index: &Index) -> bool {
        self.bytes == index.end()
    }

    /// Writes the new records. The caller must sync the file.
    pub async fn store(&mut self, index: &mut Index) -> Result<()> {
        let (tree, name, path) = (self.tree, self.tree.name(), Path::new(self.path));
        let new = index.compact().await?.then(|| format!("{}.new", self.path));
        if let Some(new) = &new {
            (self.file, self.bytes) = (recreate(tree, new).await.at(name, path)?, 0);
        }
        while self.bytes < index.end() {
            let end = index.end().min(self.bytes + BLOCK_BYTES);
            let part = index.read(self.bytes..end)?;
            self.file.write(self.bytes, part.into()).await.at(name, path)?;
            self.bytes = end;
        }
        if let Some(new) = &new {
            tree.sync(&[new.into()]).await.at(name, path)?;
            tree.rename(new.as_ref(), path).await.at(name, path)?;
            tree.sync(&[parent(path).into()]).await.at(name, path)?;
        }
        Ok(())
    }
}
