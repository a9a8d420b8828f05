//! Results of measurements.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::system::System;

/// Result of a measurement on one system.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Side {
    /// Number of units.
    pub count: usize,
    /// Total duration.
    pub seconds: f64,
    /// Units per second.
    pub rate: f64,
    /// Median latency of a call in milliseconds; absent if single calls were not timed.
    pub p50_ms: Option<f64>,
    /// 99th percentile of the latency in milliseconds.
    pub p99_ms: Option<f64>,
    /// The rates of all turns in ascending order, if this is their median.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rates: Vec<f64>,
    /// What was wrong with the result of the work.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub flaw: Option<String>,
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
        let (count, rate, p50_ms, p99_ms) = (units as usize, units / seconds, at(0.50), at(0.99));
        Side { count, seconds, rate, p50_ms, p99_ms, periods, ..Side::default() }
    }

    /// Creates a result from calls of one unit each. The time between them does not count.
    pub fn of_calls(periods: Vec<Range<Instant>>) -> Side {
        let calls: Vec<Duration> = periods.iter().map(|call| call.end - call.start).collect();
        Side { periods, ..Side::new(calls.len() as f64, calls.iter().sum(), &calls) }
    }

    /// Lets the total time end now, to include a final sync or close.
    pub fn until_now(self) -> Side {
        let all = Side::new(self.count as f64, self.periods[0].start.elapsed(), &[]);
        Side { seconds: all.seconds, rate: all.rate, periods: all.periods, ..self }
    }

    /// Marks the result if any units were wrong.
    pub fn with_flaws(self, wrong: usize, what: &str) -> Side {
        Side { flaw: (wrong > 0).then(|| format!("{wrong} of {} {what}", self.count)), ..self }
    }
}

/// Returns the turn with the median rate, or the slower of two middle ones. It gets the flaw of any turn.
pub fn median(mut turns: Vec<Side>) -> Side {
    turns.sort_by(|one, other| one.rate.total_cmp(&other.rate));
    let rates = turns.iter().map(|turn| turn.rate).collect();
    let flaw = turns.iter().find_map(|turn| turn.flaw.clone());
    Side { rates, flaw, ..turns.swap_remove((turns.len() - 1) / 2) }
}

/// A named result of one turn on one system.
pub struct Line {
    pub name: &'static str,
    pub unit: &'static str,
    pub side: Side,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Line { name, unit, side } = self;
        let [rate, p50, p99] = [Some(side.rate), side.p50_ms, side.p99_ms].map(optional);
        write!(f, "{name:<36} {rate:>8} {:<8} p50 {p50:>5}  p99 {p99:>5}", format!("{unit}/s"))?;
        side.flaw.iter().try_for_each(|flaw| write!(f, "  {flaw}"))
    }
}

/// A line on Ministry and on all other systems that have it.
pub struct Figure {
    pub measure: &'static str,
    pub name: &'static str,
    pub unit: &'static str,
    pub sides: BTreeMap<System, Side>,
}

impl Figure {
    pub fn ministry(&self) -> &Side {
        &self.sides[&System::Ministry]
    }

    /// Returns Ministry's rate divided by that of another system.
    pub fn ratio(&self, other: System) -> Option<f64> {
        Some(self.ministry().rate / self.sides.get(&other)?.rate)
    }

    pub fn ratio_to_best_peer(&self) -> Option<f64> {
        System::PEERS.into_iter().filter_map(|peer| self.ratio(peer)).min_by(f64::total_cmp)
    }
}

/// An error, a hang or a wrong result.
pub struct Failure {
    pub measure: &'static str,
    pub system: System,
    pub reason: String,
}

/// Collects the lines of all turns.
#[derive(Default)]
pub struct Results {
    lines: Vec<(&'static str, System, Line)>,
    pub failures: Vec<Failure>,
}

impl Results {
    pub fn add(&mut self, measure: &'static str, system: System, line: Line) {
        if let Some(flaw) = &line.side.flaw {
            self.fail(measure, system, format!("{}: {flaw}", line.name));
        }
        self.lines.push((measure, system, line));
    }

    pub fn fail(&mut self, measure: &'static str, system: System, reason: String) {
        self.failures.push(Failure { measure, system, reason });
    }

    /// Returns the medians for each line that Ministry has.
    pub fn figures(&self) -> Vec<Figure> {
        let mut figures: Vec<Figure> = Vec::new();
        for &(measure, system, Line { name, unit, .. }) in &self.lines {
            if system != System::Ministry || figures.iter().any(|figure| figure.name == name) {
                continue;
            }
            let mut turns: BTreeMap<System, Vec<Side>> = BTreeMap::new();
            for (_, system, line) in self.lines.iter().filter(|(.., line)| line.name == name) {
                turns.entry(*system).or_default().push(line.side.clone());
            }
            let sides = turns.into_iter().map(|(system, turns)| (system, median(turns))).collect();
            figures.push(Figure { measure, name, unit, sides });
        }
        figures
    }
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

pub fn optional(value: Option<f64>) -> String {
    value.map_or_else(|| "-".to_owned(), number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians_are_compared_with_the_best_peer_and_hide_no_flaw() {
        let (mut results, ours, [fast, slow, _]) =
            (Results::default(), System::Ministry, System::PEERS);
        let turns =
            [(ours, 90.0, 1), (ours, 10.0, 0), (ours, 20.0, 0), (fast, 40.0, 0), (slow, 5.0, 0)];
        for (system, units, wrong) in turns.into_iter().chain([(System::Local, 99.0, 0)]) {
            let side = Side::new(units, Duration::from_secs(1), &[]).with_flaws(wrong, "are lost");
            results.add("measure", system, Line { name: "line", unit: "call", side });
        }
        let [figure] = &results.figures()[..] else { panic!("there is one line") };
        assert_eq!(figure.ratio_to_best_peer(), Some(0.5));
        assert_eq!(figure.ministry().flaw.as_deref(), Some("1 of 90 are lost"));
        assert_eq!(results.failures.len(), 1);
    }
}
