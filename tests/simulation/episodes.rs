//! The history of changes of names across ministries, and the reads that check it.
//!
//! In an *episode*, one writer creates a few objects and changes their names, one call at a time. Nobody
//! else changes these names. The first error ends the episode, so only its last change can have an
//! unknown outcome.
//!
//! # Invariants
//!
//! A read of one name shows a state that is at least as new as any that was acknowledged, or seen
//! through any name, before the read began. So nobody sees both names of a rename, or neither.
//!
//! Link counts may lag until the change is acknowledged.
//!
//! Nothing is known of an episode whose writer was stopped for long before it had synced the new objects.

use std::collections::{BTreeMap, BTreeSet};

use ministry_client::Client;
use ministry_types::operations::RenameMode;
use ministry_types::{FileKind, FsError, InodeId};
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use crate::clients::{list_all, me};
use crate::history::Shared;
use crate::trace;

/// A directory and a name in it.
pub type Place = (InodeId, String);
/// The objects of an episode, by their names.
pub type State = BTreeMap<Place, InodeId>;

/// A change that must succeed.
#[derive(Debug, Clone)]
pub enum Change {
    Rename(Place, Place, RenameMode),
    Link(InodeId, Place),
    Unlink(Place),
    RemoveDirectory(Place),
}

impl Change {
    /// Returns the names that change. The first one is in the coordinator's ministry.
    fn places(&self) -> Vec<Place> {
        match self.clone() {
            Change::Rename(from, to, _) => vec![from, to],
            Change::Link(_, at) | Change::Unlink(at) | Change::RemoveDirectory(at) => vec![at],
        }
    }

    fn after(&self, mut state: State) -> State {
        match self.clone() {
            Change::Rename(from, to, mode) => {
                let moved = state.remove(&from).expect("the name exists");
                let displaced = state.insert(to, moved).filter(|_| mode == RenameMode::Exchange);
                state.extend(displaced.map(|inode| (from, inode)));
            }
            Change::Link(inode, at) => _ = state.insert(at, inode),
            Change::Unlink(at) | Change::RemoveDirectory(at) => _ = state.remove(&at),
        }
        state
    }

    async fn send(&self, client: &Client) -> Result<(), FsError> {
        match self {
            Change::Rename(from, to, mode) => {
                client
                    .rename(&me(), (from.0, from.1.as_bytes()), (to.0, to.1.as_bytes()), *mode)
                    .await
            }
            Change::Link(inode, at) => {
                client.link(&me(), *inode, at.0, at.1.as_bytes()).await.map(drop)
            }
            Change::Unlink(at) => client.unlink(&me(), at.0, at.1.as_bytes()).await,
            Change::RemoveDirectory(at) => client.rmdir(&me(), at.0, at.1.as_bytes()).await,
        }
    }
}

/// The histories of all episodes.
#[derive(Debug, Default)]
pub struct Episodes {
    all: Vec<Versions>,
    /// The episode and the names of the change that was requested last.
    newest: Option<(usize, Vec<Place>)>,
    /// Number of checked reads that began during a change of their episode.
    pub concurrent_reads: u64,
}

#[derive(Debug)]
struct Versions {
    /// The first state, and that after each requested change.
    states: Vec<State>,
    known: Known,
    /// The directories that were created in a journal. Until they are logged, others find them only by name.
    journaled: Vec<InodeId>,
}

#[derive(Debug, Clone, Copy)]
struct Known {
    /// Index of the newest state that was acknowledged.
    acknowledged: usize,
    /// Index of the newest state that was acknowledged or seen.
    floor: usize,
    /// The client whose journals may still have the creation of the objects.
    unsynced_at: Option<usize>,
}

/// Refers to one episode in the history.
#[derive(Clone)]
pub struct Episode {
    shared: Shared,
    index: usize,
}

impl Episode {
    /// Begins an episode with these objects. `unsynced_at`: the client that can still lose them.
    pub fn begin(shared: &Shared, state: State, unsynced_at: Option<usize>) -> Episode {
        let known = Known { acknowledged: 0, floor: 0, unsynced_at };
        let index = shared.with(|history| {
            history.episodes.all.push(Versions {
                states: vec![state],
                known,
                journaled: Vec::new(),
            });
            history.episodes.all.len() - 1
        });
        Episode { shared: shared.clone(), index }
    }

    fn with<T>(&self, work: impl FnOnce(&mut Versions) -> T) -> T {
        self.shared.with(|history| work(&mut history.episodes.all[self.index]))
    }

    /// Returns the newest state that was acknowledged.
    pub fn state(&self) -> State {
        self.with(|of| of.states[of.known.acknowledged].clone())
    }

    /// Records which directories were created in a journal.
    pub fn mark_journaled(&self, directories: Vec<InodeId>) {
        self.with(|of| of.journaled = directories);
    }

    /// Records that the creation of the objects is in the logs.
    pub fn mark_synced(&self) {
        self.with(|of| of.known.unsynced_at = None);
    }

    /// Makes a change. After an error, no other one may follow.
    pub async fn change(&self, client: &Client, change: Change) -> Result<(), FsError> {
        let after = change.after(self.state());
        self.with(|of| of.states.push(after));
        self.shared.with(|history| history.episodes.newest = Some((self.index, change.places())));
        let result = change.send(client).await;
        trace::note(format_args!("episode {}, {change:?}: {result:?}", self.index));
        result?;
        // A change within one ministry may be in a journal.
        client.fsync_directory(change.places()[0].0).await?;
        self.with(|Versions { known, .. }| {
            known.acknowledged += 1;
            known.floor = known.acknowledged;
        });
        Ok(())
    }

    /// Reads a name and checks the result. The client must not have it in a journal.
    async fn check(&self, client: &Client, place: &Place, by_listing: bool) -> Result<(), FsError> {
        let (begun, last) = self.with(|of| (of.known, of.states.len() - 1));
        let (found, links) = match read(client, place, by_listing).await {
            Ok((inode, links)) => (Some(inode), links),
            Err(FsError::NotFound | FsError::Stale) => (None, None),
            Err(error) => return Err(error),
        };
        self.shared.with(|history| {
            if begun.unsynced_at.is_some_and(|writer| history.was_stopped[writer]) {
                return;
            }
            history.episodes.concurrent_reads += u64::from(begun.acknowledged < last);
            let Versions { states, known, journaled } = &mut history.episodes.all[self.index];
            if found.is_none() && begun.unsynced_at.is_some() && journaled.contains(&place.0) {
                return;
            }
            let allowed = &states[begun.floor..];
            match allowed.iter().position(|state| state.get(place) == found.as_ref()) {
                Some(offset) => known.floor = known.floor.max(begun.floor + offset),
                None => {
                    trace::breach(format_args!("{place:?} is {found:?}, as in none of {allowed:?}"))
                }
            }
            let names =
                |state: &State| state.values().filter(|inode| Some(**inode) == found).count();
            let allowed = &states[begun.acknowledged..];
            if links.is_some_and(|links| !allowed.iter().any(|state| names(state) == links)) {
                trace::breach(format_args!(
                    "{place:?} has {links:?} links, as in none of {allowed:?}"
                ));
            }
        });
        Ok(())
    }
}

/// Returns the object of a name. After the lookup of a file, also its link count.
async fn read(
    client: &Client,
    (directory, name): &Place,
    by_listing: bool,
) -> Result<(InodeId, Option<usize>), FsError> {
    if by_listing {
        let entries = list_all(client, *directory).await?;
        let entry = entries.iter().find(|entry| entry.name == name.as_bytes());
        return Ok((entry.ok_or(FsError::NotFound)?.inode, None));
    }
    let of = client.lookup(&me(), *directory, name.as_bytes()).await?;
    Ok((of.inode, (of.kind == FileKind::Regular).then_some(of.links as usize)))
}

/// Reads the names of the newest change, in random order.
pub async fn check_newest(shared: &Shared, client: &Client, rng: &mut SmallRng) {
    let newest = shared.with(|history| history.episodes.newest.clone());
    let Some((index, mut places)) = newest else { return };
    let episode = Episode { shared: shared.clone(), index };
    places.shuffle(rng);
    for place in places {
        match episode.check(client, &place, rng.random_bool(0.1)).await {
            Ok(()) | Err(FsError::TimedOut) => {}
            Err(error) => trace::breach(format_args!("a read of {place:?} was answered: {error}")),
        }
    }
}

/// At the end, reads all names that an episode has ever had.
pub async fn inspect(shared: &Shared, client: &Client) -> Result<(), FsError> {
    for index in 0..shared.with(|history| history.episodes.all.len()) {
        let episode = Episode { shared: shared.clone(), index };
        let places: BTreeSet<Place> =
            episode.with(|of| of.states.iter().flat_map(State::keys).cloned().collect());
        // Twice, because the last name can be the first to show a change with an unknown outcome.
        for place in places.iter().chain(&places) {
            episode.check(client, place, false).await?;
        }
    }
    Ok(())
}
