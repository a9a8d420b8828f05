//! Splits and merges directories in the background, while a test uses them.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::sizes::size;
use crate::{Cluster, Program, wait};

/// Time limit for a round that counts, on a busy machine.
const ROUND_MAX: Duration = Duration::from_secs(300);
/// The ministry of the root directory.
const FIRST: u64 = 1;

/// Runs rounds of one split and one merge, for one directory after the other.
///
/// A directory of the first ministry is split off and merged back. Any other ministry is merged into
/// a new one, so that the directories stay in different ministries.
#[derive(Debug)]
pub struct Migrator {
    progress: Arc<Progress>,
    thread: Option<JoinHandle<Rounds>>,
}

#[derive(Debug, Default)]
struct Progress {
    stop: AtomicBool,
    /// Rounds that have moved more than the directory itself.
    rounds: AtomicU64,
}

impl Migrator {
    /// Creates the directories below the root if they are missing, and begins. With small batches, a
    /// tree is divided between two ministries for longer.
    pub fn start(cluster: &Cluster, directories: &[&str], batch_inodes: u32) -> Migrator {
        // A migration that the president begins would make it refuse ours.
        cluster.ctl(&["balance", "off"]).ok();
        let mount = cluster.mount(0).to_owned();
        directories.iter().for_each(|name| fs::create_dir_all(mount.join(name)).expect("a folder"));
        let paths: Vec<String> = directories.iter().map(|name| format!("/{name}")).collect();
        let ctl = cluster.ctl(&["--json", "--timeout", "10m"]).within(ROUND_MAX);
        let rounds = Rounds { ctl, mount, batch_inodes, moved: 0, unmerged: Vec::new() };
        let progress = Arc::new(Progress::default());
        let shared = Arc::clone(&progress);
        Migrator { progress, thread: Some(std::thread::spawn(move || rounds.run(&paths, &shared))) }
    }

    /// Returns whether the test may end: after `MINISTRY_MIGRATIONS` rounds, or a failed one.
    pub fn is_done(&self) -> bool {
        self.progress.rounds.load(Ordering::Relaxed) >= size("MINISTRY_MIGRATIONS", 2, 20)
            || self.thread.as_ref().is_none_or(JoinHandle::is_finished)
    }

    /// Waits until [`Migrator::is_done`].
    pub fn wait(&self) {
        wait::until_true(Duration::MAX, "enough rounds", || self.is_done());
    }

    /// Runs `work` once, and again until [`Migrator::is_done`].
    pub fn repeat(&self, mut work: impl FnMut()) {
        work();
        while !self.is_done() {
            work();
        }
    }

    /// Stops, and completes the merges that files in use have held up. No file may be in use now.
    ///
    /// # Panics
    ///
    /// If a command has failed, or too few rounds have moved inodes.
    pub fn finish(mut self) {
        assert!(self.is_done(), "the test has ended after too few migrations");
        self.progress.stop.store(true, Ordering::Relaxed);
        let thread = self.thread.take().expect("it was started");
        let mut rounds = thread.join().expect("the migrations succeed");
        let (count, held_up) =
            (self.progress.rounds.load(Ordering::Relaxed), rounds.unmerged.len());
        println!(
            "{count} rounds have moved {} inodes; {held_up} merges were held up",
            rounds.moved
        );
        while let Some(ministry) = rounds.unmerged.pop() {
            // The right to write a file outlasts its use by a second.
            wait::until_true(ROUND_MAX, "an idle ministry is merged", || {
                rounds.merge(ministry, FIRST)
            });
        }
    }
}

impl Drop for Migrator {
    fn drop(&mut self) {
        self.progress.stop.store(true, Ordering::Relaxed);
    }
}

#[derive(Debug)]
struct Rounds {
    ctl: Program,
    mount: PathBuf,
    batch_inodes: u32,
    moved: u64,
    /// Ministries that have kept files in use.
    unmerged: Vec<u64>,
}

impl Rounds {
    fn run(mut self, paths: &[String], progress: &Progress) -> Rounds {
        let mut counted = Instant::now();
        for path in paths.iter().cycle().take_while(|_| !progress.stop.load(Ordering::Relaxed)) {
            let before = self.moved;
            self.round(path);
            // Split and merge each move a top directory, and a removed one may be left from before.
            if self.moved - before > 3 {
                progress.rounds.fetch_add(1, Ordering::Relaxed);
                counted = Instant::now();
            }
            assert!(counted.elapsed() < ROUND_MAX, "migrations move nothing");
        }
        self
    }

    fn round(&mut self, path: &str) {
        let (source, target) = match self.owner(path) {
            FIRST => (self.split(path), FIRST),
            owner => (owner, self.new_ministry()),
        };
        let mut is_merged = false;
        // A transaction can hold the directory itself back.
        wait::until_true(ROUND_MAX, "the directory is merged", || {
            is_merged = self.merge(source, target);
            self.owner(path) == target
        });
        self.unmerged.extend((!is_merged).then_some(source));
    }

    fn new_ministry(&mut self) -> u64 {
        fs::create_dir(self.mount.join("spare")).expect("a folder");
        let ministry = self.split("/spare");
        fs::remove_dir(self.mount.join("spare")).expect("an empty folder");
        ministry
    }

    fn owner(&self, path: &str) -> u64 {
        let out = self.ctl.clone().args(["where", "--fs-path", path]).ok();
        let place: Value = serde_json::from_str(&out).expect("JSON");
        place["ministry"]["ministry"].as_u64().expect("a number")
    }

    /// Returns the new ministry. A split that finds everything in use leaves none.
    fn split(&mut self, path: &str) -> u64 {
        wait::until(ROUND_MAX, "a split moves something", || {
            let end = self.migrate(&["split", "--fs-path", path]);
            end["target"].as_u64().filter(|_| end["moved_inodes"] != 0)
        })
    }

    /// Returns whether the source is gone.
    fn merge(&mut self, source: u64, target: u64) -> bool {
        self.migrate(&["merge", &source.to_string(), "--into", &target.to_string()])["state"]
            == "done"
    }

    fn migrate(&mut self, words: &[&str]) -> Value {
        let began = Instant::now();
        let flags = ["--wait", "--batch-inodes", &self.batch_inodes.to_string()];
        let ended = self.ctl.clone().arg("ministry").args(words).args(flags).run();
        let end: Value = serde_json::from_str(&ended.out).unwrap_or_else(|_| panic!("{ended}"));
        let in_use = end["stayed"]["in_use"].as_u64().unwrap_or(0);
        assert!(end["state"] == "done" || (end["state"] == "incomplete" && in_use > 0), "{ended}");
        let moved = end["moved_inodes"].as_u64().expect("a number");
        println!("{}: {moved} moved, {in_use} in use, {:.1?}", words.join(" "), began.elapsed());
        self.moved += moved;
        end
    }
}
