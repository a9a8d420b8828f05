//! A client with write-behind works at the limits of a small quota, through failovers and migrations.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use ministry_client::{Caching, Client, OpenFlags, Quota, Usage};
use ministry_types::volumes::VolumeSetting;
use ministry_types::{FsError, InodeId};
use tokio::time::sleep;

use super::programs::{RECOVERS, Signal, call, create_volume, mkdir, set_volume, start_with};
use super::upheaval;
use crate::clients::me;
use crate::run::Run;
use crate::trace;

const LIMIT: Usage = Usage::new(150_000, 24);
const WRITE_BYTES: u64 = 3000;

/// The only writer. It knows what fits.
struct Writer {
    client: Client,
    top: InodeId,
    /// Only the first migrates.
    directories: [InodeId; 2],
    /// Directory, name and size, the oldest first.
    files: VecDeque<(InodeId, String, u64)>,
    made: usize,
}

impl Writer {
    fn used(&self) -> Usage {
        let bytes = self.files.iter().map(|(.., size)| size).sum();
        Usage::new(bytes, (self.files.len() + self.directories.len()) as u64)
    }

    /// Compares the result of a call that adds something with the limit.
    fn judge<T>(&self, added: Usage, result: Result<T, FsError>) -> Result<Option<T>, FsError> {
        let done = match result {
            Err(FsError::Quota) => None,
            other => Some(other?),
        };
        let (used, is_done) = (self.used(), done.is_some());
        if is_done != (used + added).fits(LIMIT) {
            trace::breach(format_args!("with {used:?}, {added:?} was accepted: {is_done}"));
        }
        Ok(done.filter(|_| !trace::is_broken()))
    }

    /// Adds files of so many writes until a call is refused.
    async fn fill(&mut self, writes: u64) -> Result<(), FsError> {
        let (client, caller, flags) = (self.client.clone(), me(), OpenFlags::READ_WRITE);
        loop {
            self.made += 1;
            let (parent, name) = (self.directories[self.made % 2], self.made.to_string());
            let new = client.create_and_open(&caller, parent, name.as_bytes(), 0o644, flags, true);
            let Some((_, file)) = self.judge(Usage::new(0, 1), new.await)? else { return Ok(()) };
            self.files.push_back((parent, name, 0));
            for number in 0..writes {
                let data = vec![1; WRITE_BYTES as usize].into();
                let written = client.write(&file, number * WRITE_BYTES, data).await;
                if self.judge(Usage::new(WRITE_BYTES, 0), written)?.is_none() {
                    return client.flush(&file).await;
                }
                self.files.back_mut().expect("it was added").2 += WRITE_BYTES;
            }
            client.flush(&file).await?;
        }
    }

    async fn round(&mut self, writes: u64) -> Result<(), FsError> {
        for (parent, name, _) in self.files.drain(..self.files.len() * 3 / 4) {
            self.client.unlink(&me(), parent, name.as_bytes()).await?;
        }
        self.fill(writes).await?;
        let (totals, used) = (self.client.totals(&me(), self.top).await?, self.used());
        if Usage::new(totals.bytes, totals.files + totals.directories) != used {
            trace::breach(format_args!("{totals:?} instead of {used:?}"));
        }
        Ok(())
    }
}

pub fn play(run: &mut Run) -> bool {
    let make = |client: Client| async move {
        let top = mkdir(&client, InodeId::ROOT, "team").await?;
        let directories =
            [mkdir(&client, top, "moves").await?, mkdir(&client, top, "stays").await?];
        Ok((top, directories))
    };
    let quota = VolumeSetting::Quota(Some(Quota::new(Some(LIMIT.bytes), Some(LIMIT.files))));
    let Some((top, directories)) = run.come_up().then(|| call(run, make)).flatten() else {
        return false;
    };
    if !create_volume(run, top).is_some_and(|volume| set_volume(run, volume, quota)) {
        return false;
    }
    let (is_over, rounds) = (Signal::default(), Arc::new(AtomicUsize::new(0)));
    let (over, done) = (is_over.clone(), rounds.clone());
    start_with(run, "writer", Caching::Full, move |client| async move {
        let pause = || sleep(Duration::from_millis(100));
        while client.quota(top).await?.is_none() {
            pause().await;
        }
        let mut writer = Writer { client, top, directories, files: VecDeque::new(), made: 0 };
        // The limits of files and of bytes take turns.
        for writes in [1, 4, 0, 20].into_iter().cycle().take_while(|_| !over.is_set()) {
            writer.round(writes).await?;
            done.fetch_add(1, Ordering::Relaxed);
            pause().await;
        }
        writer.client.sync_all().await?;
        while writer.client.quota(top).await?.map(|status| status.used) != Some(writer.used()) {
            pause().await;
        }
        Ok(writer.client)
    });
    let whole_round = |run: &mut Run| {
        let goal = rounds.load(Ordering::Relaxed) + 2;
        run.until("the quota is full again", RECOVERS, |_| rounds.load(Ordering::Relaxed) >= goal)
    };
    let has_passed =
        whole_round(run) && upheaval::pass_with(run, directories[0], |run, _| whole_round(run));
    is_over.set();
    has_passed && run.until("the usage is exact", RECOVERS, |run| run.shared.working() == 0)
}
