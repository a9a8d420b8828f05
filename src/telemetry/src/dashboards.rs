//! The dashboards of `deploy/grafana/dashboards.toml`.
//!
//! The files for Grafana are made from them, and the pages of a node draw them.

use std::sync::LazyLock;

use serde::{Deserialize, Serialize};

/// A page of graphs.
#[derive(Debug, Deserialize)]
pub struct Dashboard {
    /// Its name in addresses and file names.
    pub id: String,
    /// Its heading.
    pub title: String,
    /// Its graphs.
    pub panel: Vec<Panel>,
}

/// A graph, or a few numbers.
#[derive(Debug, Deserialize)]
pub struct Panel {
    /// Its heading.
    pub title: String,
    /// The unit of its values.
    pub unit: Unit,
    /// Whether it shows the present values instead of a graph.
    #[serde(default)]
    pub as_numbers: bool,
    /// What it shows.
    pub help: String,
    /// The event before which it has no data, if there is one.
    pub empty_until: Option<String>,
    /// Expressions of Prometheus, each with the legend of its lines.
    pub queries: Vec<(String, String)>,
}

/// The unit of a graph, under its name in Grafana.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unit {
    /// A plain number.
    #[serde(rename = "short")]
    Count,
    /// Events per second.
    #[serde(rename = "ops")]
    PerSecond,
    /// Bytes.
    #[serde(rename = "bytes")]
    Bytes,
    /// Bytes per second.
    #[serde(rename = "Bps")]
    BytesPerSecond,
    /// Seconds.
    #[serde(rename = "s")]
    Seconds,
    /// A part of 1.
    #[serde(rename = "percentunit")]
    Ratio,
}

impl Panel {
    /// Returns what it says while it waits for its event. Backticks enclose code.
    pub fn empty_text(&self) -> Option<String> {
        self.empty_until.as_ref().map(|event| format!("Empty until {event}."))
    }
}

impl Dashboard {
    /// Returns the text of links to it.
    pub fn short_title(&self) -> &str {
        self.title.trim_start_matches("Ministry: ")
    }

    /// Returns whether the reader chooses a node.
    pub fn is_of_one_node(&self) -> bool {
        self.panel.iter().flat_map(|panel| &panel.queries).any(|(query, _)| query.contains("$node"))
    }
}

/// Returns all dashboards.
pub fn all() -> &'static [Dashboard] {
    #[derive(Deserialize)]
    struct Description {
        dashboard: Vec<Dashboard>,
    }
    static ALL: LazyLock<Description> = LazyLock::new(|| {
        toml::from_str(include_str!("../../../deploy/grafana/dashboards.toml"))
            .expect("a test reads this file")
    });
    &ALL.dashboard
}

/// Replaces Grafana's variables in a query. `node` is the short id of a node.
pub fn expression(query: &str, node: &str) -> String {
    query.replace("$__rate_interval", "1m").replace("$node", node)
}
