//! A tree is split off and merged back again and again. Each time, one party is killed after one phase.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use ministry_client::{Caching, Client, OpenFlags};
use ministry_types::migration::Migration;
use ministry_types::operations::RenameMode;
use ministry_types::{FsError, InodeId, MinistryId};
use ministry_wire::admin::MigrationGoal;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::time::sleep;

use super::programs::{
    RECOVERS, Signal, begin_migration, call, check_owner, kill, kill_nodes, mkdir, president,
    recover, start_with, until_migrated,
};
use crate::clients::me;
use crate::episodes::{self, Change, Episode, Episodes, State};
use crate::history::Shared;
use crate::network::HostId;
use crate::run::Run;
use crate::trace;

/// Pause of a client between its rounds.
const REST: Duration = Duration::from_millis(80);
/// The directory of one case in the tree.
const WORK: &str = "work";
/// Content of the files that are written once.
const CONTENT: Bytes = Bytes::from_static(b"content");

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Phase {
    Ordered,
    Recalled,
    Blocked,
    Frozen,
    Imported,
    Decided,
    FinishedAtSource,
    FinishedAtTarget,
    /// The source of a merge has no numbers left.
    Emptied,
    /// The migration has ended. The source of a merge is removed.
    Ended,
}

impl Phase {
    const ALL: [Phase; 10] = [
        Phase::Ordered,
        Phase::Recalled,
        Phase::Blocked,
        Phase::Frozen,
        Phase::Imported,
        Phase::Decided,
        Phase::FinishedAtSource,
        Phase::FinishedAtTarget,
        Phase::Emptied,
        Phase::Ended,
    ];

    /// Returns whether the last step has reached it. No message about that has been delivered then.
    fn is_reached(self, run: &Run, &Migration { source, target, .. }: &Migration) -> bool {
        let logs = |text: &str| trace::has_since(run.world.tick(), text);
        let running = run.routing().migrations.get(&source);
        match self {
            Phase::Ordered => true,
            Phase::Recalled => logs("phase=recalled"),
            Phase::Blocked => logs("phase=blocked"),
            Phase::Frozen => logs("phase=frozen"),
            Phase::Imported => logs("phase=imported"),
            Phase::Decided => running.is_some_and(|migration| migration.moved > 0),
            Phase::FinishedAtSource => logs(&format!("ministry={source} phase=finished")),
            Phase::FinishedAtTarget => logs(&format!("ministry={target} phase=finished")),
            Phase::Emptied => !run.map().ownership.has_owner(source),
            Phase::Ended => running.is_none(),
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Victim {
    Source,
    Target,
    President,
    Client,
    AllNodes,
}

impl Victim {
    const ALL: [Victim; 5] =
        [Victim::Source, Victim::Target, Victim::President, Victim::Client, Victim::AllNodes];
}

/// Five seeds in a row have each victim after each phase.
pub fn play(run: &mut Run, seed: u64) -> bool {
    let Some(inodes) = run.come_up().then(|| call(run, create_tree)).flatten() else {
        return false;
    };
    let mut victims = Victim::ALL.into_iter().cycle().skip(seed as usize % Victim::ALL.len());
    Phase::ALL.into_iter().all(|phase| {
        let mut case = |run: &mut Run, goal, phase| {
            survives(run, &inodes, goal, phase, victims.next().expect("they repeat"))
        };
        let split = MigrationGoal::Split { roots: vec![inodes[0]], nodes: Vec::new() };
        let is_split = match phase {
            Phase::Emptied => begin_migration(run, split).is_some() && until_migrated(run),
            _ => case(run, split, phase),
        };
        let source = run.routing().last_ministry;
        is_split
            && case(run, MigrationGoal::Merge { source, target: None }, phase)
            && run.until("the source is removed", 1, |run| run.routing().is_removed(source))
    })
}

/// Returns the top directory, and files that nobody uses.
async fn create_tree(client: Client) -> Result<Vec<InodeId>, FsError> {
    let mut inodes = vec![mkdir(&client, InodeId::ROOT, "tree").await?];
    for name in [b"a", b"b"] {
        inodes.push(client.put(&me(), inodes[0], name, 0o644, CONTENT).await?.inode);
    }
    Ok(inodes)
}

/// Runs one migration with a fault. It must go on by itself, and no call may fail.
fn survives(
    run: &mut Run,
    inodes: &[InodeId],
    goal: MigrationGoal,
    phase: Phase,
    victim: Victim,
) -> bool {
    trace::note(format_args!("case: {victim:?} after {phase:?} of {goal:?}"));
    let users = Users { shared: run.shared.clone(), tree: inodes[0], ..Users::default() };
    let Some(writer) = users.start(run) else { return false };
    let Some(migration) = begin_migration(run, goal) else { return false };
    let before = run.map().ministries.clone();
    if !run.until(&format!("{phase:?}"), RECOVERS, |run| phase.is_reached(run, &migration)) {
        return false;
    }
    // A new ministry has no minister yet, and a removed one no entry.
    let head = |id: MinistryId| {
        let entry = run.map().ministries.get(&id).unwrap_or(&before[&id]);
        run.world.number(entry.minister.unwrap_or(entry.members[0]))
    };
    let [source, target, president] =
        [head(migration.source), head(migration.target), president(run)]
            .map(|node| node.map(|node| node..node + 1).expect("all offices are filled"));
    let is_sound = match victim {
        Victim::Source => kill_nodes(run, source),
        Victim::Target => kill_nodes(run, target),
        Victim::President => kill_nodes(run, president),
        Victim::AllNodes => kill(run, None),
        Victim::Client => {
            run.world.network.crash(writer, true);
            run.world.freeze(writer);
            run.shared.works(false);
            users.is_killed.set();
            true
        }
    };
    is_sound
        && until_migrated(run)
        && check_owner(run, inodes, migration.target)
        && users.end(run)
        && recover(run)
}

/// A writer and a reader in the tree, both with caches.
#[derive(Clone, Default)]
struct Users {
    shared: Shared,
    tree: InodeId,
    is_ready: Signal,
    is_killed: Signal,
    is_ending: Signal,
    /// The last number that was written to the file `counter`, and the last one that was synced.
    written: Arc<AtomicU64>,
    synced: Arc<AtomicU64>,
}

impl Users {
    /// Returns the host of the writer.
    fn start(&self, run: &mut Run) -> Option<HostId> {
        let (one, other) = (self.clone(), self.clone());
        let writer = start_with(run, "writer", Caching::Full, |client| one.write(client));
        start_with(run, "reader", Caching::Read, |client| other.read(client));
        run.until("the writer is ready", RECOVERS, |_| self.is_ready.is_set()).then_some(writer)
    }

    fn end(self, run: &mut Run) -> bool {
        self.is_ending.set();
        let inspect = |client| async move {
            self.check_files(&client).await?;
            episodes::inspect(&self.shared, &client).await?;
            self.shared.with(|history| history.episodes = Episodes::default());
            client.remove_tree(&me(), self.tree, WORK.as_bytes()).await
        };
        run.until("the clients end", RECOVERS, |run| run.shared.working() == 0)
            && call(run, inspect).is_some()
    }

    /// Exchanges two names, which shows a change that takes effect twice. Counts in a file, and keeps a removed one open.
    async fn write(self, client: Client) -> Result<Client, FsError> {
        let (me, flags) = (me(), OpenFlags::READ_WRITE);
        let work = mkdir(&client, self.tree, WORK).await?;
        let (places, mut state) = (["x", "y"].map(|name| (work, name.to_owned())), State::new());
        for place in &places {
            state.insert(place.clone(), mkdir(&client, work, &place.1).await?);
        }
        let (_, counter) =
            client.create_and_open(&me, work, b"counter", 0o644, flags, true).await?;
        let (_, orphan) = client.create_and_open(&me, work, b"orphan", 0o644, flags, true).await?;
        client.write(&orphan, 0, CONTENT).await?;
        client.unlink(&me, work, b"orphan").await?;
        let episode = Episode::begin(&self.shared, state, None);
        for number in (0..u64::MAX).take_while(|_| !self.is_ending.is_set()) {
            client.write(&counter, 0, Bytes::from(number.to_be_bytes().to_vec())).await?;
            self.written.store(number, Ordering::Relaxed);
            if number.is_multiple_of(4) {
                client.fsync(&counter, false).await?;
                self.synced.store(number, Ordering::Relaxed);
            }
            let [from, to] = places.clone();
            episode.change(&client, Change::Rename(from, to, RenameMode::Exchange)).await?;
            self.is_ready.set();
            sleep(REST).await;
        }
        if client.read(&orphan, 0, 100).await? != CONTENT {
            trace::breach("an open file has lost its content");
        }
        Ok(client)
    }

    async fn read(self, client: Client) -> Result<Client, FsError> {
        let mut rng = SmallRng::seed_from_u64(trace::tick());
        self.is_ready.wait().await;
        while !self.is_ending.is_set() {
            self.check_files(&client).await?;
            episodes::check_newest(&self.shared, &client, &mut rng).await;
            sleep(REST).await;
        }
        Ok(client)
    }

    async fn check_files(&self, client: &Client) -> Result<(), FsError> {
        let work = client.lookup(&me(), self.tree, WORK.as_bytes()).await?.inode;
        let [written, synced] = [&self.written, &self.synced].map(|of| of.load(Ordering::Relaxed));
        let (_, content) = client.get(&me(), work, b"counter").await?;
        let found = content.first_chunk().copied().map(u64::from_be_bytes);
        if found < Some(if self.is_killed.is_set() { synced } else { written }) {
            trace::breach(format_args!(
                "the counter is {found:?} after write {written} and sync {synced}"
            ));
        }
        if client.get(&me(), self.tree, b"a").await?.1 != CONTENT {
            trace::breach("a file has lost its content");
        }
        Ok(())
    }
}
