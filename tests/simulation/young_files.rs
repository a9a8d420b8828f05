//! Files that are written like the rollback journal of a database, so that they become young files.

use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Client, FileHandle, OpenFlags};
use ministry_types::limits::{YOUNG_AGE_MAX, YOUNG_FILE_BYTES_MAX};
use ministry_types::{FsError, InodeId};
use rand::RngExt;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use crate::clients::me;
use crate::trace;

/// Bytes of a write. Two are too large for an ordinary inline file.
pub const RECORD: usize = 3_000;

/// An open file and what it must contain.
pub struct Journal {
    pub handle: FileHandle,
    content: Vec<u8>,
}

impl Journal {
    /// Creates a file of two records, without a sync.
    pub async fn create(client: &Client, parent: InodeId, name: &str) -> Result<Journal, FsError> {
        let (name, flags) = (name.as_bytes(), OpenFlags::READ_WRITE);
        let (_, handle) = client.create_and_open(&me(), parent, name, 0o644, flags, true).await?;
        let mut journal = Journal { handle, content: Vec::new() };
        journal.write(client, 0, RECORD).await?;
        journal.write(client, RECORD, RECORD).await?;
        Ok(journal)
    }

    /// Changes each of these bytes.
    pub async fn write(
        &mut self,
        client: &Client,
        offset: usize,
        length: usize,
    ) -> Result<(), FsError> {
        self.content.resize(self.content.len().max(offset + length), 0);
        let part = &mut self.content[offset..offset + length];
        part.iter_mut().for_each(|byte| *byte = *byte % 251 + 1);
        client.write(&self.handle, offset as u64, Bytes::copy_from_slice(part)).await.map(drop)
    }

    /// Compares the content, and returns whether the file is inline.
    pub async fn check(&self, reader: &Client) -> Result<bool, FsError> {
        let inode = self.handle.inode();
        let handle = reader.open(&me(), inode, OpenFlags::READ).await?;
        if reader.read(&handle, 0, self.content.len() + 1).await? != self.content {
            trace::breach(format_args!("the young file {inode} has a wrong content"));
        }
        Ok(!reader.getattr(&me(), inode).await?.layout.is_chunked())
    }
}

/// Creates, syncs and removes a file. The next ones of the directory are young.
pub async fn transaction(client: &Client, parent: InodeId) -> Result<(), FsError> {
    let mut journal = Journal::create(client, parent, "journal").await?;
    client.fsync(&journal.handle, true).await?;
    journal.write(client, 0, 12).await?;
    client.fsync(&journal.handle, true).await?;
    drop(journal);
    client.unlink(&me(), parent, b"journal").await
}

/// Writes a young file, at times beyond its limits of size and age. Another client reads what is synced.
pub async fn round(
    (reader, client): (&Client, &Client),
    parent: InodeId,
    rng: &mut SmallRng,
) -> Result<(), FsError> {
    transaction(client, parent).await?;
    let mut journal = Journal::create(client, parent, "young").await?;
    if rng.random_ratio(1, 3) {
        client.fsync(&journal.handle, true).await?;
        sleep(YOUNG_AGE_MAX - Duration::from_millis(rng.random_range(0..100))).await;
    }
    for _ in 0..4 {
        journal.write(client, rng.random_range(0..YOUNG_FILE_BYTES_MAX), RECORD).await?;
        client.fsync(&journal.handle, true).await?;
        reader.lookup(&me(), parent, b"young").await?;
        journal.check(reader).await?;
    }
    Ok(())
}
