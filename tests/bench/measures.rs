//! The list of measurements, their sizes, and functions for timing.

use std::io;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::figures::{Figure, Side};
use crate::places::Places;
use crate::{builds, commits, content, databases, names, overwrites, recalls, trees};

/// One MiB.
pub const MIB: usize = 1 << 20;

/// Sizes of the measurements.
pub struct Sizes {
    /// Files to create, stat, rename and remove.
    pub names: usize,
    /// Files to create by eight callers.
    pub names_by_eight: usize,
    /// Files to write with a sync each.
    pub synced: usize,
    /// The same by eight callers.
    pub synced_by_eight: usize,
    /// Files of 4 KiB.
    pub small: usize,
    /// Files in the tree.
    pub tree: usize,
    /// Entries in the large directory; 64 callers create them.
    pub listed: usize,
    /// MiB to write and read sequentially.
    pub sequential_mib: usize,
    /// Random pages to read and write.
    pub random: usize,
    /// Size in MiB of each file whose pages are overwritten.
    pub overwritten_mib: usize,
    /// Pages to overwrite with a sync each.
    pub overwrites: usize,
    /// The same by eight callers.
    pub overwrites_by_eight: usize,
    /// MiB that each of two mounts writes.
    pub shared_mib: usize,
    /// Transactions of each writer of a database, and recalls.
    pub transactions: usize,
    /// Changes by 64 callers of the client library.
    pub library: usize,
}

impl Sizes {
    /// Sizes for meaningful figures.
    pub const FULL: Sizes = Sizes {
        names: 5_000,
        names_by_eight: 8_000,
        synced: 1_000,
        synced_by_eight: 4_000,
        small: 2_000,
        tree: 5_000,
        listed: 100_032,
        sequential_mib: 1_024,
        random: 1_000,
        overwritten_mib: 64,
        overwrites: 2_000,
        overwrites_by_eight: 8_000,
        shared_mib: 256,
        transactions: 200,
        library: 20_032,
    };
    /// Sizes for a run of seconds.
    pub const QUICK: Sizes = Sizes {
        names: 200,
        names_by_eight: 240,
        synced: 50,
        synced_by_eight: 80,
        small: 50,
        tree: 200,
        listed: 1_024,
        sequential_mib: 32,
        random: 50,
        overwritten_mib: 4,
        overwrites: 50,
        overwrites_by_eight: 80,
        shared_mib: 8,
        transactions: 10,
        library: 640,
    };
}

/// A measurement with one or more figures.
pub struct Measure {
    /// Name for the filter `--only`.
    pub name: &'static str,
    /// Runs the measurement on all systems.
    pub run: fn(&mut Places, &Sizes) -> Result<Vec<Figure>>,
}

/// All measurements in their order.
pub const ALL: [Measure; 18] = [
    Measure { name: "names: create, stat, rename, unlink", run: names::one_by_one },
    Measure { name: "names by eight callers", run: names::by_eight },
    Measure { name: "small: write and read 4 KiB", run: content::small },
    Measure { name: "fsynced create by one", run: names::synced_by_one },
    Measure { name: "fsynced create by eight", run: names::synced_by_eight },
    Measure { name: "fsynced overwrites", run: overwrites::synced },
    Measure { name: "unpack and remove a tree", run: trees::unpack },
    Measure { name: "list a large folder", run: trees::list },
    Measure { name: "sequential and random", run: content::large },
    Measure { name: "two mounts write", run: content::two_writers },
    Measure { name: "two mounts write small calls", run: content::two_small_writers },
    Measure { name: "two mounts update", run: content::two_updaters },
    Measure { name: "calls of 4 and 10 KiB", run: content::small_calls },
    Measure { name: "turns of two mounts", run: content::in_turns },
    Measure { name: "locks and SQLite", run: databases::sqlite },
    Measure { name: "recalls", run: recalls::of_readers_and_writers },
    Measure { name: "git and cargo", run: builds::git_and_cargo },
    Measure { name: "library and etcd", run: commits::library },
];

/// Times consecutive calls.
pub fn each<T>(items: &[T], mut call: impl FnMut(&T) -> io::Result<()>) -> Result<Side> {
    let mut calls = Vec::with_capacity(items.len());
    let began = Instant::now();
    for item in items {
        let call_began = Instant::now();
        call(item)?;
        calls.push(call_began.elapsed());
    }
    Ok(Side::new(items.len() as f64, began.elapsed(), &calls))
}

/// Times calls by parallel callers, each with its own list.
pub fn at_once<T: Sync>(
    lists: &[Vec<T>],
    call: impl Fn(&T) -> io::Result<()> + Sync,
) -> Result<Side> {
    let began = Instant::now();
    let calls: Vec<Result<Vec<Duration>>> = std::thread::scope(|scope| {
        let threads = lists.iter().map(|list| {
            let call = &call;
            scope.spawn(move || {
                let timed = |item| {
                    let began = Instant::now();
                    call(item).map(|()| began.elapsed())
                };
                Ok(list.iter().map(timed).collect::<io::Result<Vec<Duration>>>()?)
            })
        });
        let threads: Vec<_> = threads.collect();
        threads.into_iter().map(|one| one.join().expect("a caller does not panic")).collect()
    });
    let all = began.elapsed();
    let calls: Vec<Vec<Duration>> = calls.into_iter().collect::<Result<_>>()?;
    let calls = calls.concat();
    Ok(Side::new(calls.len() as f64, all, &calls))
}

/// Times one call as a whole.
pub fn once(units: usize, call: impl FnOnce() -> Result<()>) -> Result<Side> {
    let began = Instant::now();
    call()?;
    Ok(Side::new(units as f64, began.elapsed(), &[]))
}

/// Converts lists of results per system into one figure per measurement.
pub fn figures<const N: usize>(
    titles: [(&'static str, usize, &'static str); N],
    sides: Vec<[Side; N]>,
) -> Vec<Figure> {
    let mut of_title: Vec<Vec<Side>> = vec![Vec::new(); N];
    for place in sides {
        for (number, side) in place.into_iter().enumerate() {
            of_title[number].push(side);
        }
    }
    let figure = |((name, count, unit), sides): ((_, _, _), Vec<Side>)| {
        Figure::of(name, count, unit, sides.try_into().expect("four places"))
    };
    titles.into_iter().zip(of_title).map(figure).collect()
}
