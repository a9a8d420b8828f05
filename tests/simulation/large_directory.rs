//! Changes a directory whose names come to the journal in pages, and compares it with a model.
//!
//! A wrong answer is returned as [`FsError::Stale`], because a lost journal can excuse it.

use std::collections::BTreeMap;

use ministry_client::{Client, NewObject, OpenFlags};
use ministry_types::operations::RenameMode;
use ministry_types::{FsError, InodeId};
use rand::RngExt;
use rand::rngs::SmallRng;

use crate::clients::{list_all, me};
use crate::trace;

/// A directory whose names are numbers.
#[derive(Clone)]
pub struct LargeDirectory {
    pub inode: InodeId,
    files: BTreeMap<usize, InodeId>,
}

fn name(number: usize) -> Vec<u8> {
    number.to_string().into_bytes()
}

impl LargeDirectory {
    pub async fn fill(client: &Client, parent: InodeId, count: usize) -> Result<Self, FsError> {
        let inode =
            client.create(&me(), parent, b"large", NewObject::directory(0o755)).await?.inode;
        let mut files = BTreeMap::new();
        for number in 0..count {
            let file = client.create(&me(), inode, &name(number), NewObject::file(0o644)).await?;
            files.insert(number, file.inode);
        }
        Ok(LargeDirectory { inode, files })
    }

    pub async fn look_up(&self, client: &Client, number: usize) -> Result<(), FsError> {
        let found = match client.lookup(&me(), self.inode, &name(number)).await {
            Err(FsError::NotFound) => None,
            found => Some(found?.inode),
        };
        self.verdict(
            &format!("name {number}, {found:?},"),
            found.as_ref() == self.files.get(&number),
        )
    }

    pub async fn compare(&self, client: &Client) -> Result<(), FsError> {
        let listed = list_all(client, self.inode).await?.into_iter();
        let listed: BTreeMap<_, _> = listed.map(|entry| (entry.name, entry.inode)).collect();
        self.verdict(
            "the listing",
            listed == self.files.iter().map(|(at, file)| (name(*at), *file)).collect(),
        )
    }

    fn verdict(&self, what: &str, is_right: bool) -> Result<(), FsError> {
        if is_right {
            return Ok(());
        }
        trace::note(format_args!("{what} of directory {} differs from its model", self.inode));
        Err(FsError::Stale)
    }

    /// Renames a file after the lookups that a kernel makes.
    pub async fn rename(&mut self, client: &Client, from: usize, to: usize) -> Result<(), FsError> {
        self.look_up(client, from).await?;
        self.look_up(client, to).await?;
        let (old, new) = (name(from), name(to));
        client.rename(&me(), (self.inode, &old), (self.inode, &new), RenameMode::Replace).await?;
        let file = self.files.remove(&from).ok_or(FsError::Stale)?;
        self.files.insert(to, file);
        Ok(())
    }

    pub async fn unlink(&mut self, client: &Client, number: usize) -> Result<(), FsError> {
        self.files.remove(&number);
        client.unlink(&me(), self.inode, &name(number)).await
    }

    /// Makes random changes.
    pub async fn churn(
        &mut self,
        client: &Client,
        count: usize,
        rng: &mut SmallRng,
    ) -> Result<(), FsError> {
        for _ in 0..count {
            let [one, other] = [(); 2].map(|()| rng.random_range(0..2 * self.files.len()));
            if !self.files.contains_key(&one) {
                let flags = OpenFlags::READ_WRITE;
                let (file, _open) = client.create_unnamed(&me(), self.inode, 0o644, flags).await?;
                client.link(&me(), file.inode, self.inode, &name(one)).await?;
                self.files.insert(one, file.inode);
            } else if rng.random() {
                self.rename(client, one, other).await?;
            } else {
                self.unlink(client, one).await?;
            }
            self.look_up(client, one).await?;
        }
        Ok(())
    }
}
