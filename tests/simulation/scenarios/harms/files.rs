//! The files of a case, and what they and their snapshots must contain.

use ministry_client::{Client, OpenFlags, Snapshot};
use ministry_types::operations::SetAttributes;
use ministry_types::{FsError, ObjectId};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use crate::clients::me;
use crate::right_copies::RightCopies;
use crate::scenarios::bad_node::harm::Harm;

/// Two blocks and a part of a third.
pub const SIZE: usize = 10_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Untouched,
    /// Its first block is overwritten.
    Touched,
    Overwritten,
    /// It is opened with `O_TRUNC`, and gets as many bytes as before.
    Rewritten,
    /// The same with fewer bytes.
    Shortened,
    Appended,
    /// It was empty, and gets its first bytes.
    Filled,
    /// The same, but only after the scrub.
    FilledLater,
}

#[derive(Debug, Clone)]
pub struct File {
    /// Says what happens to it.
    pub name: String,
    pub object: ObjectId,
    pub last_change: Change,
    pub harm: Option<Harm>,
    pub has_snapshots: bool,
    pub bytes: Vec<u8>,
    pub snapshots: Vec<(Snapshot, Vec<u8>)>,
}

impl File {
    pub fn name_in(&self, snapshot: &Snapshot) -> String {
        format!("{} in snapshot {}", self.name, snapshot.id)
    }

    /// Makes a change, and syncs it.
    pub async fn change(
        &mut self,
        client: &Client,
        change: Change,
        copies: &RightCopies,
        seed: u64,
    ) -> Result<(), FsError> {
        let inode = self.object.inode;
        let (offset, length) = match change {
            Change::Untouched | Change::FilledLater => return Ok(()),
            Change::Touched => (0, 4096),
            Change::Overwritten | Change::Rewritten | Change::Filled => (0, SIZE),
            Change::Shortened => (0, SIZE / 2),
            Change::Appended => (self.bytes.len(), SIZE / 2),
        };
        copies.withdraw(inode, &self.name);
        let handle = client.open(&me(), inode, OpenFlags::READ_WRITE).await?;
        if matches!(change, Change::Rewritten | Change::Shortened) {
            let empty = SetAttributes { size: Some(0), ..Default::default() };
            client.setattr(&me(), inode, empty).await?;
            self.bytes.clear();
        }
        self.bytes.resize(self.bytes.len().max(offset + length), 0);
        let data = &mut self.bytes[offset..offset + length];
        SmallRng::seed_from_u64(seed ^ inode.0).fill_bytes(data);
        client.write(&handle, offset as u64, data.to_vec().into()).await?;
        client.fsync(&handle, false).await?;
        copies.promise(self.object, &self.name, &self.bytes);
        Ok(())
    }

    /// Reads it, also in its snapshots. Returns the name of each version, and whether its bytes are right.
    pub async fn read(&self, client: &Client) -> Vec<(String, Result<bool, FsError>)> {
        let inode = self.object.inode;
        let live = async {
            let handle = client.open(&me(), inode, OpenFlags::READ).await?;
            Ok(client.read(&handle, 0, 2 * SIZE).await? == self.bytes)
        };
        let mut results = vec![(self.name.clone(), live.await)];
        for (snapshot, bytes) in &self.snapshots {
            let old = async {
                let view = client.view_of(snapshot.clone());
                let file = view.open(&me(), inode, OpenFlags::READ).await?;
                Ok(file.read(0, 2 * SIZE).await? == *bytes)
            };
            results.push((self.name_in(snapshot), old.await));
        }
        results
    }
}
