//! Young files: what they save, their limits, and their content after faults.

use std::time::Duration;

use futures::future::try_join_all;
use ministry_client::{Caching, Client, OpenFlags};
use ministry_types::limits::{YOUNG_AGE_MAX, YOUNG_FILE_BYTES_MAX, YOUNG_FILES_MAX};
use ministry_types::{FsError, InodeId, MinistryId};
use tokio::time::sleep;

use super::programs::{RECOVERS, Signal, call, kill, mkdir, recover, start_with, until_working};
use crate::clients::me;
use crate::run::Run;
use crate::trace;
use crate::young_files::{Journal, RECORD, transaction};

/// Time in which a young file expires and is moved out.
const MOVED: Duration = YOUNG_AGE_MAX.saturating_add(Duration::from_secs(1));
/// Several, because a disk that loses power can keep what was not synced.
const GROWING_FILES: u8 = 16;

async fn expect_inline(
    client: &Client,
    files: &[Journal],
    expected: usize,
    when: &str,
) -> Result<(), FsError> {
    let found = try_join_all(files.iter().map(|file| file.check(client))).await?;
    let count = found.into_iter().filter(|is_inline| *is_inline).count();
    if count != expected {
        trace::breach(format_args!("{when}, {count} files are inline instead of {expected}"));
    }
    Ok(())
}

/// Journals do not reach storage, but all files that stay do. All nodes lose power right after the moves.
pub fn limits(run: &mut Run) -> bool {
    if !run.come_up() {
        return false;
    }
    let [are_moved, is_back] = [(); 2].map(|()| Signal::default());
    let (moved, back, counters) = (are_moved.clone(), is_back.clone(), run.counters.clone());
    start_with(run, "database", Caching::Full, |client| async move {
        let own = mkdir(&client, InodeId::ROOT, "own").await?;
        let stored = || counters.sum("ministry_storekeeper_bytes_total", " in");
        for parent in [InodeId::ROOT, own] {
            transaction(&client, parent).await?;
            let before = stored();
            for _ in 0..=YOUNG_FILES_MAX / 2 {
                transaction(&client, parent).await?;
            }
            if before == 0 || stored() > before {
                trace::breach(format_args!("storage had {before} bytes, and has {}", stored()));
            }
        }
        let mut files = Vec::new();
        for number in 0..=YOUNG_FILES_MAX {
            files.push(Journal::create(&client, own, &number.to_string()).await?);
        }
        client.sync_all().await?;
        expect_inline(&client, &files, YOUNG_FILES_MAX, "at first").await?;
        files[0].write(&client, YOUNG_FILE_BYTES_MAX - 1, 1).await?;
        files[1].write(&client, YOUNG_FILE_BYTES_MAX, 1).await?;
        client.fsync(&files[1].handle, true).await?;
        expect_inline(&client, &files[..2], 1, "at the limit of the size").await?;
        files.push(Journal::create(&client, own, "later").await?);
        client.sync_all().await?;
        expect_inline(&client, &files, YOUNG_FILES_MAX - 1, "after a wrong guess").await?;
        sleep(MOVED).await;
        expect_inline(&client, &files, 0, "later").await?;
        moved.set();
        back.wait().await;
        Ok(client)
    });
    let has_failed =
        run.until("the files are moved", RECOVERS, |_| are_moved.is_set()) && kill(run, None);
    is_back.set();
    let read = |client: Client| async move {
        let own = client.lookup(&me(), InodeId::ROOT, b"own").await?.inode;
        for name in (0..YOUNG_FILES_MAX).map(|number| number.to_string()) {
            if !client.get(&me(), own, name.as_bytes()).await?.1.starts_with(&[1; 2 * RECORD]) {
                trace::breach(format_args!("the move of file {name} has lost synced content"));
            }
        }
        Ok(())
    };
    has_failed && until_working(run, 0) && recover(run) && call(run, read).is_some()
}

/// The minister fails with unlogged writes to a young file. Its client ends before the file expires.
pub fn failover(run: &mut Run) -> bool {
    if !run.come_up() {
        return false;
    }
    let [is_written, is_back] = [(); 2].map(|()| Signal::default());
    let (written, back) = (is_written.clone(), is_back.clone());
    start_with(run, "database", Caching::None, |client| async move {
        transaction(&client, InodeId::ROOT).await?;
        let journal = Journal::create(&client, InodeId::ROOT, "young").await?;
        written.set();
        back.wait().await;
        client.fsync(&journal.handle, true).await?;
        expect_inline(&client, &[journal], 1, "after the failover").await?;
        Ok(client)
    });
    let has_failed = run.until("the file is written", RECOVERS, |_| is_written.is_set())
        && kill(run, Some(MinistryId::ROOT));
    is_back.set();
    let read = |client: Client| async move {
        let (found, content) = client.get(&me(), InodeId::ROOT, b"young").await?;
        if !found.layout.is_chunked() || content[..] != [1; 2 * RECORD] {
            trace::breach(format_args!("the client has left {found:?}"));
        }
        Ok(())
    };
    has_failed && until_working(run, 0) && call(run, read).is_some() && recover(run)
}

/// A sync of everything covers a new inline file. It grows while it is still open, and all nodes lose power.
pub fn growth_after_a_sync(run: &mut Run) -> bool {
    if !run.come_up() {
        return false;
    }
    let [has_grown, is_back] = [(); 2].map(|()| Signal::default());
    let (grown, back) = (has_grown.clone(), is_back.clone());
    start_with(run, "writer", Caching::Full, |client| async move {
        let own = mkdir(&client, InodeId::ROOT, "own").await?;
        let mut files = Vec::new();
        for name in 0..GROWING_FILES {
            let flags = OpenFlags::READ_WRITE;
            let (_, file) =
                client.create_and_open(&me(), own, &[b'a' + name], 0o644, flags, true).await?;
            client.write(&file, 0, vec![1; RECORD].into()).await?;
            files.push(file);
        }
        client.sync_all().await?;
        for file in &files {
            client.write(file, RECORD as u64, vec![2; RECORD].into()).await?;
        }
        client.flush_all().await?;
        grown.set();
        back.wait().await;
        Ok(client)
    });
    let has_failed =
        run.until("the files have grown", RECOVERS, |_| has_grown.is_set()) && kill(run, None);
    is_back.set();
    let read = |client: Client| async move {
        let own = client.lookup(&me(), InodeId::ROOT, b"own").await?.inode;
        for name in 0..GROWING_FILES {
            if !client.get(&me(), own, &[b'a' + name]).await?.1.starts_with(&[1; RECORD]) {
                trace::breach(format_args!("file {name} has lost synced content"));
            }
        }
        Ok(())
    };
    has_failed && until_working(run, 0) && recover(run) && call(run, read).is_some()
}
