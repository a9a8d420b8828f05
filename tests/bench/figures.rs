//! Results of measurements and their output.

use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

use serde::Serialize;

use crate::context::Context;
use crate::targets::Target;

/// Result of a measurement on one system.
#[derive(Debug, Clone, Serialize)]
pub struct Side {
    /// Total duration.
    pub seconds: f64,
    /// Units per second.
    pub rate: f64,
    /// Median latency of a call in milliseconds; absent if single calls were not timed.
    pub p50_ms: Option<f64>,
    /// 99th percentile of the latency in milliseconds.
    pub p99_ms: Option<f64>,
    /// The measured periods, in order. A profile counts only their samples.
    #[serde(skip)]
    pub periods: Vec<Range<Instant>>,
}

impl Side {
    /// Creates a result from the total time, which ends now, and the times of the calls, which may be empty.
    pub fn new(units: f64, all: Duration, calls: &[Duration]) -> Side {
        let now = Instant::now();
        let periods = Vec::from_iter(Some(now - all..now));
        let mut sorted = calls.to_vec();
        sorted.sort();
        let at = |share: f64| {
            let place = (sorted.len() as f64 * share) as usize;
            let call = sorted.get(place.min(sorted.len().saturating_sub(1)))?;
            Some(call.as_secs_f64() * 1e3)
        };
        let seconds = all.as_secs_f64();
        Side { seconds, rate: units / seconds, p50_ms: at(0.50), p99_ms: at(0.99), periods }
    }

    /// Creates a result from calls of one unit each. The time between them does not count.
    pub fn of_calls(periods: Vec<Range<Instant>>) -> Side {
        let calls: Vec<Duration> = periods.iter().map(|call| call.end - call.start).collect();
        Side { periods, ..Side::new(calls.len() as f64, calls.iter().sum(), &calls) }
    }
}

/// Rate of Ministry divided by that of the other systems: 1 is equal, 0.1 a tenth of the speed.
#[derive(Debug, Clone, Serialize)]
pub struct Ratios {
    /// Relative to the local folder.
    pub local: Option<f64>,
    /// Relative to bindfs.
    pub bindfs: Option<f64>,
    /// Relative to bindfs with its caches.
    pub bindfs_cached: Option<f64>,
    /// Relative to etcd.
    pub etcd: Option<f64>,
}

/// A measurement on all systems that support it.
#[derive(Debug, Clone, Serialize)]
pub struct Figure {
    /// Name of the measurement.
    pub name: &'static str,
    /// Number of units on each system.
    pub count: u64,
    /// The unit: files, calls, MiB.
    pub unit: &'static str,
    /// The local folder.
    pub local: Option<Side>,
    /// A folder on the same disk through bindfs.
    pub bindfs: Option<Side>,
    /// The same with the caches of bindfs.
    pub bindfs_cached: Option<Side>,
    /// Puts into etcd by as many callers, if a unit is one name change.
    pub etcd: Option<Side>,
    /// Ministry: the mount, or the client library if the name says so.
    pub ministry: Side,
    /// Ministry relative to the other systems.
    pub ratios: Ratios,
}

impl Figure {
    /// Creates a figure for the local folder, bindfs without and with its caches, and the mount.
    pub fn of(name: &'static str, count: usize, unit: &'static str, sides: [Side; 4]) -> Figure {
        let [local, bindfs, cached, ministry] = sides;
        Figure::new(name, count, unit, [Some(local), Some(bindfs), Some(cached), None], ministry)
    }

    /// Creates a figure for the client library and etcd.
    pub fn beside_etcd(name: &'static str, count: usize, etcd: Side, ministry: Side) -> Figure {
        Figure::new(name, count, "file", [None, None, None, Some(etcd)], ministry)
    }

    /// Adds the result of etcd.
    pub fn with_etcd(self, etcd: Side) -> Figure {
        let others = [self.local, self.bindfs, self.bindfs_cached, Some(etcd)];
        Figure::new(self.name, self.count as usize, self.unit, others, self.ministry)
    }

    fn new(
        name: &'static str,
        count: usize,
        unit: &'static str,
        others: [Option<Side>; 4],
        ministry: Side,
    ) -> Figure {
        let [local, bindfs, bindfs_cached, etcd] = others;
        let by = |side: &Option<Side>| side.as_ref().map(|side| ministry.rate / side.rate);
        let ratios = Ratios {
            local: by(&local),
            bindfs: by(&bindfs),
            bindfs_cached: by(&bindfs_cached),
            etcd: by(&etcd),
        };
        let count = count as u64;
        Figure { name, count, unit, local, bindfs, bindfs_cached, etcd, ministry, ratios }
    }
}

/// The results of a run.
#[derive(Debug, Serialize)]
pub struct Report {
    /// Version of the schema.
    pub schema: u32,
    /// Whether the sizes were small, so that the figures are not meaningful.
    pub quick: bool,
    /// The machine.
    pub context: Context,
    /// All figures.
    pub figures: Vec<Figure>,
    /// Targets for the measured figures.
    pub targets: Vec<Target>,
}

/// Formats a number with three or four digits.
pub fn number(value: f64) -> String {
    match value {
        _ if value >= 100.0 => format!("{value:.0}"),
        _ if value >= 10.0 => format!("{value:.1}"),
        _ if value >= 0.1 => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

fn optional(value: Option<f64>) -> String {
    value.map_or_else(|| "-".to_owned(), number)
}

const WIDTHS: [usize; 14] = [36, 7, 7, 7, 7, 7, 7, 6, 6, 6, 6, 6, 6, 6];
const HEAD: [&str; 14] = [
    "", "unit", "local", "bindfs", "cached", "etcd", "minist.", "p50", "p99", "bi.p50", "/local",
    "/bind.", "/cach.", "/etcd",
];

fn row(f: &mut fmt::Formatter<'_>, cells: [String; 14]) -> fmt::Result {
    for (place, (cell, width)) in cells.iter().zip(WIDTHS).enumerate() {
        match place {
            0 => write!(f, "{cell:<width$}")?,
            1 => write!(f, " {cell:<width$}")?,
            _ => write!(f, " {cell:>width$}")?,
        }
    }
    writeln!(f)
}

impl fmt::Display for Figure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rate = |side: &Option<Side>| optional(side.as_ref().map(|side| side.rate));
        let cells = [
            self.name.to_owned(),
            format!("{}/s", self.unit),
            rate(&self.local),
            rate(&self.bindfs),
            rate(&self.bindfs_cached),
            rate(&self.etcd),
            number(self.ministry.rate),
            optional(self.ministry.p50_ms),
            optional(self.ministry.p99_ms),
            optional(self.bindfs.as_ref().and_then(|side| side.p50_ms)),
            optional(self.ratios.local),
            optional(self.ratios.bindfs),
            optional(self.ratios.bindfs_cached),
            optional(self.ratios.etcd),
        ];
        row(f, cells)
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}{}\n", self.context, if self.quick { QUICK } else { "" })?;
        row(f, HEAD.map(str::to_owned))?;
        for figure in &self.figures {
            write!(f, "{figure}")?;
        }
        writeln!(
            f,
            "\nrates (cached: bindfs with its caches); p50 and p99 in milliseconds a call, of Ministry (bi.p50: of bindfs);\n\
             then Ministry's rate by each of the others'\n"
        )?;
        for target in &self.targets {
            writeln!(f, "{target}")?;
        }
        Ok(())
    }
}

const QUICK: &str = "; quick sizes, the figures mean little";
