//! Performance targets, compared with the measured figures.
//!
//! A missed target is not a failure, because a busy machine proves nothing. One that is missed on
//! an idle machine needs work.

use std::fmt;

use serde::Serialize;

use crate::figures::{Figure, number};

/// One target.
#[derive(Debug, Serialize)]
pub struct Target {
    /// Description.
    pub what: String,
    /// `at least` or `at most`.
    pub bound: &'static str,
    /// The target value.
    pub wanted: f64,
    /// The measured value.
    pub measured: f64,
    /// Whether the target was met.
    pub met: bool,
}

type Ratio = fn(&Figure) -> Option<f64>;

const AT_LEAST: &str = "at least";
const AT_MOST: &str = "at most";

fn by_etcd(figure: &Figure) -> Option<f64> {
    figure.ratios.etcd
}

fn by_bindfs(figure: &Figure) -> Option<f64> {
    figure.ratios.bindfs
}

fn rate(figure: &Figure) -> Option<f64> {
    Some(figure.ministry.rate)
}

fn p50(figure: &Figure) -> Option<f64> {
    figure.ministry.p50_ms
}

fn p50_by_bindfs(figure: &Figure) -> Option<f64> {
    Some(figure.ministry.p50_ms? / figure.bindfs.as_ref()?.p50_ms?)
}

/// The three replicas share one disk.
fn p50_by_three_local(figure: &Figure) -> Option<f64> {
    Some(figure.ministry.p50_ms? / (3.0 * figure.local.as_ref()?.p50_ms?))
}

/// What is compared with a target: its name, its value, and the kind of bound.
type Scale = (&'static str, Ratio, &'static str);

const RATE: Scale = ("rate", rate, AT_LEAST);
const BY_BINDFS: Scale = ("by bindfs", by_bindfs, AT_LEAST);
const BY_ETCD: Scale = ("by etcd", by_etcd, AT_LEAST);
const P50: Scale = ("p50", p50, AT_MOST);
const P99: Scale = ("p99", |figure| figure.ministry.p99_ms, AT_MOST);
const P50_BY_BINDFS: Scale = ("p50 by bindfs", p50_by_bindfs, AT_MOST);
const P50_BY_THREE_LOCAL: Scale = ("p50 by three local", p50_by_three_local, AT_MOST);

/// Figure, scale, target value.
const ALL: [(&str, Scale, f64); 34] = [
    ("create, empty", BY_BINDFS, 3.0),
    ("create, empty, by 8", BY_BINDFS, 1.5),
    ("stat", BY_BINDFS, 1.2),
    ("rename", BY_BINDFS, 1.0),
    ("unlink", BY_BINDFS, 1.0),
    ("write 4 KiB, close", BY_BINDFS, 3.0),
    ("read 4 KiB, again", BY_BINDFS, 1.5),
    ("unpack a tree", BY_BINDFS, 2.0),
    ("find -ls by another mount", BY_BINDFS, 1.0),
    ("remove a tree", BY_BINDFS, 1.5),
    ("list 100,000 with attributes", BY_BINDFS, 3.0),
    ("sequential write, fsync", BY_BINDFS, 2.0),
    ("sequential read, cold", BY_BINDFS, 0.8),
    ("sequential read, again", BY_BINDFS, 1.0),
    ("random write of 4 KiB, fsync", BY_BINDFS, 2.0),
    ("sequential writes of 4 KiB, close", BY_BINDFS, 0.5),
    ("sequential reads of 4 KiB", BY_BINDFS, 0.3),
    ("sequential reads of 10 KiB, again", BY_BINDFS, 0.4),
    ("create 4 KiB, fsync", P50_BY_BINDFS, 1.2),
    ("create 4 KiB, fsync", P50, 1.8),
    ("overwrite 4 KiB, fsync", P50_BY_THREE_LOCAL, 1.5),
    ("overwrite 4 KiB, fsync", RATE, 800.0),
    ("overwrite 4 KiB, fsync, 8 on a file", RATE, 2000.0),
    ("overwrite 4 KiB, fsync, 8 files", RATE, 2000.0),
    ("sequential write, fsync", RATE, 210.0),
    ("read of a closed overwrite", P50, 0.5),
    ("read of a closed overwrite", P99, 5.0),
    ("appends of two mounts in turns", RATE, 1000.0),
    ("SQLite, DELETE, 6 writers", BY_BINDFS, 1.0 / 1.5),
    ("recall from a reader", P99, 10.0),
    ("recall from a writer", P99, 10.0),
    ("git status, again", BY_BINDFS, 1.0 / 1.2),
    ("cargo build", BY_BINDFS, 1.0 / 1.3),
    ("library: create, by 64", BY_ETCD, 2.0),
];

/// Figures of two mounts on one file, and the part of the rate on two files that they should reach.
const SHARED_FILE: [(&str, f64); 2] =
    [("two mounts, one file, fsync", 0.9), ("two mounts, interleaved, fsync", 0.9)];

/// Returns the targets whose figures were measured.
pub fn reached(figures: &[Figure]) -> Vec<Target> {
    let find = |name: &str| figures.iter().find(|figure| figure.name == name);
    let target = |(name, (scale, ratio, bound), wanted): (&str, Scale, f64)| {
        let measured = ratio(find(name)?)?;
        let met = if bound == AT_LEAST { measured >= wanted } else { measured <= wanted };
        Some(Target { what: format!("{name}: {scale}"), bound, wanted, measured, met })
    };
    let shared = |(name, wanted): (&str, f64)| {
        let measured = rate(find(name)?)? / rate(find("two mounts, two files, fsync")?)?;
        let what = format!("{name}: by two files");
        Some(Target { what, bound: AT_LEAST, wanted, measured, met: measured >= wanted })
    };
    ALL.into_iter().filter_map(target).chain(SHARED_FILE.into_iter().filter_map(shared)).collect()
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Target { what, bound, wanted, measured, met } = self;
        let verdict = if *met { "met" } else { "missed" };
        let (wanted, measured) = (number(*wanted), number(*measured));
        write!(f, "{what:<46} {bound:<8} {wanted:>5}   measured {measured:>6}   {verdict}")
    }
}
