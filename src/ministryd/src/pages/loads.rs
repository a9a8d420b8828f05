//! The load of the cluster in the last 15 minutes, from the status of the president.

use std::collections::{BTreeMap, VecDeque};

use maud::{Html, html};
use ministry_report::node_names::NodeNames;
use ministry_report::schema::MinistryOut;
use ministry_report::{load, status};
use ministry_telemetry::dashboards::Unit;
use ministry_wire::admin::Status;

use super::chart::{self, COLOURS, POINTS};

/// Nodes up to which each has the graphs. Beyond that only the electors ask the president, so that
/// its work does not grow with the square of the nodes, and its successor still has the graphs.
const ALL_SAMPLE_UP_TO: usize = 9;
/// Values of a graph that a sample keeps: the highest.
const VALUES_MAX: usize = 2 * COLOURS.len();

/// The values of a graph at one time, with their legends.
type Values = Vec<(String, f64)>;

struct Graph {
    title: &'static str,
    unit: Unit,
    values: fn(&Status, &[MinistryOut]) -> Values,
}

const GRAPHS: [Graph; 6] = [
    Graph {
        title: "Utilization of nodes",
        unit: Unit::Ratio,
        values: |cluster, _| {
            let (nodes, names) = (cluster.map.nodes.keys(), NodeNames::new(cluster));
            nodes
                .filter_map(|node| {
                    Some((names.of(&node.short()), load::utilization(cluster, *node)?))
                })
                .collect()
        },
    },
    Graph {
        title: "Load of ministers",
        unit: Unit::Ratio,
        values: |_, all| each(all, |one| Some(one.load?.minister)),
    },
    Graph {
        title: "Ministries and migrations",
        unit: Unit::Count,
        values: |cluster, all| {
            let added = all.iter().map(|one| one.added_clerks.len()).sum();
            [
                ("ministries", all.len()),
                ("migrations", cluster.migrations.len()),
                ("added clerks", added),
            ]
            .map(|(legend, count)| (legend.to_owned(), count as f64))
            .into()
        },
    },
    Graph {
        title: "Changes",
        unit: Unit::PerSecond,
        values: |_, all| each(all, |one| Some(one.load?.changes as f64)),
    },
    Graph {
        title: "Queries",
        unit: Unit::PerSecond,
        values: |_, all| each(all, |one| Some(one.load?.queries as f64)),
    },
    Graph {
        title: "Inodes",
        unit: Unit::Count,
        values: |_, all| each(all, |one| Some(one.inodes? as f64)),
    },
];

fn each(all: &[MinistryOut], value: fn(&MinistryOut) -> Option<f64>) -> Values {
    all.iter().filter_map(|one| Some((format!("ministry {}", one.ministry), value(one)?))).collect()
}

/// Returns whether the node with this status takes samples.
pub fn is_sampled_at(local: &Status) -> bool {
    let nodes = &local.map.nodes;
    nodes.len() <= ALL_SAMPLE_UP_TO || nodes.get(&local.node).is_some_and(|entry| entry.elector)
}

/// The samples of the cluster's load.
#[derive(Default)]
pub struct LoadHistory {
    samples: VecDeque<[Values; GRAPHS.len()]>,
    /// The ministries of the newest sample.
    ministries: BTreeMap<u64, MinistryOut>,
}

impl LoadHistory {
    /// Adds a sample. Without an answer of the president, the graphs have a gap.
    pub fn add(&mut self, cluster: Option<&Status>) {
        let ministries = cluster.map(status::ministries).unwrap_or_default();
        self.samples.push_back(GRAPHS.map(|graph| {
            let mut values = cluster.map(|it| (graph.values)(it, &ministries)).unwrap_or_default();
            values.sort_by(|one, other| other.1.total_cmp(&one.1));
            values.truncate(VALUES_MAX);
            values.shrink_to_fit();
            values
        }));
        if self.samples.len() > POINTS {
            self.samples.pop_front();
        }
        self.ministries = ministries.into_iter().map(|one| (one.ministry, one)).collect();
    }

    /// Adds what only the president knows to the ministries that this node knows.
    pub fn complete(&self, ministries: &mut [MinistryOut]) {
        for one in ministries {
            if let Some(sampled) = self.ministries.get(&one.ministry) {
                (one.load, one.inodes) = (one.load.or(sampled.load), one.inodes.or(sampled.inodes));
            }
        }
    }

    fn lines(&self, graph: usize) -> Vec<(String, chart::Line)> {
        let mut lines = BTreeMap::new();
        for (at, sample) in (0..POINTS).rev().zip(self.samples.iter().rev()) {
            for (legend, value) in &sample[graph] {
                lines.entry(legend).or_insert([f64::NAN; POINTS])[at] = *value;
            }
        }
        lines.into_iter().map(|(legend, line)| (legend.clone(), line)).collect()
    }

    /// Draws the graphs.
    pub fn graphs(&self) -> Html {
        html! {
            div .panels { @for (number, graph) in GRAPHS.iter().enumerate() {
                section { h3 { (graph.title) } (chart::with_legend(graph.unit, self.lines(number))) }
            } }
        }
    }
}

#[cfg(test)]
mod tests {
    use ministry_report::sample::sample;

    use super::*;

    #[test]
    fn samples_are_bounded_and_a_silent_president_leaves_a_gap() {
        let (mut history, mut cluster) = (LoadHistory::default(), sample(50));
        (0..POINTS).for_each(|_| history.add(Some(&cluster)));
        history.add(None);
        history.add(Some(&cluster));
        assert_eq!((history.samples.len(), history.lines(0).len()), (POINTS, VALUES_MAX));
        let (legend, line) = history.lines(1).remove(0);
        assert_eq!(format!("{legend} {:?}", &line[POINTS - 3..]), "ministry 1 [0.42, NaN, 0.42]");

        cluster.balance = Default::default();
        let mut elsewhere = status::ministries(&cluster);
        history.complete(&mut elsewhere);
        assert_eq!(elsewhere[0].load.map(|load| load.minister), Some(0.42));
    }
}
