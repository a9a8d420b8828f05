//! Tests whether the mounts of a cluster behave like one local file system.
//!
//! There are two methods. Random sequences of calls run on the mounts in turn and on a local file
//! system, and all answers and effects must be equal. Recorded histories of concurrent calls must
//! be linearizable: there must be an order of the calls, consistent with the clock, in which a
//! single caller could have got the same answers.
//!
//! All choices depend on a seed. A failure prints it with the command that repeats the run. See
//! docs/testing.md. Needs root.

mod accepted;
mod append_workers;
mod appends;
mod call;
mod checker;
mod comparison;
mod confinement;
mod generator;
mod histories;
mod history;
mod locks;
mod loops;
mod models;
mod sequences;
mod snapshot;
mod soak;
mod spread;
mod subject;
mod workers;

use ministry_tests::{Cluster, mount};

/// The source of a test's random choices.
struct Seed {
    test: &'static str,
    number: u64,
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
        Seed { test, number }
    }

    /// Adds mounts that delay a few requests of the kernel.
    fn mount(&self, mut cluster: Cluster, mounts: usize) -> Cluster {
        for number in 0..mounts as u64 {
            cluster.add_mount_with(&mount::delays(self.number + number, 200, 40));
        }
        cluster
    }
}

impl Drop for Seed {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!(
                "repeat all: MINISTRY_SEED={} tests/run consistency {}",
                self.number, self.test
            );
        }
    }
}
