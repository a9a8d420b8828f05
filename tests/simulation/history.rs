//! The history of the clients' requests and answers, which determines the permitted results.
//!
//! Every object has one owner, which makes one change of it at a time. So the location of the
//! object is known after each answer. After an *unknown* answer it is in one of two places, and the
//! owner no longer changes it. Names and contents have serial numbers, so that unexpected ones are
//! detected.
//!
//! All clients read two objects while their owner changes them: the *token*, a file that is renamed
//! repeatedly, and the *register*, a file that is written repeatedly. Both have increasing numbers.
//! A read must not return a number lower than one that was acknowledged or seen before the read
//! began, nor one higher than those requested before it ended.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use ministry_types::routing::Routing;
use ministry_types::{Attributes, FileKind, FsError, InodeId, NodeId};
use parking_lot::Mutex;

use crate::appends::Logs;
use crate::episodes::Episodes;
use crate::pages::Files;
use crate::run::CLIENTS;
use crate::shelf::Shelf;
use crate::trace;
use crate::transactions::Transactions;
use crate::trees::Tree;
use crate::workloads::Workload;

/// A name in one of the directories.
pub type Name = (Directory, String);

/// The directories of the workload in which each change waits for the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Directory {
    /// For objects that are created and moved.
    First,
    /// For objects that are created and moved.
    Second,
    /// For the token.
    Ring,
    /// For names that all clients try to create.
    Contest,
}

impl Directory {
    /// All directories.
    pub const ALL: [Directory; 4] =
        [Directory::First, Directory::Second, Directory::Ring, Directory::Contest];

    /// Returns its name in the root.
    pub fn name(self) -> &'static str {
        match self {
            Directory::First => "first",
            Directory::Second => "second",
            Directory::Ring => "ring",
            Directory::Contest => "contest",
        }
    }
}

/// An object with one owner.
#[derive(Debug, Clone)]
pub struct Item {
    /// File type.
    pub kind: FileKind,
    /// Inode, if an answer contained it.
    pub inode: Option<InodeId>,
    /// Possible locations; only one, unless the last answer was *unknown*.
    pub places: Vec<Option<Name>>,
    /// Possible contents.
    pub contents: Vec<Vec<u8>>,
}

/// A number that one client changes and all read.
#[derive(Debug, Clone, Copy, Default)]
pub struct Number {
    /// Highest number that was acknowledged or seen.
    pub floor: u64,
    /// Highest number that was requested.
    pub issued: u64,
}

/// The client that writes the register.
pub const REGISTER_WRITER: usize = 1;

/// Numbers of answers by type.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    /// Successful changes.
    pub done: u64,
    /// *Unknown* answers.
    pub unknown: u64,
    /// Reads of the token or the register.
    pub reads: u64,
}

/// The history; see the module.
#[derive(Debug, Default)]
pub struct History {
    /// What the clients do.
    pub workloads: Vec<Workload>,
    /// The newest decisions that a node has adopted.
    pub routing: Arc<Routing>,
    /// Inodes of the directories.
    pub directories: BTreeMap<Directory, InodeId>,
    /// All objects.
    pub items: Vec<Item>,
    /// By name in the contest: successful and unknown creations.
    pub contests: BTreeMap<String, (u32, u32)>,
    /// The file that is renamed repeatedly.
    pub token: (InodeId, Number),
    /// The file that is written repeatedly.
    pub register: (InodeId, Number),
    /// Highest number of the register that another client than its writer has read.
    pub register_shown: u64,
    /// When the writer of the register was stopped or cut off for long, and its newest number at the end of that.
    register_stops: Vec<(Range<u64>, u64)>,
    /// A file that gets several names.
    pub anchor: InodeId,
    /// The file that all clients lock.
    pub locked: InodeId,
    /// When an owner has certainly held its lock, in milliseconds.
    pub lock_periods: Vec<Range<u64>>,
    /// The directory in which clients make changes without the minister.
    pub shelf: Shelf,
    /// The directories that clients fill with new files.
    pub trees: Vec<Tree>,
    /// The directories for changes across ministries.
    pub transactions: Transactions,
    /// The names that such changes have given to objects.
    pub episodes: Episodes,
    /// Number of trees that were removed with one call, and checked.
    pub removed_trees: u64,
    /// The files with data on the storage nodes.
    pub files: Files,
    /// The files to which all clients append.
    pub logs: Logs,
    /// Those of them that are in use, by writer.
    pub slots: Vec<usize>,
    /// Those of them that were compared with the history at the end.
    pub inspected: Vec<Attributes>,
    /// Whether each client writes file data later.
    pub write_later: [bool; CLIENTS],
    /// Whether each client was stopped for so long that others no longer waited for it.
    pub was_stopped: [bool; CLIENTS],
    /// The node that has lost its disks.
    pub wiped: Option<NodeId>,
    /// Numbers of answers by type.
    pub counts: Counts,
    serial: u64,
}

/// State that all clients share.
#[derive(Debug, Clone, Default)]
pub struct Shared(Arc<Mutex<SharedState>>);

#[derive(Debug, Default)]
struct SharedState {
    history: History,
    stopping: bool,
    working: usize,
}

impl Shared {
    /// Reads or changes the history.
    pub fn with<R>(&self, work: impl FnOnce(&mut History) -> R) -> R {
        work(&mut self.0.lock().history)
    }

    /// Stops the clients.
    pub fn stop(&self) {
        self.0.lock().stopping = true;
    }

    /// Returns whether the clients must stop.
    pub fn is_stopping(&self) -> bool {
        self.0.lock().stopping
    }

    /// Returns the number of running clients.
    pub fn working(&self) -> usize {
        self.0.lock().working
    }

    /// Counts a client that starts or stops.
    pub fn works(&self, begins: bool) {
        let working = &mut self.0.lock().working;
        *working = if begins { *working + 1 } else { *working - 1 };
    }
}

/// All names by directory, with their inodes.
pub type Listing = BTreeMap<Name, InodeId>;

impl History {
    /// Returns the next serial number.
    pub fn serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Records that a client is stopped or cut off for so long that others no longer wait for it. They may not see the
    /// last data that it writes up to the time `until`.
    pub fn stopped(&mut self, client: usize, until: u64) {
        self.was_stopped[client] = true;
        self.shelf.stopped(client, until);
        if client == REGISTER_WRITER {
            self.register_stops.push((trace::tick()..until, self.register.1.issued));
        }
        if self.write_later[client] {
            self.files.is_stopped(client, until);
        }
    }

    /// Returns whether a client may have lost changes in its own directories. Its calls can then fail without an effect.
    pub fn may_have_lost(&self, client: usize) -> bool {
        self.was_stopped[client] && self.write_later[client]
    }

    /// Records a write of the register before it is requested.
    pub fn ask_register(&mut self, number: u64) {
        self.register.1.issued = number;
        for (_, issued) in
            self.register_stops.iter_mut().filter(|(time, _)| time.contains(&trace::tick()))
        {
            *issued = number;
        }
    }

    /// Returns whether this write of the register may be missing (docs/durability.md): its writer was stopped for long, and a
    /// new minister has begun since.
    pub fn register_may_lack(&self, number: u64) -> bool {
        let may_lack = |(time, issued): &(Range<u64>, u64)| {
            number <= *issued && trace::has_since(time.start, "reclaim complete")
        };
        self.register_stops.iter().any(may_lack)
    }

    /// Returns the inode of a directory.
    pub fn directory(&self, directory: Directory) -> InodeId {
        self.directories.get(&directory).copied().expect("the directories are made first")
    }

    /// Records a change before it is requested. From now on, the item may be at the new location.
    pub fn ask(&mut self, item: usize, place: Option<Name>) {
        self.items[item].places.push(place);
    }

    /// Records the answer. Returns whether the owner can continue to change the item.
    pub fn answer(&mut self, what: &str, item: usize, result: Result<(), FsError>) -> bool {
        let places = &mut self.items[item].places;
        trace::note(format_args!("{what}: {result:?}"));
        match result {
            Ok(()) => {
                places.drain(..places.len() - 1);
                self.counts.done += 1;
                true
            }
            Err(FsError::TimedOut) => {
                self.counts.unknown += 1;
                false
            }
            Err(error) => {
                trace::breach(format_args!("{what} was answered: {error}"));
                false
            }
        }
    }

    /// Checks that a number that was read is between `floor` and the highest requested one.
    pub fn seen(what: &str, number: &mut Number, floor: u64, found: u64) {
        trace::note(format_args!("{what}: {found}"));
        if found < floor || found > number.issued {
            trace::breach(format_args!(
                "{what} shows {found}, must be from {floor} to {}",
                number.issued
            ));
        }
        number.floor = number.floor.max(found);
    }

    /// Compares the final listing of all directories with the history.
    pub fn check(&self, listing: &Listing) {
        let mut explained: BTreeSet<&Name> = BTreeSet::new();
        for item in &self.items {
            let found: Vec<&Name> = item
                .places
                .iter()
                .flatten()
                .filter(|name| match listing.get(*name) {
                    Some(inode) => item.inode.is_none_or(|known| known == *inode),
                    None => false,
                })
                .collect::<BTreeSet<_>>()
                .into_iter()
                .collect();
            explained.extend(found.iter().copied());
            let missing = found.is_empty() && !item.places.contains(&None);
            if missing {
                trace::breach(format_args!("lost: {item:?} is nowhere"));
            }
            if found.len() > 1 {
                trace::breach(format_args!("{item:?} is at {found:?} at once"));
            }
        }
        for name in listing.keys().filter(|(directory, _)| is_private(*directory)) {
            if !explained.contains(name) {
                trace::breach(format_args!("phantom: {name:?} should not be there"));
            }
        }
        self.check_contests(listing);
    }

    fn check_contests(&self, listing: &Listing) {
        for (name, (done, unknown)) in &self.contests {
            let there = listing.contains_key(&(Directory::Contest, name.clone()));
            if *done > 1 {
                trace::breach(format_args!("{name} was made by {done} clients"));
            }
            if *done == 1 && !there {
                trace::breach(format_args!("lost: {name}, which one client made"));
            }
            if done + unknown == 0 {
                trace::breach(format_args!("{name} was never made, but clients found it there"));
            }
        }
        let contest = listing.keys().filter(|(directory, _)| *directory == Directory::Contest);
        for (_, name) in contest {
            if !self.contests.contains_key(name) {
                trace::breach(format_args!("phantom: {name} in the contest"));
            }
        }
    }
}

/// Returns whether each name in the directory has one owner.
fn is_private(directory: Directory) -> bool {
    matches!(directory, Directory::First | Directory::Second)
}
