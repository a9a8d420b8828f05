//! Each call that takes or frees room meets a quota, beside other clients and in nested volumes.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use ministry_client::{Caching, Client, FileHandle, OpenFlags, Quota};
use ministry_types::layout::SpaceChange;
use ministry_types::operations::{RenameMode, SetAttributes};
use ministry_types::volumes::{VolumeId, VolumeSetting};
use ministry_types::{FsError, InodeId};
use ministry_wire::admin::MigrationGoal;
use tokio::time::sleep;

use super::programs::{
    RECOVERS, Signal, begin_migration, call, create_volume, mkdir, set_volume, start, stop,
    until_migrated,
};
use crate::clients::{WorldClock, connect_by, me};
use crate::run::Run;
use crate::trace;

const LIMIT: u64 = 200_000;
/// Fits once.
const LARGE: u64 = 180_000;
const NESTED: usize = 3;
const DEPTH: usize = 20;
const REFUSED: Result<(), FsError> = Err(FsError::Quota);

#[derive(Debug, Clone, Copy)]
enum Growth {
    Overwrite,
    WriteAtEnd,
    WriteBeyondEnd,
    Append,
    Truncate,
    Fallocate,
    Copy,
}

#[derive(Debug, Clone, Copy)]
enum Removal {
    Unlink,
    RenameOver,
    ReplaceIf,
    NeverNamed,
}

const REMOVALS: [Removal; 4] =
    [Removal::Unlink, Removal::RenameOver, Removal::ReplaceIf, Removal::NeverNamed];

#[track_caller]
fn expect<T: Debug + PartialEq>(case: impl Debug, found: T, right: T) {
    if found != right {
        let line = std::panic::Location::caller().line();
        trace::breach(format_args!("line {line}, {case:?}: {found:?} instead of {right:?}"));
    }
}

fn data(length: u64) -> Bytes {
    vec![1; length as usize].into()
}

async fn resize(client: &Client, file: &FileHandle, size: u64) -> Result<(), FsError> {
    let set = SetAttributes { size: Some(size), ..Default::default() };
    client.setattr(&me(), file.inode(), set).await.map(drop)
}

/// Two clients in a volume. Each case leaves no bytes there.
struct Team {
    here: Client,
    there: Client,
    top: InodeId,
}

impl Team {
    async fn file(&self, parent: InodeId, name: &str, size: u64) -> Result<FileHandle, FsError> {
        let (name, flags) = (name.as_bytes(), OpenFlags::READ_WRITE);
        let (_, file) = self.here.create_and_open(&me(), parent, name, 0o644, flags, false).await?;
        resize(&self.here, &file, size).await.map(|()| file)
    }

    async fn orphan(&self, how: Removal) -> Result<FileHandle, FsError> {
        let (client, caller) = (&self.here, &me());
        let (old, new) = ((self.top, &b"old"[..]), (self.top, &b"new"[..]));
        let file = self.file(self.top, "old", 0).await?;
        self.file(self.top, "new", 0).await?;
        match how {
            Removal::Unlink => client.unlink(caller, old.0, old.1).await?,
            Removal::RenameOver => client.rename(caller, new, old, RenameMode::Replace).await?,
            Removal::ReplaceIf => {
                let version = client.version(caller, file.inode()).await?;
                expect(how, client.replace_if(caller, new, old, version).await, Ok(()));
            }
            Removal::NeverNamed => {
                return Ok(client
                    .create_unnamed(caller, self.top, 0o600, OpenFlags::READ_WRITE)
                    .await?
                    .1);
            }
        }
        Ok(file)
    }

    async fn used(&self) -> Result<Option<u64>, FsError> {
        Ok(self.here.quota(self.top).await?.map(|status| status.used.bytes))
    }

    /// Compares `df` and `du` with the sum of the sizes.
    async fn check_sums(&self, case: impl Debug, bytes: u64) -> Result<(), FsError> {
        let sums = (self.used().await?, self.here.totals(&me(), self.top).await?.bytes);
        expect(case, sums, (Some(bytes), bytes));
        Ok(())
    }

    /// Takes all the room, and gives it back.
    async fn fill(&self) -> Result<(), FsError> {
        resize(&self.here, &self.file(self.top, "filler", LIMIT).await?, 0).await
    }

    async fn an_orphan_counts_until_it_is_closed(
        &self,
        how: Removal,
        file: FileHandle,
    ) -> Result<(), FsError> {
        self.here.write(&file, 0, data(LARGE)).await?;
        expect(how, self.here.write(&file, LARGE, data(LARGE)).await.map(drop), REFUSED);
        expect(how, self.used().await?, Some(LARGE));
        // The kernel reports a close late.
        let close = async move {
            sleep(Duration::from_millis(300)).await;
            drop(file);
        };
        expect(how, tokio::join!(biased; self.fill(), close).0, Ok(()));
        Ok(())
    }

    async fn nested_volumes_share_the_room(&self, nested: &[InodeId]) -> Result<(), FsError> {
        let mut files = Vec::new();
        for volume in nested {
            files.push(self.file(*volume, "file", 0).await?);
        }
        let calls = files
            .iter()
            .map(|file| self.here.fallocate(file, 0, LARGE, SpaceChange::Allocate, false));
        let refused = join_all(calls).await.into_iter().filter(|result| *result == REFUSED).count();
        expect("nested", refused, NESTED - 1);
        self.check_sums("nested", LARGE).await?;
        for file in &files {
            resize(&self.here, file, 0).await?;
        }
        Ok(())
    }

    async fn a_file_that_another_client_has_cut_needs_room(
        &self,
        how: Growth,
        size: u64,
    ) -> Result<(), FsError> {
        let client = &self.here;
        let source = self.file(InodeId::ROOT, "source", LARGE).await?;
        let name = format!("{how:?}-{size}");
        let file = self.file(self.top, &name, size).await?;
        self.there.lookup(&me(), self.top, name.as_bytes()).await?;
        resize(&self.there, &file, 0).await?;
        self.there.sync_all().await?;
        let filler = self.file(self.top, "filler", LIMIT - size / 2).await?;
        for right in [REFUSED, Ok(())] {
            let result = match how {
                Growth::Overwrite => client.write(&file, size - 1, data(1)).await.map(drop),
                Growth::WriteAtEnd => client.write(&file, size, data(1)).await.map(drop),
                Growth::WriteBeyondEnd => client.write(&file, size + 1, data(1)).await.map(drop),
                Growth::Append => {
                    client.write(&file.clone().appending(true), 0, data(size)).await.map(drop)
                }
                Growth::Truncate => resize(client, &file, size).await,
                Growth::Fallocate => {
                    client.fallocate(&file, 0, size, SpaceChange::Allocate, false).await
                }
                Growth::Copy => client.copy_range((&source, 0), (&file, 0), size).await.map(drop),
            };
            expect((how, size), result, right);
            resize(client, &filler, 0).await?;
            let present =
                if right.is_ok() { client.getattr(&me(), file.inode()).await?.size } else { 0 };
            self.check_sums((how, size), present).await?;
        }
        resize(client, &file, 0).await
    }

    async fn a_full_volume_allows_what_adds_nothing(&self) -> Result<(), FsError> {
        let (client, caller) = (&self.here, &me());
        let locks = mkdir(client, self.top, "locks").await?;
        client.set_ephemeral(caller, locks, true).await?;
        let leader = client.create_ephemeral(caller, locks, b"leader", 0o644, data(10)).await?;
        let small = self.file(self.top, "small", 10).await?;
        let large = self.file(self.top, "large", LIMIT - 20).await?;
        let standby = client.create_ephemeral(caller, locks, b"leader", 0o644, data(10)).await;
        expect("standby", standby.map(drop), Err(FsError::Exists));
        client.link(caller, large.inode(), self.top, b"link").await?;
        client.unlink(caller, self.top, b"link").await?;
        for file in [&small, &large] {
            client.write(file, 0, data(10)).await?;
            client.write_back(file, 0, data(LIMIT)).await?;
            client.fallocate(file, 0, 2 * LIMIT, SpaceChange::Allocate, true).await?;
        }
        self.check_sums("full", LIMIT).await?;
        resize(client, &small, 0).await?;
        resize(client, &large, 0).await?;
        leader.remove().await
    }

    /// The next orphan of that size must be awaited again. Returns the file that could not grow.
    async fn a_file_that_is_open_elsewhere_makes_no_room(&self) -> Result<FileHandle, FsError> {
        self.file(self.top, "held", LARGE / 2).await?;
        let filler = self.file(self.top, "filler", 0).await?;
        let held = self.there.lookup(&me(), self.top, b"held").await?.inode;
        let held = self.there.open(&me(), held, OpenFlags::READ).await?;
        self.here.unlink(&me(), self.top, b"held").await?;
        expect("held", resize(&self.here, &filler, LARGE / 2).await, REFUSED);
        drop(held);
        while self.used().await? != Some(LARGE / 2) {
            sleep(Duration::from_millis(100)).await;
        }
        Ok(filler)
    }

    async fn a_removed_tree_makes_room(&self, parent: InodeId) -> Result<(), FsError> {
        let mut leaf = parent;
        for _ in 0..DEPTH {
            leaf = mkdir(&self.here, leaf, "tree").await?;
        }
        self.file(leaf, "file", LARGE).await?;
        self.there.remove_tree(&me(), parent, b"tree").await?;
        expect("tree", self.fill().await, Ok(()));
        Ok(())
    }
}

/// The steps of the scenario, in their order.
#[derive(Clone, Default)]
struct Steps {
    has_orphans: Signal,
    has_quota: Signal,
    wants_death: Signal,
    has_died: Signal,
}

async fn work(team: Team, nested: Vec<InodeId>, steps: Steps) -> Result<(), FsError> {
    let mut older = Vec::new();
    for how in REMOVALS {
        older.push((how, team.orphan(how).await?));
    }
    steps.has_orphans.set();
    steps.has_quota.wait().await;
    while team.used().await?.is_none() {
        sleep(Duration::from_millis(100)).await;
    }
    for (how, file) in older {
        team.an_orphan_counts_until_it_is_closed(how, file).await?;
        team.an_orphan_counts_until_it_is_closed(how, team.orphan(how).await?).await?;
    }
    team.nested_volumes_share_the_room(&nested).await?;
    for how in [
        Growth::Overwrite,
        Growth::WriteAtEnd,
        Growth::WriteBeyondEnd,
        Growth::Append,
        Growth::Truncate,
        Growth::Fallocate,
        Growth::Copy,
    ] {
        for size in [1000, LARGE] {
            team.a_file_that_another_client_has_cut_needs_room(how, size).await?;
        }
    }
    team.a_full_volume_allows_what_adds_nothing().await?;
    for parent in [team.top, nested[0]] {
        team.a_removed_tree_makes_room(parent).await?;
    }
    team.file(team.top, "last", LARGE / 2).await?;
    let filler = team.a_file_that_is_open_elsewhere_makes_no_room().await?;
    team.there.lookup(&me(), team.top, b"last").await?;
    steps.wants_death.set();
    steps.has_died.wait().await;
    team.here.unlink(&me(), team.top, b"last").await?;
    expect("dead client", resize(&team.here, &filler, LIMIT).await, Ok(()));
    team.here.shutdown().await.ok();
    team.there.shutdown().await.ok();
    Ok(())
}

pub fn play(run: &mut Run) -> bool {
    let make = |client: Client| async move {
        let (top, mut nested) = (mkdir(&client, InodeId::ROOT, "team").await?, Vec::new());
        for number in 0..NESTED {
            nested.push(mkdir(&client, top, &number.to_string()).await?);
        }
        Ok((top, nested))
    };
    let Some((top, nested)) = run.come_up().then(|| call(run, make)).flatten() else {
        return false;
    };
    let split = MigrationGoal::Split { roots: vec![nested[0]], nodes: Vec::new() };
    if begin_migration(run, split).is_none() || !until_migrated(run) {
        return false;
    }
    let steps = Steps::default();
    let (shared, own_steps, volumes) = (run.shared.clone(), steps.clone(), nested.clone());
    shared.works(true);
    run.world.start_client("team", move |link, security, mut rng| async move {
        let clock = || Arc::new(WorldClock::default());
        let here =
            connect_by(link.clone(), Arc::clone(&security), &mut rng, clock(), Caching::Full).await;
        let there = connect_by(link, security, &mut rng, clock(), Caching::None).await;
        expect(
            "all calls",
            Box::pin(work(Team { here, there, top }, volumes, own_steps)).await,
            Ok(()),
        );
        shared.works(false);
    });
    let quota = VolumeSetting::Quota(Some(Quota::new(Some(LIMIT), None)));
    let is_limited = run.until("files are removed", RECOVERS, |_| steps.has_orphans.is_set())
        && [top].into_iter().chain(nested).all(|root| create_volume(run, root).is_some())
        && set_volume(run, VolumeId(top), quota);
    steps.has_quota.set();
    is_limited
        && run.until("the calls end", 4 * RECOVERS, |_| steps.wants_death.is_set())
        && kill_a_client(run, top, &steps.has_died)
        && run.until("the room is free", RECOVERS, |run| run.shared.working() == 0)
}

/// Leaves a fresh session with the owner of an inode, whose client is dead.
fn kill_a_client(run: &mut Run, inode: InodeId, has_died: &Signal) -> bool {
    let has_session = Signal::default();
    let signal = has_session.clone();
    let victim = start(run, "victim", move |client| async move {
        client.getattr(&me(), inode).await?;
        signal.set();
        std::future::pending().await
    });
    let has_begun = run.until("a client begins", RECOVERS, |_| has_session.is_set());
    stop(run, victim);
    has_died.set();
    has_begun
}
