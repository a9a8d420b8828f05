//! Selects the workloads of a seed.
//!
//! Most seeds have only some of them. This is swarm testing (Groce and others, ISSTA 2012): one workload can keep another
//! from reaching a state, for example by taking its leases back all the time. Such seeds also take less time.

use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

/// What the clients do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workload {
    /// Changes of names that wait for the log, and small files: [`crate::clients`].
    Names,
    /// Large files with one writer each: [`crate::files`].
    Files,
    /// A large file that all clients write: [`crate::files`].
    CommonFile,
    /// See [`crate::appends`].
    Appends,
    /// See [`crate::shelf`].
    Shelf,
    /// See [`crate::trees`].
    Trees,
    /// See [`crate::locks`].
    Locks,
    /// See [`crate::transactions`]. It needs several ministries.
    Transactions,
    /// See [`crate::removals`].
    Removals,
}

impl Workload {
    /// Those that make many operations.
    const MAIN: [Workload; 3] = [Workload::Names, Workload::Files, Workload::CommonFile];
    const OTHERS: [Workload; 6] = [
        Workload::Appends,
        Workload::Shelf,
        Workload::Trees,
        Workload::Locks,
        Workload::Transactions,
        Workload::Removals,
    ];

    /// Returns all workloads.
    pub fn all() -> Vec<Workload> {
        [&Workload::MAIN[..], &Workload::OTHERS].concat()
    }

    /// Draws the workloads of a seed.
    pub fn draw(rng: &mut SmallRng) -> Vec<Workload> {
        if rng.random_bool(0.1) {
            return Workload::all();
        }
        let main = Workload::MAIN.choose(rng).copied();
        main.into_iter()
            .chain(Workload::OTHERS.into_iter().filter(|_| rng.random_bool(0.4)))
            .collect()
    }
}
