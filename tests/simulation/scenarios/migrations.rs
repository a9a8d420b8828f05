//! One migration meets one kind of state of a client, at the worst moment.

use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Caching, Client, NewObject, OpenFlags};
use ministry_types::{FsError, InodeId, MinistryId};
use ministry_wire::admin::MigrationGoal;
use tokio::time::sleep;

use super::programs::{
    RECOVERS, Signal, begin_migration, call, check_owner, minister, mkdir, operate, president,
    recover, start, start_with, until_migrated, until_working,
};
use crate::clients::{list_all, me};
use crate::network::HostId;
use crate::run::Run;
use crate::straggler::{BYTES, FIRST, NEWER, fill};
use crate::trace;
use crate::world::node_count;

const SOURCE: MinistryId = MinistryId::ROOT;
const FILE: &[u8] = b"file";
/// Time for a few calls, in milliseconds. A partition of this length is too short for a change of minister.
const MOMENT: u64 = 200;
/// A pause in which a migration can end, and a session does not, in milliseconds.
const PAUSE: u64 = 2_000;

/// A directory with a file, and a ministry to which they will move. Its minister is neither in the source nor president.
#[derive(Clone)]
struct Stage {
    directory: InodeId,
    file: InodeId,
    target: MinistryId,
    /// The client has what the migration is to meet.
    is_ready: Signal,
    /// The client may go on.
    is_due: Signal,
}

impl Stage {
    fn new(run: &mut Run, size: usize) -> Option<Stage> {
        run.come_up().then_some(())?;
        let (directory, file, other) = call(run, move |client| async move {
            let directory = mkdir(&client, InodeId::ROOT, "moved").await?;
            let file = client.put(&me(), directory, FILE, 0o644, vec![FIRST; size].into()).await?;
            Ok((directory, file.inode, mkdir(&client, InodeId::ROOT, "other").await?))
        })?;
        let (source, president) = (&run.map().ministries[&SOURCE], run.world.id(president(run)?));
        let mut nodes = Vec::from_iter((0..node_count()).map(|node| run.world.id(node)));
        nodes.sort_by_key(|node| (*node == president, source.members.contains(node)));
        nodes.truncate(source.members.len());
        let target =
            begin_migration(run, MigrationGoal::Split { roots: vec![other], nodes })?.target;
        let (is_ready, is_due) = Default::default();
        (until_migrated(run) && recover(run)).then_some(Stage {
            directory,
            file,
            target,
            is_ready,
            is_due,
        })
    }

    /// Starts the client, and runs until it is ready.
    fn start<F>(&self, run: &mut Run, cache: Caching, program: fn(Stage, Client) -> F) -> HostId
    where
        F: Future<Output = Result<Client, FsError>> + Send + 'static,
    {
        let stage = self.clone();
        let host = start_with(run, "user", cache, move |client| program(stage, client));
        run.until("the client is ready", RECOVERS, |_| self.is_ready.is_set());
        host
    }

    async fn wait(&self) {
        self.is_ready.set();
        self.is_due.wait().await;
    }

    fn begin_move(&self, run: &mut Run) -> bool {
        let goal =
            MigrationGoal::Move { roots: vec![self.directory], source: None, target: self.target };
        begin_migration(run, goal).is_some()
    }

    fn until_moved(&self, run: &mut Run) -> bool {
        until_migrated(run) && check_owner(run, &[self.directory, self.file], self.target)
    }

    fn migrate(&self, run: &mut Run) -> bool {
        self.begin_move(run) && self.until_moved(run)
    }

    fn end(&self, run: &mut Run) -> bool {
        self.is_due.set();
        until_working(run, 0) && recover(run)
    }
}

fn compare(found: &[u8], byte: u8, length: usize) {
    let wrong = found.iter().position(|found| *found != byte);
    if found.len() != length || wrong.is_some() {
        trace::breach(format_args!(
            "the file has {} of {length} bytes; wrong from {wrong:?}",
            found.len()
        ));
    }
}

/// The target would answer the repeated `mkdir` with `EEXIST`.
pub fn lost_reply(run: &mut Run) -> bool {
    let Some(stage) = Stage::new(run, 0) else { return false };
    let user = stage.start(run, Caching::None, |stage, client| async move {
        client.getattr(&me(), stage.directory).await?;
        stage.wait().await;
        mkdir(&client, stage.directory, "once").await.map(|_| client)
    });
    // Holds the migration up until the user has confirmed it, and has made its change.
    let is_due = stage.is_due.clone();
    let bystander = start(run, "bystander", |client| async move {
        client.getattr(&me(), InodeId::ROOT).await?;
        is_due.wait().await;
        Ok(client)
    });
    run.steps(MOMENT);
    // A client without a cache learns of the migration with its next keep-alive.
    run.world.pause(bystander, 7 * MOMENT);
    if !stage.begin_move(run)
        || !run.steps(6 * MOMENT)
        || !check_owner(run, &[stage.directory], SOURCE)
    {
        return false;
    }
    let node = minister(run, SOURCE);
    run.world.network.cut(node, user);
    stage.is_due.set();
    run.steps(10);
    run.world.pause(user, PAUSE);
    let has_moved = stage.until_moved(run);
    assert!(!run.world.runs(user), "the user has not repeated its request yet");
    run.world.network.reset(user, node);
    run.world.network.heal(node, user);
    run.world.end_pauses();
    has_moved && stage.end(run)
}

/// The minister has no lease record of the new files. Only the reservation of their numbers leads to them.
pub fn journal(run: &mut Run) -> bool {
    let Some(stage) = Stage::new(run, 0) else { return false };
    stage.start(run, Caching::Full, |stage, client| async move {
        let (own, mut files) = (mkdir(&client, stage.directory, "own").await?, Vec::new());
        while !stage.is_due.is_set() {
            let (name, new) = (files.len().to_string(), NewObject::file(0o644));
            files.push(client.create(&me(), own, name.as_bytes(), new).await?.inode);
            if files.len() == 8 {
                assert!(client.held_leases().on(own).is_own, "it uses its journal");
                client.fsync_directory(own).await?;
                stage.is_ready.set();
            }
            sleep(Duration::from_millis(40)).await;
        }
        client.fsync_directory(own).await?;
        let listed = list_all(&client, own).await?.len();
        let owner = client.map().borrow().ownership.owner(files[7]);
        if listed != files.len() || owner != Some(stage.target) {
            trace::breach(format_args!(
                "{listed} of {} files exist; {owner:?} has the eighth",
                files.len()
            ));
        }
        Ok(client)
    });
    stage.migrate(run) && stage.end(run)
}

/// The target keeps an orphan only for its own sessions.
pub fn open_file(run: &mut Run) -> bool {
    let Some(stage) = Stage::new(run, 10) else { return false };
    let user = stage.start(run, Caching::None, |stage, client| async move {
        let file = client.open(&me(), stage.file, OpenFlags::READ).await?;
        stage.wait().await;
        compare(&client.read(&file, 0, 100).await?, FIRST, 10);
        Ok(client)
    });
    run.world.pause(user, PAUSE);
    let directory = stage.directory;
    stage.migrate(run)
        && call(run, move |client| async move { client.unlink(&me(), directory, FILE).await }).is_some()
        // The user must also keep its session there after the migration.
        && run.steps(2 * PAUSE)
        && stage.end(run)
}

/// Each write has a byte of its own, so that none hides the loss of another.
pub fn unlogged_writes(run: &mut Run) -> bool {
    let Some(stage) = Stage::new(run, 0) else { return false };
    stage.start(run, Caching::None, |stage, client| async move {
        let (file, mut size) = (client.open(&me(), stage.file, OpenFlags::READ_WRITE).await?, 0);
        while !stage.is_due.is_set() {
            client.write(&file, size as u64, Bytes::from_static(&[NEWER])).await?;
            size += 1;
            stage.is_ready.set();
        }
        client.fsync(&file, false).await?;
        compare(&client.read(&file, 0, size + 1).await?, NEWER, size);
        Ok(client)
    });
    stage.migrate(run) && stage.end(run)
}

/// A client asks again while the recall waits for a paused one, and while the freeze waits for the disks.
/// The lease oracle checks the result.
pub fn leases(run: &mut Run) -> bool {
    let Some(stage) = Stage::new(run, 0) else { return false };
    let [paused, _] = [(); 2].map(|()| {
        stage.start(run, Caching::Read, |stage, client| async move {
            while !stage.is_due.is_set() {
                client.lookup(&me(), stage.directory, FILE).await?;
                stage.is_ready.set();
                sleep(Duration::from_millis(1)).await;
            }
            Ok(client)
        })
    });
    let is_sound = run.steps(MOMENT) && stage.begin_move(run);
    // After the last recall, only a client's second query could get a lease.
    (0..node_count()).for_each(|node| run.world.slow_disk(node, Some(MOMENT / 4)));
    // It runs now and then, so that it confirms the migration.
    for _ in 0..20 {
        run.world.pause(paused, MOMENT / 4);
        run.steps(MOMENT / 4 + 1);
    }
    is_sound && stage.until_moved(run) && stage.end(run)
}

/// By its map, the batch is not open and its numbers are the source's, as after an abort.
pub fn lagging_target(run: &mut Run) -> bool {
    let Some(stage) = Stage::new(run, 0) else { return false };
    let (from, to) = (president(run).expect("it has given an order"), minister(run, stage.target));
    // Until it knows that the split has ended.
    run.steps(3 * MOMENT);
    run.world.network.cut(from, to);
    let began = run.world.tick();
    let is_sound = stage.begin_move(run) && run.steps(MOMENT * 3 / 4);
    assert!(trace::has_since(began, "phase=imported"), "the target has the batch");
    if run.world.routing(to).is_none_or(|map| !map.migrations.is_empty()) {
        trace::breach(format_args!("the map of the target does not lag"));
    }
    run.world.network.heal(from, to);
    is_sound && stage.until_moved(run) && stage.end(run)
}

/// The emptied ministry has given up its unused numbers, so a create there would answer `ENOSPC`.
pub fn cancelled_merge(run: &mut Run) -> bool {
    let Some(stage) = Stage::new(run, 0) else { return false };
    stage.start(run, Caching::Read, |stage, client| async move {
        while !stage.is_due.is_set() {
            mkdir(&client, stage.directory, &trace::tick().to_string()).await?;
            stage.is_ready.set();
            sleep(Duration::from_millis(20)).await;
        }
        Ok(client)
    });
    let source = stage.target;
    begin_migration(run, MigrationGoal::Merge { source, target: Some(SOURCE) });
    // The batch of its directory, and then that of its numbers, which must not arrive.
    for phase in ["phase=finished", "phase=frozen"] {
        let began = run.world.tick();
        run.until(phase, RECOVERS, |_| trace::has_since(began, phase));
    }
    run.world.pause(minister(run, source), MOMENT / 2);
    operate(run, move |operator| async move {
        operator.cancel_migration(source).await;
    });
    until_migrated(run) && stage.migrate(run) && stage.end(run)
}

/// No recall reaches the client, and it does not learn that its session has ended.
pub fn cached_data(run: &mut Run) -> bool {
    let Some(stage) = Stage::new(run, BYTES) else { return false };
    let user = stage.start(run, Caching::Read, |stage, client| async move {
        let other = client.lookup(&me(), InodeId::ROOT, b"other").await?.inode;
        let file = client.open(&me(), stage.file, OpenFlags::READ).await?;
        for _ in 0..2 {
            compare(&client.read(&file, 0, BYTES).await?, FIRST, BYTES);
        }
        assert!(client.held_leases().on(stage.file).reads.covers(&(0..1)), "it caches the file");
        stage.wait().await;
        mkdir(&client, other, "new").await?;
        client.getattr(&me(), stage.file).await?;
        compare(&client.read(&file, 0, BYTES).await?, NEWER, BYTES);
        Ok(client)
    });
    // A client that runs would report the partition, and get another minister.
    run.world.pause(user, RECOVERS);
    let (node, file) = (minister(run, SOURCE), stage.file);
    run.world.network.cut(node, user);
    let overwrite = move |client: Client| async move {
        fill(&client, &client.open(&me(), file, OpenFlags::READ_WRITE).await?, NEWER).await
    };
    let is_sound = stage.migrate(run) && call(run, overwrite).is_some();
    run.world.end_pauses();
    stage.is_due.set();
    run.steps(2 * PAUSE);
    run.world.network.heal(node, user);
    is_sound && stage.end(run)
}
