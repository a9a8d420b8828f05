//! A cluster of real processes that are killed, stopped and paused under load.
//!
//! All choices depend on a seed. A failure prints it with the command that repeats the run. The
//! timing depends on the machine, so a repetition makes the same choices, but not with the same
//! schedule. `MINISTRY_ROUNDS` sets how often everything is killed. Needs root.

mod closed_files;
mod everything;
mod firewalls;
mod hosts;
mod links;
mod majority;
mod mounts;
mod one_node;
mod outages;
mod pauses;
mod readers;
mod slow_links;
mod small_files;

use std::time::Duration;

use ministry_tests::Cluster;
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use serde_json::Value;

/// Maximum number of ministries to create until each node is outside of one.
const MINISTRIES_MAX: u64 = 8;
/// Timeout for the programs of a load to continue after a fault: the deadline of an operation.
const GOING_ON: Duration = Duration::from_secs(60);
/// Rest of a program between two operations while a test only waits.
const REST: Duration = Duration::from_millis(100);

/// The source of a test's random choices.
struct Seed {
    test: &'static str,
    number: u64,
    random: SmallRng,
}

impl Seed {
    /// Uses `MINISTRY_SEED`, or else a random seed.
    fn of(test: &'static str) -> Seed {
        let given = std::env::var("MINISTRY_SEED").ok();
        let number = given.map_or_else(
            || u64::from(rand::random::<u32>()),
            |seed| seed.parse().expect("MINISTRY_SEED is a number"),
        );
        println!("seed {number}");
        Seed { test, number, random: SmallRng::seed_from_u64(number) }
    }

    fn millis(&mut self, range: std::ops::Range<u64>) -> Duration {
        Duration::from_millis(self.random.random_range(range))
    }
}

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("repeat it: MINISTRY_SEED={} tests/run faults {}", self.number, self.test);
        }
    }
}

/// Creates ministries until every node is outside of one. Returns the members of each by its
/// number, the minister first. The subtree of ministry `n` is `/n`, except `/` for the first.
fn make_ministries(cluster: &Cluster) -> Vec<(u64, Vec<usize>)> {
    let mut ministries = vec![(1, cluster.members(1))];
    while (0..cluster.nodes()).any(|node| outside(&ministries, node).next().is_none()) {
        let number = ministries.len() as u64 + 1;
        assert!(number <= MINISTRIES_MAX, "a node is in all of {ministries:?}");
        std::fs::create_dir(cluster.mount(0).join(number.to_string())).expect("a folder");
        let made = cluster.create_ministry(&format!("/{number}"));
        assert!(made.status.success(), "{made}");
        ministries.push((number, cluster.members(number)));
    }
    println!("ministries: {ministries:?}");
    ministries
}

/// Returns the ministries of which a node is not a member.
fn outside(ministries: &[(u64, Vec<usize>)], node: usize) -> impl Iterator<Item = u64> {
    let of =
        move |(number, members): &(u64, Vec<usize>)| (!members.contains(&node)).then_some(*number);
    ministries.iter().filter_map(of)
}

/// Returns all appointments so far, from the events.
fn appointments(cluster: &Cluster) -> Vec<Value> {
    let answer = cluster.json(&["events"]);
    let events = answer["events"].as_array().expect("a list");
    events.iter().filter(|event| event["order"] == "appoint").cloned().collect()
}
