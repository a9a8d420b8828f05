//! Performance targets. Their gains refer to release 0ce3b96 as the programs of `--against`.
//!
//! A missed target is not a failure, because a busy machine proves nothing. One that is missed on
//! an idle machine needs work.

use std::fmt;

use serde::Serialize;

use crate::figures::{Figure, number};
use crate::system::System;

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

fn p50_gain(figure: &Figure) -> Option<f64> {
    Some(figure.sides.get(&System::Against)?.p50_ms? / figure.ministry().p50_ms?)
}

fn gain_with_attributes(figure: &Figure) -> Option<f64> {
    Some(figure.ratio(System::Against)? / figure.ratio(System::KernelCache("attributes"))?)
}

/// What is compared with a target: its name, its value, and the kind of bound.
type Scale = (&'static str, Ratio, &'static str);

const GAIN: Scale = ("gain", |figure| figure.ratio(System::Against), AT_LEAST);
const GAIN_WITH_ATTRIBUTES: Scale = ("gain with attributes", gain_with_attributes, AT_LEAST);
const P50_GAIN: Scale = ("gain of p50", p50_gain, AT_LEAST);
const TO_ETCD: Scale = ("of etcd", |figure| figure.ratio(System::Etcd), AT_LEAST);
const P99: Scale = ("p99", |figure| figure.ministry().p99_ms, AT_MOST);

/// Figure, scale, target value.
const ALL: [(&str, Scale, f64); 21] = [
    ("sequential read, again", GAIN, 10.0),
    ("appends of two mounts at once", GAIN, 4.0),
    ("list 10,000, other mount", GAIN, 4.0),
    ("two mounts create in one directory", GAIN, 5.0),
    ("rename after the other's stat", GAIN, 8.0),
    ("unlink after the other's stat", GAIN, 8.0),
    ("read of a new file", P50_GAIN, 2.0),
    ("read of a new file", P99, 20.0),
    ("random read of 4 KiB, cold", GAIN, 2.0),
    ("find -ls by another mount", GAIN, 2.5),
    ("list 10,000 with attributes", GAIN, 2.5),
    ("first stat, other mount", GAIN, 2.5),
    ("stat again, 4,000 names", GAIN, 3.0),
    ("stat again, 4,000 names", GAIN_WITH_ATTRIBUTES, 15.0),
    ("stat again, 500 names", GAIN_WITH_ATTRIBUTES, 15.0),
    ("overwrite 4 KiB, fsync", GAIN, 1.6),
    ("SQLite, DELETE, 6 writers", GAIN, 2.0),
    ("SQLite, DELETE, two mounts", GAIN, 2.0),
    ("library: create, by 64", GAIN, 1.8),
    ("library: compare and swap, by 1", TO_ETCD, 1.0),
    ("library: compare and swap, by 64", TO_ETCD, 1.0),
];

/// Returns the targets whose figures were measured.
pub fn reached(figures: &[Figure]) -> Vec<Target> {
    let find = |name: &str| figures.iter().find(|figure| figure.name == name);
    let target = |(name, (scale, ratio, bound), wanted): (&str, Scale, f64)| {
        let measured = ratio(find(name)?)?;
        let met = if bound == AT_LEAST { measured >= wanted } else { measured <= wanted };
        Some(Target { what: format!("{name}: {scale}"), bound, wanted, measured, met })
    };
    ALL.into_iter().filter_map(target).collect()
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Target { what, bound, wanted, measured, met } = self;
        let verdict = if *met { "met" } else { "missed" };
        let (wanted, measured) = (number(*wanted), number(*measured));
        write!(f, "{what:<46} {bound:<8} {wanted:>5}   measured {measured:>6}   {verdict}")
    }
}
