//! The programs of the mount that loses its network, and those of its rival. Each ends at its first error.

use std::time::Duration;

use ministry_client::{Client, FileHandle, OpenFlags, RenameMode};
use ministry_types::{FsError, InodeId};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::time::sleep;

use super::ledger::{Act, Ledger, PAGE, PAGES, RECORD, Who, draft_name, object_name};
use crate::clients::me;
use crate::scenarios::programs::{Signal, mkdir};
use crate::scenarios::suspensions::flock;

/// Creates the files that exist before, and returns their directory.
pub async fn prepare(client: Client) -> Result<InodeId, FsError> {
    let top = mkdir(&client, InodeId::ROOT, "top").await?;
    for name in ["image", "data"] {
        client.put(&me(), top, name.as_bytes(), 0o644, vec![0; PAGES * PAGE].into()).await?;
    }
    Ok(top)
}

/// One program of a client.
struct Program<'a> {
    client: &'a Client,
    top: InodeId,
    ledger: &'a Ledger,
    who: Who,
}

impl Program<'_> {
    async fn open(&self, directory: InodeId, name: &str) -> Result<FileHandle, FsError> {
        let (name, flags) = (name.as_bytes(), OpenFlags::READ_WRITE);
        Ok(self.client.create_and_open(&me(), directory, name, 0o644, flags, false).await?.1)
    }

    async fn lock(&self, file: &FileHandle) -> Result<(), FsError> {
        self.client.lock(&me(), &flock(file), &Default::default()).await
    }

    async fn write(&self, file: &FileHandle, act: Act) -> Result<(), FsError> {
        let offset = if let Act::Page(_, page) = act { (page * PAGE) as u64 } else { 0 };
        self.ledger.note(self.who, act, |data| self.client.write(file, offset, data)).await
    }
}

/// The mount that loses its network.
#[derive(Debug, Clone, Copy)]
pub struct Victim {
    pub is_hard: bool,
    /// It writes the image under a lock.
    pub locks: bool,
    /// The share of its writes to the image that it syncs.
    pub sync_share: f64,
}

/// Waits for up to so many milliseconds. Returns `false` if the programs must end.
async fn goes_on(has_ended: &Signal, rng: &mut SmallRng, pause: u64) -> bool {
    sleep(Duration::from_millis(rng.random_range(1..pause))).await;
    !has_ended.is_set()
}

impl Victim {
    pub async fn work(
        self,
        client: Client,
        top: InodeId,
        ledger: Ledger,
        has_ended: Signal,
        seed: u64,
    ) -> Result<Client, FsError> {
        let no_groups = Box::new(|_, _| Box::pin(async { Vec::new() }) as _);
        tokio::spawn(client.clone().save_unsent(InodeId::ROOT, no_groups));
        let build = mkdir(&client, top, "build").await?;
        let copies = mkdir(&client, top, "copies").await?;
        let program = &Program { client: &client, top, ledger: &ledger, who: Who::Victim };
        let (has_ended, rng) = (&has_ended, |number| SmallRng::seed_from_u64(seed ^ number));
        let all = async {
            tokio::join!(
                compile(program, build, has_ended, rng(1)),
                log(program, "log", has_ended, rng(2)),
                copy(program, copies, has_ended, rng(6)),
                log(program, "notes", has_ended, rng(3)),
                overwrite(program, ("data", false, 0.0), has_ended, rng(4)),
                overwrite(program, ("image", self.locks, self.sync_share), has_ended, rng(5)),
            )
        };
        let results: [_; 6] = client.waiting(self.is_hard, all).await.into();
        let synced = client.waiting(true, client.sync_all()).await;
        results.into_iter().chain([synced]).filter_map(Result::err).for_each(|of| ledger.fail(of));
        Ok(client)
    }
}

/// Writes files under a temporary name, renames them, and removes some.
async fn compile(
    program: &Program<'_>,
    build: InodeId,
    has_ended: &Signal,
    mut rng: SmallRng,
) -> Result<(), FsError> {
    let (Program { client, ledger, who, .. }, me, mut number) = (program, me(), 0);
    while goes_on(has_ended, &mut rng, 300).await {
        number += 1;
        let (draft, name) = (draft_name(number), object_name(number));
        let file = program.open(build, &draft).await?;
        let records = [1, 30, 300, 3_000][rng.random_range(0..4)];
        program.write(&file, Act::Content(number, records)).await?;
        client.flush(&file).await?;
        client.close(file).await.ok();
        let (from, to) = ((build, draft.as_bytes()), (build, name.as_bytes()));
        let rename = |_| client.rename(&me, from, to, RenameMode::Replace);
        ledger.note(*who, Act::Rename(number), rename).await?;
        if number % 3 == 0 {
            let old = object_name(number - 2);
            let unlink = |_| client.unlink(&me, build, old.as_bytes());
            ledger.note(*who, Act::Remove(number - 2), unlink).await?;
        }
    }
    Ok(())
}

/// Writes a new file that is too large to be staged, so that the journal only reports its data.
async fn copy(
    program: &Program<'_>,
    directory: InodeId,
    has_ended: &Signal,
    mut rng: SmallRng,
) -> Result<(), FsError> {
    let (file, mut offset) = (program.open(directory, "copy").await?, 0);
    for (number, records) in [5_000].into_iter().chain([50; 150]).enumerate() {
        if goes_on(has_ended, &mut rng, if number == 0 { 200 } else { 30 }).await {
            let write = |data| program.client.write(&file, offset, data);
            program.ledger.note(program.who, Act::Line("copy", records), write).await?;
            offset += (records * RECORD) as u64;
        }
    }
    program.client.flush(&file).await
}

/// Appends lines. The notes stay so small that they are in the ministry's log.
async fn log(
    program: &Program<'_>,
    name: &'static str,
    has_ended: &Signal,
    mut rng: SmallRng,
) -> Result<(), FsError> {
    let file = program.open(program.top, name).await?.appending(true);
    let (pause, records) = if name == "notes" { (600, 1) } else { (100, 20) };
    while goes_on(has_ended, &mut rng, pause).await {
        program.write(&file, Act::Line(name, records)).await?;
    }
    program.client.flush(&file).await
}

async fn overwrite(
    program: &Program<'_>,
    (name, locks, sync_share): (&'static str, bool, f64),
    has_ended: &Signal,
    mut rng: SmallRng,
) -> Result<(), FsError> {
    let file = program.open(program.top, name).await?;
    if locks {
        program.lock(&file).await?;
    }
    while goes_on(has_ended, &mut rng, 100).await {
        program.write(&file, Act::Page(name, rng.random_range(0..PAGES))).await?;
        if rng.random_bool(sync_share) {
            program.client.fsync(&file, false).await?;
        }
    }
    program.client.flush(&file).await
}

/// Another mount, which reads all files.
#[derive(Debug, Clone, Copy)]
pub struct Rival {
    /// One bit for each program of the victim whose file it writes.
    pub writes: u64,
}

impl Rival {
    pub async fn work(
        self,
        client: Client,
        top: InodeId,
        ledger: Ledger,
    ) -> Result<Client, FsError> {
        let program = Program { client: &client, top, ledger: &ledger, who: Who::Rival };
        // The first call shows the feature level. A leap of the clock can end it.
        while client.getattr(&me(), top).await == Err(FsError::TimedOut) {}
        client.waiting(true, self.interfere(&program)).await?;
        Ok(client)
    }

    async fn interfere(self, program: &Program<'_>) -> Result<(), FsError> {
        let (Program { client, top, ledger, who }, me) = (program, me());
        for (bit, name) in ["log", "notes", "data", "image"].into_iter().enumerate() {
            let file = program.open(*top, name).await?;
            client.read(&file, 0, 1 << 20).await?;
            if self.writes & (1 << bit) == 0 {
                continue;
            }
            if bit < 2 {
                let file = file.appending(true);
                program.write(&file, Act::Line(name, 1)).await?;
                client.fsync(&file, false).await?;
                continue;
            }
            match program.lock(&file).await {
                Err(FsError::Locked) => continue,
                locked => locked?,
            }
            for page in (0..PAGES).step_by(2) {
                program.write(&file, Act::Page(name, page)).await?;
            }
            client.fsync(&file, false).await?;
            client.release_handle(&me, &file).await;
        }
        let build = client.lookup(&me, *top, b"build").await?.inode;
        client.list(&me, build, 0, 1_000, true).await?;
        if self.writes & (1 << 4) != 0 {
            let (number, name) = (ledger.last_object(), object_name(ledger.last_object()));
            let put = |data| client.put(&me, build, name.as_bytes(), 0o644, data);
            ledger.note(*who, Act::Content(number, 2), put).await?;
        }
        client.sync_all().await
    }
}
