//! The environment of a case: an empty folder and the actors.

use std::sync::Arc;

use crate::actor::{ANN, Actor, BEN, CAT, ROOT, User};
use crate::raw::{self, Stat};
use crate::spread::Spread;

/// Longer than a tick of the kernel's clock, so that later changes get different times.
const TICK_MS: u64 = 11;

/// The actors, with the same empty folder as working folder. `far` and `far_ann` access it through
/// another mount of the cluster. All umasks are 0.
#[derive(Debug)]
pub struct Scene {
    pub root: Actor,
    pub ann: Actor,
    pub ben: Actor,
    pub cat: Actor,
    pub far: Actor,
    pub far_ann: Actor,
    near: String,
    away: String,
}

impl Scene {
    /// Creates the actors, without a folder.
    pub fn new(spread: Option<&Arc<Spread>>) -> Scene {
        Scene {
            root: Actor::new(ROOT).spreading(spread),
            ann: Actor::new(ANN).spreading(spread),
            ben: Actor::new(BEN).spreading(spread),
            cat: Actor::new(CAT).spreading(spread),
            far: Actor::new(ROOT),
            far_ann: Actor::new(ANN),
            near: String::new(),
            away: String::new(),
        }
    }

    /// Changes the working folder of all actors; `near` and `far` are two paths to it.
    pub fn go(&mut self, near: &str, far: &str) {
        self.near = near.to_owned();
        self.away = far.to_owned();
        for actor in [&self.root, &self.ann, &self.ben, &self.cat] {
            actor.umask(0);
            actor.chdir(near).ok();
        }
        for actor in [&self.far, &self.far_ann] {
            actor.umask(0);
            actor.chdir(far).ok();
        }
    }

    /// Returns the absolute path of the folder.
    pub fn path(&self) -> &str {
        &self.near
    }

    /// Creates another process of this user, with its own open files and record locks.
    pub fn process(&self, user: User) -> Actor {
        let actor = Actor::with_own_files(user);
        actor.umask(0);
        actor.chdir(self.path()).ok();
        actor
    }

    /// Creates another process of this user that accesses the folder through the other mount.
    pub fn far_process(&self, user: User) -> Actor {
        let actor = Actor::with_own_files(user);
        actor.umask(0);
        actor.chdir(&self.away).ok();
        actor
    }

    /// Creates a file with an owner and a mode, as root.
    #[track_caller]
    pub fn file(&self, name: &str, owner: User, mode: u32) {
        self.root.put(name, "content\n");
        self.give(name, owner, mode);
    }

    /// Creates a folder with an owner and a mode, as root.
    #[track_caller]
    pub fn folder(&self, name: &str, owner: User, mode: u32) {
        self.root.mkdir(name, 0o700).ok();
        self.give(name, owner, mode);
    }

    /// Sets owner, group and mode.
    #[track_caller]
    pub fn give(&self, name: &str, owner: User, mode: u32) {
        self.root.chown(name, owner.id, owner.group).ok();
        self.root.chmod(name, mode).ok();
    }

    /// Returns the attributes as root, without following a symbolic link.
    #[track_caller]
    pub fn stat(&self, name: &str) -> Stat {
        self.root.lstat(name).ok()
    }

    /// Returns the permission bits.
    #[track_caller]
    pub fn mode(&self, name: &str) -> u32 {
        self.stat(name).permissions()
    }

    /// Records the times of these names; later changes get later times.
    #[track_caller]
    pub fn watch<const N: usize>(&self, names: [&str; N]) -> Watch<'_, N> {
        let before = names.map(|name| self.stat(name));
        raw::pause(TICK_MS);
        Watch { scene: self, names: names.map(str::to_owned), before }
    }

    /// Waits for the next tick of the clock.
    pub fn tick(&self) {
        raw::pause(TICK_MS);
    }

    /// Requires this mode.
    #[track_caller]
    pub fn has_mode(&self, name: &str, expected: u32) {
        let found = self.mode(name);
        assert!(found == expected, "the mode of {name}: expected {expected:#o}, found {found:#o}");
    }

    /// Requires this owner and group.
    #[track_caller]
    pub fn has_owner(&self, name: &str, user: u32, group: u32) {
        let found = self.stat(name);
        same(&format!("owner and group of {name}"), (found.user, found.group), (user, group));
    }

    /// Requires this link count.
    #[track_caller]
    pub fn has_links(&self, name: &str, expected: u64) {
        same(&format!("link count of {name}"), self.stat(name).links, expected);
    }

    /// Requires this size.
    #[track_caller]
    pub fn has_size(&self, name: &str, expected: i64) {
        same(&format!("size of {name}"), self.stat(name).size, expected);
    }

    /// Requires that the name does not exist.
    #[track_caller]
    pub fn is_gone(&self, name: &str) {
        self.root.lstat(name).fails(libc::ENOENT);
    }
}

/// Recorded times of names.
#[derive(Debug)]
pub struct Watch<'a, const N: usize> {
    scene: &'a Scene,
    names: [String; N],
    before: [Stat; N],
}

impl<const N: usize> Watch<'_, N> {
    /// Requires that exactly these times of each name have changed, in the order of the names: `m`
    /// is mtime, `c` is ctime. Does not check atime.
    #[track_caller]
    pub fn moved(&self, expected: [&str; N]) {
        for ((name, before), expected) in self.names.iter().zip(&self.before).zip(expected) {
            moved(name, before, &self.scene.stat(name), expected);
        }
    }
}

/// Requires that exactly these times differ between two states of one file.
#[track_caller]
pub fn moved(name: &str, before: &Stat, after: &Stat, expected: &str) {
    let times =
        [('m', "mtime", before.mtime, after.mtime), ('c', "ctime", before.ctime, after.ctime)];
    for (letter, word, before, after) in times {
        if expected.contains(letter) {
            assert!(
                after > before,
                "the {word} of {name}: expected to move on, found {after} after {before}"
            );
        } else {
            assert!(
                after == before,
                "the {word} of {name}: expected to stay, found {after} after {before}"
            );
        }
    }
}

/// Requires two equal values.
#[track_caller]
pub fn same<T: PartialEq + std::fmt::Debug>(what: &str, found: T, expected: T) {
    assert!(found == expected, "{what}: expected {expected:?}, found {found:?}");
}

/// Requires a condition.
#[track_caller]
pub fn holds(what: &str, holds: bool) {
    assert!(holds, "expected: {what}");
}
