//! How many queries the first look at many files takes, and that a prefetch neither disturbs writers nor shows old state.

use bytes::Bytes;
use ministry_client::{Caching, Client, NewObject, OpenFlags};
use ministry_types::limits::{LEASED_INODES_MAX, SETTLE_INTERVAL};
use ministry_types::{FsError, InodeId, MinistryId};

use super::programs::{RECOVERS, Signal, kill, mkdir, recover, start_with, until_working};
use crate::clients::me;
use crate::counters::Counters;
use crate::run::Run;
use crate::trace;

const MANY: u64 = 300;
const FEW: u64 = 6;
const DIRECTORIES: u64 = 12;
/// Too large for an inline file.
const LARGE: u64 = 64 << 10;
const PREFETCHED: &str = "ministry_minister_prefetched_inodes_total";

struct Clients {
    writer: Client,
    reader: Client,
    counters: Counters,
}

pub fn play(run: &mut Run) -> bool {
    // The counts hold for a minister that evicts no lease.
    run.world.few_leases = LEASED_INODES_MAX;
    if !run.come_up() {
        return false;
    }
    let signals: [Signal; 3] = Default::default();
    let [is_warm, has_failed_over, ends] = signals.clone();
    let ((sender, reader), counters) = (tokio::sync::oneshot::channel(), run.counters.clone());
    start_with(run, "reader", Caching::Read, |client| async move {
        drop(sender.send(client.clone()));
        ends.wait().await;
        Ok(client)
    });
    start_with(run, "writer", Caching::Full, |writer| async move {
        let [is_warm, has_failed_over, ends] = signals;
        let clients = Clients { writer, reader: reader.await.expect("it connects"), counters };
        clients.beside_writes().await?;
        let directory = clients.costs().await?;
        clients.change_is_seen(directory, 1).await?;
        is_warm.set();
        has_failed_over.wait().await;
        clients.change_is_seen(directory, 2).await?;
        ends.set();
        Ok(clients.writer)
    });
    let is_sound = run.until("files are prefetched", RECOVERS, |_| is_warm.is_set())
        && kill(run, Some(MinistryId::ROOT));
    has_failed_over.set();
    is_sound && until_working(run, 0) && recover(run)
}

pub fn check(what: &str, found: u64, expected: std::ops::RangeInclusive<u64>) {
    trace::note(format_args!("{what}: {found}"));
    if !expected.contains(&found) {
        trace::breach(format_args!("{what}: {found}, not {expected:?}"));
    }
}

pub fn name(number: u64) -> Vec<u8> {
    number.to_string().into_bytes()
}

impl Clients {
    /// Creates a directory with files, which the reader takes from the writer.
    async fn fill(&self, title: &str, files: u64) -> Result<InodeId, FsError> {
        let directory = mkdir(&self.writer, InodeId::ROOT, title).await?;
        for number in 0..files {
            self.writer.create(&me(), directory, &name(number), NewObject::file(0o644)).await?;
        }
        self.reader.getattr(&me(), directory).await.map(|_| directory)
    }

    async fn list(&self, directory: InodeId) -> Result<Vec<Vec<u8>>, FsError> {
        let listing = self.reader.list(&me(), directory, 0, MANY as usize, false).await?;
        Ok(listing.entries.into_iter().map(|entry| entry.name).collect())
    }

    /// Returns the number of queries.
    async fn look_up(&self, directory: InodeId, names: Vec<Vec<u8>>) -> Result<u64, FsError> {
        let misses = || self.counters.sum("ministry_client_cache_total", "miss");
        let before = misses();
        for name in names {
            self.reader.lookup(&me(), directory, &name).await?;
        }
        Ok(misses() - before)
    }

    /// Returns a directory whose files are cached.
    async fn costs(&self) -> Result<InodeId, FsError> {
        let (unlisted, before) =
            (self.fill("unlisted", MANY).await?, self.counters.sum(PREFETCHED, ""));
        self.look_up(unlisted, (0..3).map(name).collect()).await?;
        let listed = self.fill("listed", MANY).await?;
        let names = self.list(listed).await?;
        check("files prefetched without need", self.counters.sum(PREFETCHED, "") - before, 0..=0);
        check("queries after a listing", self.look_up(listed, names).await?, 1..=3);
        let queries = self.look_up(unlisted, (0..MANY).map(name).collect()).await?;
        check("queries without a listing", queries, 1..=MANY / 12);
        let mut queries = 0;
        for number in 0..DIRECTORIES {
            let directory = self.fill(&format!("walked-{number}"), FEW).await?;
            queries += self.look_up(directory, self.list(directory).await?).await?;
        }
        check("queries of a walk beside its listings", queries, 0..=2);
        Ok(listed)
    }

    /// One file has kept data, and one an unlogged write. Only the others are prefetched.
    async fn beside_writes(&self) -> Result<(), FsError> {
        let (writer, directory) = (&self.writer, self.fill("written", FEW).await?);
        let names = self.list(directory).await?;
        let (written, mut files) = ([(&names[1], LARGE), (&names[2], 1)], Vec::new());
        for (name, bytes) in written {
            let inode = writer.lookup(&me(), directory, name).await?.inode;
            let file = writer.open(&me(), inode, OpenFlags::READ_WRITE).await?;
            for piece in 0..4 {
                writer.write(&file, piece * bytes, vec![1; bytes as usize].into()).await?;
            }
            files.push(file);
        }
        // The minister logs writes an interval after the first one. That must not fall between these and the lookup.
        for file in &files {
            writer.fsync(file, false).await?;
        }
        tokio::time::sleep(2 * SETTLE_INTERVAL).await;
        for file in &files {
            writer.write(file, 0, Bytes::from("x")).await?;
        }
        self.reader.lookup(&me(), directory, &names[0]).await?;
        check(
            "files prefetched beside writes",
            self.counters.sum(PREFETCHED, ""),
            FEW - 3..=FEW - 3,
        );
        let began = trace::tick();
        writer.write(&files[0], 0, Bytes::from("kept")).await?;
        check("milliseconds of the next write", trace::tick() - began, 0..=0);
        for ((name, bytes), file) in written.into_iter().zip(files) {
            let size = self.reader.lookup(&me(), directory, name).await?.size;
            check("size of a written file", size, 4 * bytes..=4 * bytes);
            writer.close(file).await.ok();
        }
        Ok(())
    }

    async fn change_is_seen(&self, directory: InodeId, number: u64) -> Result<(), FsError> {
        let inode = self.writer.lookup(&me(), directory, &name(number)).await?.inode;
        self.writer.link(&me(), inode, InodeId::ROOT, &name(number)).await?;
        let links = self.reader.lookup(&me(), directory, &name(number)).await?.links;
        check("links of a prefetched file", links.into(), 2..=2);
        Ok(())
    }
}
