//! The *shelf*: an existing directory in which clients make changes without the minister.
//!
//! One writer at a time creates, renames and removes names in it, and records each state. The turn passes between
//! the writers. All clients read the shelf. A read must show a state that is at least as new as the last one that was
//! acknowledged before the read began.
//!
//! If a client is stopped for long, its last changes may be lost. Until a writer has looked at the shelf again, a read
//! may then show any state since the last one that was synced, or that a reader has seen. The same holds for a turn that begins
//! while its writer is cut off from some nodes, because the next minister may be one of these.
//!
//! The writers are further clients on the same hosts, so that their lost changes fail no other call.

use std::collections::BTreeSet;
use std::time::Duration;

use ministry_client::{Client, NewObject};
use ministry_types::operations::RenameMode;
use ministry_types::{FsError, InodeId};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IteratorRandom;
use tokio::time::sleep;

use crate::clients::me;
use crate::history::Shared;
use crate::run::CLIENTS;
use crate::trace;

/// Most names on the shelf.
const NAMES_MAX: usize = 24;

/// The names on the shelf. Those of directories begin with `d`.
type State = BTreeSet<String>;

/// A change: the name that disappears, and the one that appears.
#[derive(Debug, Clone)]
struct Change {
    old: Option<String>,
    new: Option<String>,
}

impl Change {
    /// Returns the state after the change. `None`: it fails in this state.
    fn after(&self, state: &State) -> Option<State> {
        let mut state = state.clone();
        if self.old.as_ref().is_some_and(|old| !state.remove(old)) {
            return None;
        }
        state.extend(self.new.clone());
        Some(state)
    }
}

/// The history of the shelf.
#[derive(Debug, Default)]
pub struct Shelf {
    inode: InodeId,
    /// All states that it may have had.
    states: Vec<State>,
    /// Index of the newest state that was acknowledged.
    floor: usize,
    /// Index of the newest state that cannot be lost.
    durable: usize,
    /// The change that is under way.
    pending: Option<Change>,
    /// The file that was removed last, and the index of the state without it.
    removed: Option<(InodeId, usize)>,
    /// The writer.
    turn: usize,
    /// Number of long stops of clients.
    stops: u64,
    /// That number when a writer has last looked at the shelf.
    known_stops: u64,
    /// When the long stops of each client end.
    stopped_until: [u64; CLIENTS],
    /// The last turn began during a long stop of its writer.
    is_exposed: bool,
    /// The last change of such a turn. It may be made after the earlier ones were lost.
    exposed_change: Option<Change>,
}

/// What was certain when a read began.
#[derive(Debug, Clone, Copy)]
struct Begun {
    floor: usize,
    durable: usize,
    known_stops: u64,
    is_exposed: bool,
}

impl Shelf {
    /// Begins the history of an empty directory.
    pub fn new(inode: InodeId) -> Shelf {
        Shelf { inode, states: vec![State::new()], ..Shelf::default() }
    }

    /// Records that a client is stopped for so long that its last changes may be lost.
    pub fn stopped(&mut self, client: usize, until: u64) {
        self.stopped_until[client] = self.stopped_until[client].max(until);
        self.stops += 1;
        if let Some(change) = &self.pending {
            // It may be made after the loss.
            let after = self.states[self.durable..].iter().filter_map(|state| change.after(state));
            self.states.extend(after.collect::<Vec<_>>());
        }
    }

    /// Returns the number of changes and listings by its writers.
    pub fn operations(&self) -> u64 {
        self.floor as u64
    }

    fn begin(&self) -> Begun {
        let Shelf { floor, durable, known_stops, is_exposed, .. } = *self;
        Begun { floor, durable, known_stops, is_exposed }
    }

    /// Returns whether a read must show all changes that were acknowledged before it.
    fn is_complete(&self, begun: Begun) -> bool {
        self.stops == begun.known_stops && !begun.is_exposed
    }

    /// Returns the index of the oldest state that a read may show.
    fn oldest(&self, begun: Begun) -> usize {
        if self.is_complete(begun) { begun.floor.max(begun.durable) } else { begun.durable }
    }

    /// Checks a state that is in the log.
    fn seen(&mut self, begun: Begun, found: &State) {
        let oldest = self.oldest(begun);
        let follows_loss = |change: &Change| {
            self.states[oldest..].iter().any(|state| change.after(state).as_ref() == Some(found))
        };
        match self.states[oldest..].iter().position(|state| state == found) {
            Some(offset) => self.durable = self.durable.max(oldest + offset),
            None if begun.is_exposed && self.exposed_change.as_ref().is_some_and(follows_loss) => {}
            None => trace::breach(format_args!(
                "the shelf has {found:?}, which is no state since {:?}",
                self.states[oldest]
            )),
        }
    }
}

async fn list(shared: &Shared, client: &Client, attributes: bool) -> Result<State, FsError> {
    let inode = shared.with(|history| history.shelf.inode);
    let listing = client.list(&me(), inode, 0, 2 * NAMES_MAX, attributes).await?;
    let names =
        listing.entries.iter().map(|entry| String::from_utf8_lossy(&entry.name).into_owned());
    Ok(names.collect())
}

/// Lists the shelf and checks the result. The client must not be a writer.
pub async fn check(shared: &Shared, client: &Client) -> Result<(), FsError> {
    let begun = shared.with(|history| history.shelf.begin());
    // The client caches the files, by the listing or by a prefetch.
    let attributes = trace::tick().is_multiple_of(2);
    let found = list(shared, client, attributes).await?;
    trace::note(format_args!("the shelf has {found:?}"));
    shared.with(|history| history.shelf.seen(begun, &found));
    let inode = shared.with(|history| history.shelf.inode);
    for name in found.iter().take(if attributes { 0 } else { 3 }) {
        match client.lookup(&me(), inode, name.as_bytes()).await {
            Ok(_) | Err(FsError::NotFound) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Checks that the file that was removed last has no name. This does not use the directory.
async fn check_removed(shared: &Shared, client: &Client) -> Result<(), FsError> {
    let (begun, removed) = shared.with(|history| (history.shelf.begin(), history.shelf.removed));
    let Some((file, index)) = removed else { return Ok(()) };
    let links = match client.getattr(&me(), file).await {
        Err(FsError::Stale) => 0,
        found => found?.links,
    };
    if links > 0 && shared.with(|history| history.shelf.is_complete(begun)) {
        trace::breach(format_args!("inode {file} has a name after its removal in state {index}"));
    }
    Ok(())
}

/// Reads the shelf from time to time.
pub async fn read(shared: Shared, client: Client, mut rng: SmallRng) {
    while !shared.is_stopping() {
        sleep(Duration::from_millis(rng.random_range(1..1_500))).await;
        let checked = match rng.random_bool(0.4) {
            true => check(&shared, &client).await,
            false => check_removed(&shared, &client).await,
        };
        if let Some(error) = checked.err().filter(|error| *error != FsError::TimedOut) {
            trace::breach(format_args!("a read of the shelf was answered: {error}"));
        }
    }
}

/// Changes the shelf whenever this writer has the turn. After an unknown outcome, it keeps the turn and ends.
pub async fn write(number: usize, shared: Shared, client: Client, rng: SmallRng) {
    let mut writer = Writer { shared, client, rng };
    while !writer.shared.is_stopping() {
        sleep(Duration::from_millis(20)).await;
        if writer.shared.with(|history| history.shelf.turn != number) {
            continue;
        }
        match writer.take_turn().await {
            Ok(()) => {
                let next = writer.rng.random_range(0..CLIENTS);
                writer.shared.with(|history| history.shelf.turn = next);
            }
            Err(FsError::TimedOut) => break,
            // Reports a loss, or follows one.
            Err(FsError::Damaged | FsError::NotFound)
                if writer.shared.with(|history| history.was_stopped[number]) => {}
            Err(error) => trace::breach(format_args!("the shelf's writer was answered: {error}")),
        }
    }
    writer.client.shutdown().await.ok();
}

struct Writer {
    shared: Shared,
    client: Client,
    rng: SmallRng,
}

impl Writer {
    fn with<T>(&self, work: impl FnOnce(&mut Shelf) -> T) -> T {
        self.shared.with(|history| work(&mut history.shelf))
    }

    /// Finds the present state, and makes changes until a client is stopped or the turn ends.
    async fn take_turn(&mut self) -> Result<(), FsError> {
        let (inode, begun, stops) = self.with(|shelf| (shelf.inode, shelf.begin(), shelf.stops));
        self.client.fsync_directory(inode).await?;
        let mut state = list(&self.shared, &self.client, false).await?;
        self.with(|shelf| {
            shelf.seen(begun, &state);
            shelf.states.push(state.clone());
            (shelf.floor, shelf.durable) = (shelf.states.len() - 1, shelf.states.len() - 1);
            (shelf.known_stops, shelf.pending, shelf.removed) = (stops, None, None);
            shelf.is_exposed = trace::tick() < shelf.stopped_until[shelf.turn];
        });
        for _ in 0..self.rng.random_range(1..120) {
            if self.shared.is_stopping() || self.with(|shelf| shelf.stops != stops) {
                break;
            }
            state = self.change(inode, &state).await?;
            if self.rng.random_bool(0.03) {
                self.client.fsync_directory(inode).await?;
                self.with(|shelf| shelf.durable = shelf.durable.max(shelf.floor));
            }
            sleep(Duration::from_millis(self.rng.random_range(1..20))).await;
        }
        Ok(())
    }

    fn draw(&mut self, state: &State) -> Change {
        let serial = self.shared.with(|history| history.serial());
        let is_full = self.rng.random_range(0..NAMES_MAX) < state.len();
        let old = state.iter().choose(&mut self.rng).cloned();
        match old {
            Some(old) if self.rng.random_bool(0.3) => {
                Change { new: Some(format!("{}{serial}", &old[..1])), old: Some(old) }
            }
            Some(old) if is_full => Change { old: Some(old), new: None },
            _ => {
                let kind = if self.rng.random_bool(0.2) { 'd' } else { 'f' };
                Change { old: None, new: Some(format!("{kind}{serial}")) }
            }
        }
    }

    /// Makes one change. Returns the state after it.
    async fn change(&mut self, shelf: InodeId, state: &State) -> Result<State, FsError> {
        let change = self.draw(state);
        let after = change.after(state).expect("it was drawn for this state");
        let index = self.with(|shelf| {
            shelf.states.push(after.clone());
            shelf.pending = Some(change.clone());
            if shelf.is_exposed {
                shelf.exposed_change = Some(change.clone());
            }
            shelf.states.len() - 1
        });
        let made = self.carry_out(shelf, &change).await;
        trace::note(format_args!("the shelf to state {index}, {change:?}: {made:?}"));
        let removed = made?;
        self.with(|shelf| {
            (shelf.floor, shelf.pending) = (index, None);
            shelf.removed = removed.map(|file| (file, index)).or(shelf.removed);
        });
        Ok(after)
    }

    /// Returns the file that the change has removed.
    async fn carry_out(&self, shelf: InodeId, change: &Change) -> Result<Option<InodeId>, FsError> {
        let (client, me) = (&self.client, me());
        match (change.old.as_ref().map(String::as_bytes), change.new.as_ref().map(String::as_bytes))
        {
            (Some(old), Some(new)) => {
                client.rename(&me, (shelf, old), (shelf, new), RenameMode::NoReplace).await?;
            }
            (Some(old @ [b'd', ..]), None) => client.rmdir(&me, shelf, old).await?,
            (Some(old), None) => {
                let file = client.lookup(&me, shelf, old).await?.inode;
                client.unlink(&me, shelf, old).await?;
                return Ok(Some(file));
            }
            (None, Some(new @ [b'd', ..])) => {
                client.create(&me, shelf, new, NewObject::directory(0o755)).await?;
            }
            (None, Some(new)) => {
                drop(client.create(&me, shelf, new, NewObject::file(0o644)).await?)
            }
            (None, None) => unreachable!("a change has a name"),
        }
        Ok(None)
    }
}
