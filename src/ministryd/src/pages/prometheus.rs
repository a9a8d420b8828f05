//! Asks Prometheus for the lines of a panel.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use anyhow::Context;
use ministry_report::node_names::NodeNames;
use ministry_telemetry::dashboards::{self, Panel};
use ministry_types::Address;
use serde::Deserialize;

use super::chart::{Line, POINTS, STEP};

/// Timeout of one query.
const TIMEOUT: Duration = Duration::from_secs(5);

/// A Prometheus server.
pub struct Prometheus {
    address: Address,
    agent: ureq::Agent,
}

#[derive(Deserialize)]
struct Answer {
    data: Matrix,
}

#[derive(Deserialize)]
struct Matrix {
    result: Vec<Series>,
}

#[derive(Deserialize)]
struct Series {
    metric: BTreeMap<String, String>,
    values: Vec<(u64, String)>,
}

impl Prometheus {
    pub fn new(address: Address) -> Prometheus {
        let config = ureq::Agent::config_builder().proxy(None).timeout_global(Some(TIMEOUT));
        Prometheus { address, agent: config.build().into() }
    }

    /// Returns the lines that have a value, with their legends. Blocks.
    pub fn lines(
        &self,
        panel: &Panel,
        node: &str,
        names: &NodeNames,
    ) -> anyhow::Result<Vec<(String, Line)>> {
        let end = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
        let start = end.saturating_sub(STEP.as_secs() * (POINTS as u64 - 1));
        let mut lines = Vec::new();
        for (query, legend) in &panel.queries {
            let found = self.ask(&dashboards::expression(query, node), start, end);
            let found =
                found.with_context(|| format!("Prometheus at {} gives no answer", self.address))?;
            lines.extend(
                found.iter().map(|series| (series.legend(legend, names), series.line(start))),
            );
        }
        lines.retain(|(_, line)| line.iter().any(|value| value.is_finite()));
        Ok(lines)
    }

    fn ask(&self, query: &str, start: u64, end: u64) -> anyhow::Result<Vec<Series>> {
        let times = [("start", start), ("end", end), ("step", STEP.as_secs())];
        let request = self.agent.get(format!("http://{}/api/v1/query_range", self.address));
        let request = request
            .query("query", query)
            .query_pairs(times.map(|(name, time)| (name, time.to_string())));
        let answer: Answer = serde_json::from_slice(&request.call()?.body_mut().read_to_vec()?)?;
        Ok(answer.data.result)
    }
}

impl Series {
    /// Replaces each `{{label}}`.
    fn legend(&self, pattern: &str, names: &NodeNames) -> String {
        self.metric.iter().fold(pattern.to_owned(), |text, (name, value)| {
            let value = if name == "node" { &names.of(value) } else { value };
            text.replace(&["{{", name, "}}"].concat(), value)
        })
    }

    fn line(&self, start: u64) -> Line {
        let mut line = [f64::NAN; POINTS];
        for (time, value) in &self.values {
            if let Some(point) =
                line.get_mut((time.saturating_sub(start) / STEP.as_secs()) as usize)
            {
                *point = value.parse().unwrap_or(f64::NAN);
            }
        }
        line
    }
}
