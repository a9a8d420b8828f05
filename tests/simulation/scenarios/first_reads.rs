//! A client walks and reads a tree that another one has just written.

use std::time::Duration;

use ministry_client::{Caching, Client, OpenFlags};
use ministry_types::limits::LEASED_INODES_MAX;
use ministry_types::operations::{SetAttributes, SetTime};
use ministry_types::{Attributes, FileKind, FsError, InodeId, Timestamp};
use tokio::time::sleep;

use super::prefetch::{check, name};
use super::programs::{Signal, mkdir, start_with, until_working};
use crate::clients::me;
use crate::counters::Counters;
use crate::run::Run;

const DIRECTORIES: u64 = 30;
const FILES: u64 = 8;
const SHUFFLED: u64 = 600;
const SECOND: Duration = Duration::from_secs(1);

struct Clients {
    writer: Client,
    reader: Client,
    counters: Counters,
}

pub fn play(run: &mut Run) -> bool {
    run.world.few_leases = LEASED_INODES_MAX;
    if !run.come_up() {
        return false;
    }
    let ((sender, reader), counters, ends) =
        (tokio::sync::oneshot::channel(), run.counters.clone(), Signal::default());
    let ended = ends.clone();
    start_with(run, "reader", Caching::Read, |client| async move {
        drop(sender.send(client.clone()));
        ended.wait().await;
        Ok(client)
    });
    start_with(run, "writer", Caching::Full, |writer| async move {
        let clients = Clients { writer, reader: reader.await.expect("it connects"), counters };
        clients.walk_and_read().await?;
        clients.walk_beside_a_writer().await?;
        clients.shuffle().await?;
        ends.set();
        Ok(clients.writer)
    });
    until_working(run, 0)
}

impl Clients {
    fn misses(&self) -> u64 {
        self.counters.sum("ministry_client_cache_total", "miss")
    }

    /// Returns the top directory and the files. Each has its number as its content.
    async fn tree(
        &self,
        title: &str,
        directories: u64,
        each: u64,
    ) -> Result<(InodeId, Vec<InodeId>), FsError> {
        let (writer, top, mut files) =
            (&self.writer, mkdir(&self.writer, InodeId::ROOT, title).await?, Vec::new());
        for number in 0..directories {
            let directory = mkdir(writer, top, &number.to_string()).await?;
            for number in 0..each {
                let (of, file) = writer
                    .create_and_open(
                        &me(),
                        directory,
                        &name(number),
                        0o644,
                        OpenFlags::READ_WRITE,
                        true,
                    )
                    .await?;
                writer.write(&file, 0, name(of.inode.0).into()).await?;
                writer.close(file).await.ok();
                files.push(of.inode);
            }
        }
        Ok((top, files))
    }

    /// Returns the files of the first directories.
    async fn walk(&self, top: InodeId, directories: u64) -> Result<Vec<Attributes>, FsError> {
        let mut files = Vec::new();
        for directory in self.children(top, directories).await? {
            files.extend(self.children(directory.inode, FILES).await?);
        }
        assert!(files.iter().all(|of| of.kind == FileKind::Regular));
        Ok(files)
    }

    async fn children(&self, directory: InodeId, count: u64) -> Result<Vec<Attributes>, FsError> {
        let mut found = Vec::new();
        for entry in self
            .reader
            .list(&me(), directory, 0, 1_000, false)
            .await?
            .entries
            .into_iter()
            .take(count as usize)
        {
            found.push(self.reader.lookup(&me(), directory, &entry.name).await?);
        }
        Ok(found)
    }

    /// Returns the access time afterwards.
    async fn read(&self, inode: InodeId) -> Result<Timestamp, FsError> {
        let file = self.reader.open(&me(), inode, OpenFlags::READ).await?;
        assert_eq!(self.reader.read(&file, 0, 100).await?, name(inode.0));
        self.reader.close(file).await.ok();
        Ok(self.reader.getattr(&me(), inode).await?.atime)
    }

    async fn walk_and_read(&self) -> Result<(), FsError> {
        let (top, _) = self.tree("read", DIRECTORIES, FILES).await?;
        self.children(top, DIRECTORIES).await?;
        // A cached listing makes the reader ask for the minister's clock.
        self.walk(self.tree("clock", 8, 1).await?.0, 8).await?;
        sleep(SECOND).await;
        let before = self.misses();
        let files = self.walk(top, DIRECTORIES).await?;
        check("queries of a walk", self.misses() - before, 1..=DIRECTORIES / 3);
        let (before, mut times) = (self.misses(), Vec::new());
        for file in &files {
            times.push(self.read(file.inode).await?);
        }
        check("queries of the first reads", self.misses() - before, 1..=DIRECTORIES + 5);
        // Its read is not reported yet.
        let set =
            SetAttributes { atime: Some(SetTime::At(Timestamp(5))), ..SetAttributes::default() };
        *times.last_mut().unwrap() =
            self.writer.setattr(&me(), files.last().unwrap().inode, set).await?.atime;
        sleep(SECOND).await;
        for (file, time) in files.iter().zip(times).rev().step_by(7) {
            assert_ne!(time, file.atime);
            for client in [&self.reader, &self.writer] {
                assert_eq!(client.getattr(&me(), file.inode).await?.atime, time);
            }
        }
        Ok(())
    }

    /// The directories ahead of the walk are the writer's, which changes their files all the time.
    async fn walk_beside_a_writer(&self) -> Result<(), FsError> {
        let (top, files) = self.tree("written", 12, 1).await?;
        self.walk(top, 6).await?;
        for file in &files {
            self.writer
                .setattr(&me(), *file, SetAttributes { size: Some(1), ..SetAttributes::default() })
                .await?;
            check(
                "size of a file ahead of a walk",
                self.reader.getattr(&me(), *file).await?.size,
                1..=1,
            );
        }
        Ok(())
    }

    /// The cache has room for the names, and for a part of the files.
    async fn shuffle(&self) -> Result<(), FsError> {
        let directories = self.children(self.tree("shuffled", 4, SHUFFLED / 4).await?.0, 4).await?;
        self.reader.set_cache_size(80 << 10);
        let prefetched = || self.counters.sum("ministry_minister_prefetched_inodes_total", "");
        let before = prefetched();
        for number in (0..SHUFFLED).map(|turn| turn * 211 % SHUFFLED) {
            self.reader
                .lookup(&me(), directories[number as usize % 4].inode, &name(number / 4))
                .await?;
        }
        check("files prefetched in a shuffle", prefetched() - before, 0..=2 * SHUFFLED);
        Ok(())
    }
}
