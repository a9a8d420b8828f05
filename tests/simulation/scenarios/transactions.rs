//! Faults at chosen phases of transactions.

use std::sync::Arc;
use std::time::Duration;

use ministry_types::limits::ATTEMPT_TIMEOUT;
use ministry_types::operations::RenameMode;
use ministry_types::{FsError, InodeId, MinistryId};
use parking_lot::Mutex;
use tokio::time::sleep;

use super::programs::{
    RECOVERS, call, create_ministries, kill, minister, mkdir, recover, start, until_working,
};
use crate::clients::{connect, me};
use crate::episodes::{self, Change, Episode, Place, State};
use crate::phases::Phase;
use crate::run::Run;
use crate::{oracle, trace};

/// Duration of a partition that delays a message. Too short for a change of minister.
const DELAY: u64 = 200;
/// Duration of a sync that the coordinator does not wait for.
const HANGS: u64 = ATTEMPT_TIMEOUT.as_millis() as u64 + 1_000;

/// A ministry and its top directory.
#[derive(Clone, Copy)]
struct Party {
    id: MinistryId,
    top: InodeId,
}

/// Starts a cluster with two ministries beside that of the root. Returns them in the order of their locks.
fn come_up(run: &mut Run) -> Option<[Party; 2]> {
    run.come_up().then_some(())?;
    create_ministries(run, 2);
    (until_working(run, 0) && recover(run)).then_some(())?;
    let mut parties = run.map().ministries.iter().map(|(id, of)| Party { id: *id, top: of.root });
    Some([parties.nth(1)?, parties.next()?])
}

/// Runs until a ministry next applies a phase. No message about that has been delivered then.
pub fn until_phase(run: &mut Run, phase: (MinistryId, Phase)) -> bool {
    let count = |run: &Run| run.world.replicas.phases(|phases| phases.count(phase));
    let before = count(run);
    run.until(&format!("{phase:?}"), RECOVERS, |run| count(run) > before)
}

/// Holds the messages from one minister to another for a moment.
pub fn delay(run: &mut Run, from: MinistryId, to: MinistryId) -> bool {
    let (from, to) = (minister(run, from), minister(run, to));
    assert_ne!(from, to, "the first ministers are on different nodes");
    run.world.network.cut(from, to);
    let is_sound = run.steps(DELAY);
    run.world.network.heal(from, to);
    is_sound
}

/// Two directories of different ministries, which are exchanged again and again while a client with a
/// cache reads both names. An exchange that takes effect twice looks like a lost one.
struct Exchanges {
    coordinator: MinistryId,
    participant: MinistryId,
    places: [Place; 2],
    episode: Episode,
}

impl Exchanges {
    fn begin(run: &mut Run) -> Option<Exchanges> {
        let parties = come_up(run)?;
        let places = parties.map(|party| (party.top, "exchanged".to_owned()));
        let mut state = State::new();
        for place in &places {
            let (parent, name) = place.clone();
            let made = call(run, move |client| async move { mkdir(&client, parent, &name).await });
            state.insert(place.clone(), made?);
        }
        let (episode, shared) = (Episode::begin(&run.shared, state, None), run.shared.clone());
        run.world.start_client("reader", |link, security, mut rng| async move {
            let client = connect(link, security, &mut rng).await;
            loop {
                episodes::check_newest(&shared, &client, &mut rng).await;
                sleep(Duration::from_millis(10)).await;
            }
        });
        Some(Exchanges { coordinator: parties[0].id, participant: parties[1].id, places, episode })
    }

    /// Makes one exchange, with a fault after one of its phases. It must succeed.
    fn survives(
        &self,
        run: &mut Run,
        phase: (MinistryId, Phase),
        fault: impl FnOnce(&mut Run) -> bool,
    ) -> bool {
        let ([from, to], episode) = (self.places.clone(), self.episode.clone());
        let shared = run.shared.clone();
        start(run, "writer", |client| async move {
            episode.change(&client, Change::Rename(from, to, RenameMode::Exchange)).await?;
            episodes::inspect(&shared, &client).await?;
            Ok(client)
        });
        until_phase(run, phase)
            && fault(run)
            && run.until("the exchange ends", RECOVERS, |run| run.shared.working() == 0)
            && recover(run)
    }
}

pub fn crashes(run: &mut Run) -> bool {
    let Some(exchanges) = Exchanges::begin(run) else { return false };
    let Exchanges { coordinator, participant, .. } = exchanges;
    // The root ministry has the rename mutex.
    let phases = [
        (MinistryId::ROOT, Phase::Locked),
        (coordinator, Phase::Locked),
        (participant, Phase::Locked),
        (coordinator, Phase::Committed),
        (participant, Phase::Unlocked),
        (MinistryId::ROOT, Phase::Unlocked),
        (coordinator, Phase::Forgotten),
    ];
    let survives = [Some(coordinator), Some(participant), None].into_iter().all(|victim| {
        phases.into_iter().all(|phase| exchanges.survives(run, phase, |run| kill(run, victim)))
    });
    let shared = run.shared.clone();
    survives
        && call(run, |client| async move { episodes::inspect(&shared, &client).await }).is_some()
}

pub fn delays(run: &mut Run) -> bool {
    let Some(exchanges) = Exchanges::begin(run) else { return false };
    let Exchanges { coordinator, participant, .. } = exchanges;
    // A query for a locked name waits, but one for its directory is answered.
    let directory = exchanges.places[1].0;
    run.world.start_client("watcher", move |link, security, mut rng| async move {
        let client = connect(link, security, &mut rng).await;
        loop {
            client.getattr(&me(), directory).await.expect("its minister serves");
            sleep(Duration::from_millis(DELAY / 10)).await;
        }
    });
    // Only the coordinator has the new name.
    let late_finish = |run: &mut Run| {
        let is_sound = delay(run, coordinator, participant);
        oracle::check_locked(directory);
        is_sound
    };
    // The participant inquires about a transaction that no longer runs, and has no commit record yet.
    let late_commit = |run: &mut Run| stall_log(run, coordinator, participant);
    exchanges.survives(run, (coordinator, Phase::Committed), late_finish)
        && exchanges.survives(run, (participant, Phase::Locked), late_commit)
}

/// Lets the disks of a minister and of one clerk hang. Nothing commits meanwhile, but the other clerk
/// renews the minister's lease, so that it answers reads.
fn stall_log(run: &mut Run, ministry: MinistryId, spared: MinistryId) -> bool {
    let [of, spared] = [ministry, spared].map(|id| &run.map().ministries[&id]);
    let clerks = of.members.iter().filter(|node| Some(**node) != of.minister);
    let clerk = clerks.min_by_key(|node| spared.members.contains(node));
    let clerk = clerk.and_then(|node| run.world.number(*node)).expect("it has clerks");
    let nodes = [minister(run, ministry), clerk];
    nodes.into_iter().for_each(|node| run.world.slow_disk(node, Some(HANGS)));
    let is_sound = run.steps(DELAY);
    nodes.into_iter().for_each(|node| run.world.slow_disk(node, None));
    is_sound
}

pub fn loops(run: &mut Run) -> bool {
    let Some(parties) = come_up(run) else { return false };
    let phases = [None, Some(Phase::Locked), Some(Phase::Committed)];
    phases.into_iter().all(|phase| move_into_each_other(run, parties, phase))
}

/// Moves `/a` into `b/inner`, and `b` into `/a/inner`. The two lock no common inode. The second move
/// begins with the first one, or after one of its phases in the root ministry, which coordinates it.
fn move_into_each_other(run: &mut Run, [of_a, of_b]: [Party; 2], after: Option<Phase>) -> bool {
    let name = trace::tick().to_string();
    let created = name.clone();
    let inner = call(run, move |client| async move {
        let a = mkdir(&client, of_a.top, &created).await?;
        let b = mkdir(&client, of_b.top, &created).await?;
        let name = created.as_bytes();
        client
            .rename(&me(), (of_a.top, name), (InodeId::ROOT, name), RenameMode::NoReplace)
            .await?;
        Ok([mkdir(&client, a, "inner").await?, mkdir(&client, b, "inner").await?])
    });
    let Some([in_a, in_b]) = inner.filter(|_| recover(run)) else { return false };
    let results = Arc::new(Mutex::new(Vec::new()));
    let start_move = |run: &mut Run, from, to| {
        let (results, name) = (Arc::clone(&results), name.clone().into_bytes());
        start(run, "mover", move |client| async move {
            let result =
                client.rename(&me(), (from, &name), (to, &name), RenameMode::NoReplace).await;
            results.lock().push(result);
            Ok(client)
        });
    };
    start_move(run, InodeId::ROOT, in_b);
    if after.is_some_and(|phase| !until_phase(run, (MinistryId::ROOT, phase))) {
        return false;
    }
    start_move(run, of_b.top, in_a);
    // Meanwhile, the owner of `a` still has its old parent.
    let have_ended = (after != Some(Phase::Committed) || delay(run, MinistryId::ROOT, of_a.id))
        && until_working(run, 0)
        && recover(run);
    let results = results.lock().clone();
    if !results.contains(&Ok(())) || !results.contains(&Err(FsError::Invalid)) {
        trace::breach(format_args!("two moves that would form a loop were answered: {results:?}"));
    }
    have_ended
}
